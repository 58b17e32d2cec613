-- KV stores strings in namespaces. A table becomes JSON.
local users = KV.namespace("users")
users:put("ada", {name = "Ada"}, {metadata = {role = "admin"}})

local user, about = users:getWithMetadata("ada", "json")
print(user.name .. " has the role " .. about.metadata.role)

-- This entry expires. Watch it disappear from the table.
users:put("guest", "just visiting", {expirationTtl = 15})
print("The guest is " .. users:get("guest"))

-- A memory store holds Lua values, each with a version.
local cache = assert(require("store").get("app:cache"))
local runs = (cache:get("runs") or 0) + 1
assert(cache:set("runs", runs))

return {runs = runs}
