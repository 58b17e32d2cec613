-- The part of glue.rs that only Lua can do: it suspends a script, raises error objects, and hides
-- calls that wait from the script's own coroutines.
local UNSETTLED, PENDING, is_pending_call, await, finish_now, set_last_poll, take_last_poll = ...

local error, next, select, setmetatable = error, next, select, setmetatable
local tostring, type = tostring, type
local create, resume, yield = coroutine.create, coroutine.resume, coroutine.yield
local status, close, isyieldable = coroutine.status, coroutine.close, coroutine.isyieldable
local running = coroutine.running

-- Every error object has a finalizer. With its default pause (200), the collector does not keep up
-- with such garbage: a script that misses a million keys would keep a third of the errors. The mode
-- of the collector does not change, nor does a shorter pause that the host has set.
local PAUSE_MAX = 160
if collectgarbage then
  local before = collectgarbage("setpause", PAUSE_MAX)
  if before < PAUSE_MAX then collectgarbage("setpause", before) end
end

-- Awaits `left` if it is a pending call. Otherwise `left` is an error, which is raised.
local function settle(left)
  if is_pending_call(left) then
    local result, err
    if isyieldable() then
      result, err = await(left)
    else
      result, err = finish_now(left)
    end
    if result ~= UNSETTLED then
      if err == nil then return result end
      return result, err
    end
    left = err
  end
  error(left, 0)
end

-- Returns the function that scripts call, made from a Rust callback. No engine call has more than
-- four arguments, and a fixed number is faster than `...`.
local function wrap(call)
  return function(a, b, c, d)
    local result, err = call(a, b, c, d)
    if result == UNSETTLED then return settle(err) end
    if err == nil then return result end
    return result, err
  end
end

-- The next three functions change the results of a function that wrap has returned.

-- Returns the two items of the table that `get` returns.
local function pair(get)
  return function(a, b, c, d)
    local items = get(a, b, c, d)
    if items == nil then return nil, nil end
    return items[1], items[2]
  end
end

-- Returns nothing.
local function silent(run)
  return function(a, b, c, d)
    run(a, b, c, d)
  end
end

-- Returns the values for a `for` loop. Lua closes the fourth one when the loop ends, also after an
-- error.
local function stream(open)
  return function(a, b)
    local iterator, err = open(a, b)
    if iterator == nil then return nil, err end
    return iterator, nil, nil, iterator
  end
end

-- A coroutine of the script may have to wait for the engine. The code that resumed it must not see
-- this. So pass_up passes the wait on to the host's runtime, and later resumes the coroutine. If no
-- caller can be suspended, the call gets one last poll, and fails if it is still pending.
local pass_up

local function last_poll_done(co, ...)
  -- If the flag is still set, another async function of the host is waiting, not an engine call.
  if take_last_poll() then return ... end
  return pass_up(co, ...)
end

function pass_up(co, ok, ...)
  if not ok or ... ~= PENDING or select("#", ...) ~= 1 then return ok, ... end
  if isyieldable() then
    yield(PENDING)
    return pass_up(co, resume(co))
  end
  set_last_poll()
  return last_poll_done(co, resume(co))
end

function coroutine.resume(co, ...)
  return pass_up(co, resume(co, ...))
end

local function unwrap(co, ok, ...)
  if ok then return ... end
  local err = ...
  if status(co) == "dead" then
    local is_clean, closing_err = close(co)
    if not is_clean then err = closing_err end
  end
  error(err, type(err) == "string" and 2 or 0)
end

-- Coroutines that scripts have created. The host has created all others, and a script sees them as
-- the main thread.
local made = setmetatable({}, {__mode = "k"})

local function make(f)
  local co = create(f)
  made[co] = true
  return co
end

function coroutine.create(f)
  if type(f) ~= "function" then error("bad argument #1 to 'create' (function expected)", 2) end
  return make(f)
end

function coroutine.running()
  local co = running()
  return co, not made[co]
end

function coroutine.isyieldable(...)
  return made[... or running()] == true and isyieldable(...)
end

function coroutine.wrap(f)
  local co = make(f)
  return function(...) return unwrap(co, pass_up(co, resume(co, ...))) end
end

-- Returns a view of a table that rejects writes. Error messages call it `name`.
local function read_only(name, values)
  return setmetatable({}, {
    __index = values,
    __newindex = function(_, key)
      error(name .. " is read-only: " .. tostring(key) .. " can't be set", 2)
    end,
    __pairs = function() return next, values, nil end,
    __metatable = name,
  })
end

return {
  wrap = wrap,
  pair = pair,
  silent = silent,
  stream = stream,
  read_only = read_only,
}
