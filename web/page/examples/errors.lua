-- A store returns nil and an error.
local cache = assert(require("store").get("app:cache"))
local _, missing = cache:get("no such key")
print(missing:kind(), missing:message())

-- KV raises its errors. Catch them with pcall.
local kv = KV.namespace("users")
local _, invalid = pcall(kv.put, kv, "k", "v", {expirationTtl = -1})
print(invalid:kind(), invalid:message())

-- A script can add context to an error.
local wrapped = errors.wrap(missing, "loading the profile")
print(wrapped)

-- An uncaught error ends the script. Uncomment this line:
-- error(wrapped)
