-- The driver for bindings/conformance.
local plimsoll = require("plimsoll")

-- `json` is needed before the first request.
local json = assert(plimsoll.open()).json
local engine, store, watch, lock, last_error
local staged = {}

local FLOATS = {inf = math.huge, ["-inf"] = -math.huge, nan = 0 / 0}

local function from_json(value)
  if type(value) ~= "table" then return value end
  local tag = value["$plimsoll"]
  if tag == "float" then return FLOATS[value.value] end
  if tag == "bytes" then
    return (value.hex:gsub("..", function(digits) return string.char(tonumber(digits, 16)) end))
  end
  local copy = {}
  for key, member in pairs(value) do
    if not tag then
      copy[key] = from_json(member)
    elseif key ~= "$plimsoll" then
      copy[key:sub(1, 1) == "i" and tonumber(key:sub(3)) or key:sub(3)] = from_json(member)
    end
  end
  return copy
end

local function to_json(value)
  if value ~= value or value == math.huge or value == -math.huge then
    return {["$plimsoll"] = "float", value = value ~= value and "nan" or tostring(value)}
  elseif type(value) == "string" and not pcall(json.encode, value) then
    return {["$plimsoll"] = "bytes", hex = value:gsub(".", function(byte) return ("%02x"):format(byte:byte()) end)}
  elseif type(value) ~= "table" then
    return value
  end
  local copy, tagged = {}, {["$plimsoll"] = "table"}
  for key, member in pairs(value) do
    copy[key] = to_json(member)
    tagged[(type(key) == "string" and "s:" or "i:") .. key] = copy[key]
  end
  return pcall(json.encode, copy) and copy or tagged
end

local function array(items) return setmetatable(items, {__jsontype = "array"}) end
local function value_of(request) return from_json(json.decode(request.value)) end
local function seconds(text) return text and tonumber(text) end

local function must(result, err)
  if err then error(err) end
  return result
end

local function if_present(result, err)
  if err and err:kind() ~= "NotFound" then error(err) end
  return result
end

local function entry_to_json(entry)
  if entry then entry.value = to_json(entry.value) end
  return entry
end

local ops = {}

function ops.hello()
  return {lacks = math.type and {"shapes"} or {"shapes", "int64", "whole_floats"}}
end

function ops.open(request)
  if request.folder then
    engine = must(plimsoll.open_folder(request.folder))
  elseif request.addresses then
    engine = must(plimsoll.connect(request.addresses, {secret_file = request.secret_file}))
  else
    engine = must(plimsoll.open(request.value and value_of(request) or request.config))
  end
end

function ops.update(request)
  local calls, options = 0, {default = "", ttl = seconds(request.ttl), initial_ttl = seconds(request.initial_ttl)}
  local value = must(store:update(request.key, function(old)
    calls = calls + 1
    if calls == 1 and request.rival then must(store:set(request.key, json.decode(request.rival))) end
    return old .. request.append
  end, options))
  return {value = value, calls = calls}
end

function ops.increment(request)
  return {value = must(store:increment(request.key, seconds(request.by), {initial_ttl = seconds(request.initial_ttl)}))}
end

function ops.items(request)
  local items = array {}
  for entry in store:items(request.prefix) do items[#items + 1] = entry_to_json(entry) end
  return {items = items}
end

function ops.get_many(request) return {value = must(store:get_many(value_of(request)))} end
function ops.set_many(request) must(store:set_many(value_of(request), seconds(request.ttl))) end
function ops.delete_many(request) return {count = must(store:delete_many(value_of(request)))} end
function ops.status() return {status = must(engine.status())} end
function ops.backup(request) return {left_out = must(engine.backup(request.file))} end
function ops.close() must(engine.close()) end
function ops.store(request) store = must(engine.store.get(request.id)) end
function ops.info() return must(store:info()) end
function ops.get(request) return {value = to_json(if_present(store:get(request.key)))} end
function ops.has(request) return {ok = must(store:has(request.key))} end
function ops.set(request) must(store:set(request.key, value_of(request), seconds(request.ttl))) end
function ops.delete(request) return {ok = must(store:delete(request.key, {if_version = request.if_version}))} end
function ops.resolve() must(store:resolve(last_error)) end

function ops.entry(request)
  local entry = if_present(store:entry(request.key))
  return {entry = entry_to_json(entry), position = entry and entry.position}
end

function ops.put(request)
  local options = {ttl = seconds(request.ttl), if_version = request.if_version}
  options.only_if_absent = request.if_absent == "true"
  return {version = must(store:put(request.key, value_of(request), options)).version}
end

function ops.list(request)
  local page = must(store:list {prefix = request.prefix, after = request.after, limit = seconds(request.limit)})
  for _, entry in ipairs(array(page.items)) do entry_to_json(entry) end
  return page
end

function ops.stage(request)
  local operation = {op = request.type, key = request.key, ttl = seconds(request.ttl), if_version = request.if_version}
  if request.value then operation.value = value_of(request) end
  if request.if_absent == "true" then operation[request.type == "check" and "absent" or "only_if_absent"] = true end
  staged[#staged + 1] = operation
end

function ops.transact()
  local operations = staged
  staged = {}
  local results = must(store:transact(operations))
  for index, result in ipairs(results) do
    if type(result) == "table" then results[index] = result.version end
  end
  return {results = array(results)}
end

function ops.watch(request) watch = must(store:watch {prefix = request.prefix, after = request.after}) end
function ops.unwatch() watch:close() end

function ops.next(request)
  local change = must(watch:next(seconds(request.timeout)))
  for _, event in ipairs(change.events) do entry_to_json(event.entry) end
  return change
end

function ops.lock(request)
  lock = must(store:lock(request.key, {ttl = seconds(request.ttl), wait = seconds(request.wait)}))
  return {token = lock:token()}
end

function ops.held() return {ok = lock:is_held()} end
function ops.lost(request) must(nil, lock:lost(seconds(request.timeout))) end
function ops.release() must(lock:release()) end

for line in io.lines() do
  local request = json.decode(line)
  local ok, answer = pcall(ops[request.op], request)
  if not ok then
    assert(type(answer) == "userdata", answer)
    last_error = answer
    local details = answer:details() or {}
    answer = {
      error = answer:kind(), message = answer:message(), retryable = answer:retryable(),
      outcome = details.outcome, details = details,
    }
  end
  print(json.encode(answer or {}))
  io.flush()
end
