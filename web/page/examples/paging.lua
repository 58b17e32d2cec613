-- list returns sorted keys, one page at a time.
local blog = KV.namespace("blog")
for i = 1, 7 do blog:put("post:" .. i, "Post number " .. i) end
blog:put("about", "This key lacks the prefix")

local cursor
repeat
  local page = blog:list {
    prefix = "post:", limit = 3, cursor = cursor,
  }
  local names = {}
  for i, key in ipairs(page.keys) do names[i] = key.name end
  print(table.concat(names, ", "))
  cursor = page.cursor
until page.list_complete
