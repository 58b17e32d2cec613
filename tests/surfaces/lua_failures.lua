-- The calls of lua_failures.rs. Each check returns a line for each call that has misreported its error.
local VERSION = "0123456789abcdef-1"
local KEY = {}

local function keep(value) return value or 1 end

-- Each row has a method and its arguments, in which KEY stands for the key under test.
local READS = {
  {"get", KEY},
  {"get", KEY, {}},
  {"get", KEY, {position = false}},
  {"get", KEY, {position = true}},
  {"entry", KEY},
}
local CALLS_ON_A_KEY = {
  {"has", KEY},
  {"set", KEY, 1},
  {"set", KEY, 1, 60},
  {"put", KEY, 1},
  {"put", KEY, 1, {ttl = 60}},
  {"put", KEY, 1, {only_if_absent = true}},
  {"put", KEY, 1, {if_version = VERSION}},
  {"delete", KEY},
  {"delete", KEY, {if_version = VERSION}},
  {"update", KEY, keep},
  {"update", KEY, keep, {ttl = 60}},
  {"update", KEY, keep, {initial_ttl = 60}},
  {"update", KEY, keep, {timeout = 1}},
  {"update", KEY, keep, {default = 0}},
  {"increment", KEY},
  {"increment", KEY, 2, {ttl = 60}},
  {"increment", KEY, 2, {initial_ttl = 60}},
  {"increment", KEY, 2, {timeout = 1}},
  {"lock", KEY, {wait = 0}},
  {"lock", KEY, {wait = 0, ttl = 60}},
  {"lock", KEY, {wait = 0, clock_bound = 1}},
  {"lock", KEY, {wait = 0, keep_after_crash = true}},
}
local OTHER_CALLS = {
  {"list"},
  {"list", {prefix = "k"}},
  {"list", {after = "k"}},
  {"list", {limit = 1}},
  {"items"},
  {"items", "k"},
  {"get_many", {"k", "l"}},
  {"set_many", {k = 1, l = 2}},
  {"set_many", {k = 1, l = 2}, 60},
  {"delete_many", {"k", "l"}},
  {"transact", {{op = "put", key = "k", value = 1}}},
  {"transact", {{op = "put", key = "k", value = 1, ttl = 60}}},
  {"transact", {{op = "put", key = "k", value = 1, only_if_absent = true}}},
  {"transact", {{op = "put", key = "k", value = 1, if_version = VERSION}}},
  {"transact", {{op = "delete", key = "k"}}},
  {"transact", {{op = "delete", key = "k", if_version = VERSION}}},
  {"transact", {{op = "check", key = "k", absent = true}}},
  {"transact", {{op = "check", key = "k", if_version = VERSION}}},
  {"watch"},
  {"watch", {prefix = "k"}},
  {"watch", {after = VERSION}},
  {"resolve", in_doubt},
}
local CALLS_OF_KV = {
  {"get", KEY},
  {"get", KEY, "text"},
  {"get", KEY, "json"},
  {"get", KEY, "arrayBuffer"},
  {"getWithMetadata", KEY},
  {"getWithMetadata", KEY, "json"},
  {"put", KEY, "v"},
  {"put", KEY, "v", {expiration = os.time() + 3600}},
  {"put", KEY, "v", {expirationTtl = 3600}},
  {"put", KEY, "v", {metadata = {a = 1}}},
  {"delete", KEY},
  {"list"},
  {"list", {prefix = "k"}},
  {"list", {limit = 1}},
  {"list", {cursor = ""}},
}

local problems = {}

local function report(row, problem, ...)
  local options = type(row[#row]) == "table" and next(row[#row]) or ""
  problems[#problems + 1] = ("%s %s: " .. problem):format(row[1], options, ...)
end

-- Makes the call of a row, and returns the results of pcall.
local function call(object, row, key)
  local arguments = {table.unpack(row, 2)}
  if arguments[1] == KEY then arguments[1] = key end
  return pcall(function()
    if row[1] == "items" then return object:items(table.unpack(arguments))() end
    return object[row[1]](object, table.unpack(arguments))
  end)
end

-- Checks that each call reports an error of this kind, in the way that the manual gives for the call.
local function expect(object, rows, key, kind)
  for _, row in ipairs(rows) do
    local has_returned, value, err = call(object, row, key)
    local must_raise = rows == CALLS_OF_KV or row[1] == "items"
    local empty = nil
    if row[1] == "has" then empty = false end
    if not has_returned then value, err = nil, value end

    if has_returned == must_raise then
      report(row, "%s %s", has_returned and "returns" or "raises", err)
    elseif value ~= empty or not errors.is(err, kind) then
      report(row, "gives %s, %s instead of %s", value, err, kind)
    end
  end
end

local checks = {}

-- Every call of `failing` fails with the error `expected`.
function checks.failing(failing, expected)
  local kind = expected:kind()
  for _, rows in ipairs {READS, CALLS_ON_A_KEY, OTHER_CALLS} do
    expect(failing, rows, "k", kind)
  end
  expect(KV.namespace("n"), CALLS_OF_KV, "k", kind)
  expect(assert(failing:watch {prefix = "later"}), {{"next"}, {"next", 1}}, nil, kind)

  local _, _, _, position = call(failing, {"get", "k", {position = true}})
  if position ~= (expected:details() or {}).position then report({"get"}, "the position is %s", position) end
  return table.concat(problems, "\n")
end

-- The store is the global `cache`, which is empty. `methods` is the table of its methods.
function checks.real(methods)
  expect(cache, READS, "absent", errors.NOT_FOUND)
  for _, rows in ipairs {READS, CALLS_ON_A_KEY} do
    for _, key in ipairs {"", "\xff", ("k"):rep(2000)} do
      expect(cache, rows, key, errors.INVALID)
    end
  end

  -- A method that has no row would escape these tests.
  local has_row = {info = true, release = true}
  cache:release()
  for _, rows in ipairs {READS, CALLS_ON_A_KEY, OTHER_CALLS} do
    expect(cache, rows, "k", errors.INVALID)
    for _, row in ipairs(rows) do has_row[row[1]] = true end
  end
  expect(cache, {{"info"}}, nil, errors.INVALID)
  for name in pairs(methods) do
    if not has_row[name] then report({name}, "has no row") end
  end
  return table.concat(problems, "\n")
end

return checks
