-- What `install` changes in a Lua state: it tunes the collector, and hides calls that wait from the
-- script's own coroutines.
-- luacheck: globals coroutine
local PENDING, await, suspend_with, set_last_poll, take_last_poll = ...

local error, select, setmetatable, type = error, select, setmetatable, type

-- Every error object has a finalizer. With its default pause (200), the collector does not keep up
-- with such garbage: a script that misses a million keys would keep a third of the errors. The mode
-- of the collector does not change, nor does a shorter pause that the host has set.
local PAUSE_MAX = 160
local function set_pause(pause)
  if _VERSION == "Lua 5.5" then return collectgarbage("param", "pause", pause) end
  return collectgarbage("setpause", pause)
end
-- Luau has no such setting.
local has_pause, before = pcall(set_pause, PAUSE_MAX)
if has_pause and before < PAUSE_MAX then set_pause(before) end

local create, resume, yield = coroutine.create, coroutine.resume, coroutine.yield
local status, close, isyieldable = coroutine.status, coroutine.close, coroutine.isyieldable
local running = coroutine.running

-- Without this function, no wait suspends a coroutine.
if not isyieldable then return end
suspend_with(await, isyieldable)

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
  if close and status(co) == "dead" then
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
  local co, is_main = running()
  -- Lua 5.1 has no second result, and returns nil for the main thread.
  if is_main == nil then return made[co] and co or nil end
  return co, not made[co]
end

function coroutine.isyieldable(...)
  return made[... or running()] == true and isyieldable(...)
end

function coroutine.wrap(f)
  local co = make(f)
  return function(...) return unwrap(co, pass_up(co, resume(co, ...))) end
end
