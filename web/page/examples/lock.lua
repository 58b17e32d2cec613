-- A lock with a ttl expires if its owner never releases it.
local cache = assert(require("store").get("app:cache"))
local time = require("time")

local function acquire(owner)
  local options = {only_if_absent = true, ttl = 1}
  while true do
    local lock, err = cache:put("lock", owner, options)
    if lock then print(owner .. " has the lock") return lock end
    if err:kind() ~= errors.ALREADY_EXISTS then error(err) end
    print(owner .. " waits")
    time.sleep(0.4)
  end
end

acquire("worker-1")   -- never releases the lock
local lock = acquire("worker-2")
return cache:delete("lock", {if_version = lock.version})
