-- Makes the locals of a chunk variables of the session. `variables` is the environment of its chunks.
--
-- Returns a function that takes a closure and names. The closure belongs to the end of a chunk, and
-- returns the values of the names there.
local variables = ...

local getupvalue, upvaluejoin = debug.getupvalue, debug.upvaluejoin
local pack, rawequal, rawset = table.pack, rawequal, rawset

-- Value of names that are no locals. The closure reads them from its environment.
local none = {}
local environment = setmetatable({}, {__index = function() return none end})
local function use_environment() return environment end

return function(closure, names)
  local index, name = 0
  repeat
    index = index + 1
    name = getupvalue(closure, index)
    if name == "_ENV" then upvaluejoin(closure, index, use_environment, 1) end
  until not name
  local values = pack(closure())
  for i = 1, #names do
    if not rawequal(values[i], none) then rawset(variables, names[i], values[i]) end
  end
end
