-- if_version rejects a write if the key has changed.
local cache = assert(require("store").get("app:cache"))
local seen = assert(cache:put("stock", 10))

-- Another client sells three items after our read.
assert(cache:set("stock", 7))

while true do
  local condition = {if_version = seen.version}
  local entry, err = cache:put("stock", seen.value - 1, condition)
  if entry then return {stock = entry.value} end
  if not err:retryable() then error(err) end

  print(err:kind() .. "; reading the key again")
  seen = assert(cache:entry("stock"))
end
