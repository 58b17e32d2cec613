-- The part of glue.rs that only Lua can do: it suspends a script and raises error objects. It changes
-- no global.
local UNSETTLED, is_pending_call, finish_now, is_polled, create_await = ...

local error, next, pairs, setmetatable = error, next, pairs, setmetatable
local rawset, select, tostring, type = rawset, select, tostring, type
local library = coroutine or {}
local isyieldable, running = library.isyieldable, library.running
local await

-- A wait may suspend only the coroutine that the host polls: other code that resumes a coroutine would
-- take the wait for a yield. Lua 5.1 and 5.2 can't tell whether a coroutine can be suspended.
local function can_suspend()
  return isyieldable and isyieldable() and is_polled((running()))
end

-- Lets waits suspend more coroutines. See take_over.lua.
local function suspend_with(new_await, new_can_suspend)
  await, can_suspend = new_await, new_can_suspend
end

-- Awaits `left` if it is a pending call. Otherwise `left` is an error, which is raised.
local function settle(left)
  if is_pending_call(left) then
    local result, err
    if can_suspend() then
      -- This is not created earlier, because mlua sets the global `coroutine` for an async function.
      await = await or create_await()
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
-- five arguments, and a fixed number is faster than `...`.
local function wrap(call)
  return function(a, b, c, d, e)
    local result, err = call(a, b, c, d, e)
    if result == UNSETTLED then
      -- A tail call would lose the name of the method, which the stories of `explore` show.
      result, err = settle(err)
    end
    if err == nil then return result end
    return result, err
  end
end

-- The next four functions change the results of a function that wrap has returned.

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

-- Returns the position of a read as a third result, but only on request: a script may pass all
-- results of `get` on to another function.
local function positioned(get, entry)
  return function(store, key, options)
    if type(options) ~= "table" or not options.position then
      local value, err = get(store, key)
      if err == nil then return value end
      return value, err
    end
    local found, err = entry(store, key)
    if found then return found.value, nil, found.position end
    -- An error without details has nil in their place.
    local details = err:details()
    return nil, err, details and details.position
  end
end

-- Returns a view of a table that rejects writes. Error messages call it `name`.
local function read_only(name, values)
  local view = setmetatable({}, {
    __index = values,
    __newindex = function(_, key)
      error(name .. " is read-only: " .. tostring(key) .. " can't be set", 2)
    end,
    __pairs = function() return next, values, nil end,
    __metatable = name,
  })
  -- Where `pairs` ignores the metatable, the view has the values itself and rejects only new keys.
  if select(2, pairs(view)) == view then
    for key, value in next, values do rawset(view, key, value) end
  end
  return view
end

return {
  wrap = wrap,
  pair = pair,
  silent = silent,
  stream = stream,
  positioned = positioned,
  read_only = read_only,
  suspend_with = suspend_with,
}
