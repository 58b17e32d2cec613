-- Returns a function that runs the finalizers of a script that has ended. When Lua closes the state itself,
-- finalizers can't use stores any more.
--
-- Lua runs the finalizer of a value that nothing refers to. The function therefore hides the variables of the
-- script during a collection. The finalizers themselves use these variables, so the first one restores them.
--
-- The argument is a table with further variables, or nil.
local variables = ...

local collectgarbage, next, rawset = collectgarbage, next, rawset
local getmetatable, setmetatable, type = getmetatable, setmetatable, type

local function copy_of(table)
  local copy = {}
  for name, value in next, table do copy[name] = value end
  return copy
end

-- Tables with variables, each with its content before the script.
local initial = {[package.loaded] = copy_of(package.loaded)}
if variables then initial[variables] = copy_of(variables) end
for _, module in next, package.loaded do
  if type(module) == "table" then initial[module] = copy_of(module) end
end

-- Returns true for stores, files and `KV` namespaces.
local function is_handle(value)
  return type(value) == "userdata" or getmetatable(value) == "KV.namespace"
end

local function hide_variables(keeps_handles)
  local hidden = {}
  for place in next, initial do hidden[place] = copy_of(place) end
  -- Lua runs the finalizer of the newest value first.
  setmetatable({}, {__gc = function()
    for place, values in next, hidden do
      for name, value in next, values do rawset(place, name, value) end
    end
  end})
  for place, values in next, hidden do
    for name, value in next, values do
      if not (keeps_handles and is_handle(value)) then
        rawset(place, name, initial[place][name])
      end
    end
  end
end

return function()
  -- Finalizers that are due already must not run while the variables are hidden.
  collectgarbage()
  -- Finalizers can use stores and files in variables, so these are closed in the second round.
  hide_variables(true)
  collectgarbage()
  hide_variables(false)
  collectgarbage()
end
