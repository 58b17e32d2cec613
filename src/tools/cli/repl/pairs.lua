-- Returns the first fields that `pairs` provides for a table: each key, followed by its value.
local values, fields_max = ...
local fields, count = {}, 0
for key, value in pairs(values) do
  if count == fields_max then break end
  fields[2 * count + 1], fields[2 * count + 2] = key, value
  count = count + 1
end
return table.unpack(fields, 1, 2 * count)
