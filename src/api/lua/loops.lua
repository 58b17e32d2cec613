-- The methods of a store that call a script's function, or return one. loops.rs has their steps.
local methods, start, read, write, finish = ...

local error, pcall, list = error, pcall, methods.list

local function attempts(update, change)
  while true do
    local record, err = read(update)
    if err then return nil, err end
    local value
    value, err = change(record.value)
    if value == nil and err ~= nil then return nil, err end
    value, err = write(update, value, record)
    if err or value ~= nil then return value, err end
  end
end

function methods.update(store, key, change, options)
  local update, err = start(store, key, change, options)
  if not update then return nil, err end
  local is_ok, value
  is_ok, value, err = pcall(attempts, update, change)
  finish(update)
  if not is_ok then error(value, 0) end
  if err ~= nil then return nil, err end
  return value
end

-- The iterator raises its errors, because a loop that just ended would look complete.
function methods.items(store, prefix)
  local page, index = {items = {}, has_more = true}, 0
  return function()
    while index >= #page.items and page.has_more do
      local following, err = list(store, {prefix = prefix, after = page.cursor, limit = 1000})
      if not following then error(err, 0) end
      page, index = following, 0
    end
    index = index + 1
    return page.items[index]
  end
end
