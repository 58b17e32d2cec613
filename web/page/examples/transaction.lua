-- A transaction applies all of its operations or none.
local cache = assert(require("store").get("app:cache"))
local a = assert(cache:put("account:a", 100))
local b = assert(cache:put("account:b", 0))
local stream <close> = assert(cache:watch {prefix = "account:"})

local function add(entry, amount)
  return {op = "put", key = entry.key,
    value = entry.value + amount, if_version = entry.version}
end
assert(cache:transact {add(a, -30), add(b, 30)})

-- The watch reports both writes as one change.
local change = assert(stream:next(1))
for _, event in ipairs(change.events) do
  print(event.type, event.key, event.entry.value)
end
