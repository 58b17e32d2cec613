-- The tour of `plimsoll demo`. It is an ordinary script as well:
--   plimsoll run src/tools/cli/demo/tour.lua
-- A line `-- #` starts a step; the comment behind it is its explanation.

-- # Open a store by its id
-- A configuration file gives each store an id and a kind. The four kinds have the same functions, so a
-- script works with any of them. They differ in their guarantees, which info() returns.
store = require("store")
cache = assert(store.get("app:cache"))
records = assert(store.get("app:records"))
deployments = assert(store.get("app:deployments"))
sessions = assert(store.get("app:sessions"))
for _, s in ipairs({ cache, records, deployments, sessions }) do
    local info = s:info()
    local lifetime = info.durable and "durable" or "lost with the process"
    print(info.id, info.backend, info.consistency, lifetime)
end

-- # Read exactly what was written
-- Numbers stay integers or floats. Strings keep every byte, and tables every key. SQLite stores values
-- as JSON, which other programs can read, and loses nothing either.
order = {
    id = 7, total = 7.0, raw = "\0\xff",
    lines = { "a", "b", [10] = "sparse" }, [true] = 1,
}
for _, s in ipairs({ cache, records, deployments, sessions }) do
    assert(s:set("order", order))
    local back = s:get("order")
    assert(math.type(back.id) == "integer")
    assert(math.type(back.total) == "float")
    assert(back.raw == "\0\xff" and back.lines[10] == "sparse" and back[true] == 1)
    print(s:info().id, back.id, back.total, #back.raw .. " bytes")
end

-- # A value that can't be stored is an error
-- Nothing is written then. The error names the bad part of the value.
local ok, err = cache:set("order", { items = { 1, 2, print } })
assert(ok == nil and err:kind() == errors.INVALID)
print(err)
assert(cache:get("order").id == 7)

-- # An expired entry counts as absent
-- This holds from its deadline on, for every operation, also if its memory is not freed yet.
cache:set("session:1", { user = "alice" }, 0.05)
print("before", cache:has("session:1"))
time.sleep(0.06)
print("after", cache:has("session:1"))
local _, err = cache:get("session:1")
assert(err:kind() == errors.NOT_FOUND)
assert(cache:put("session:1", {}, { only_if_absent = true }))

-- # A lock that one worker wins
-- The store itself checks only_if_absent: of many writers, on any node, exactly one succeeds. The
-- version of its entry is never used again, so it can serve as a fencing token.
local options = { only_if_absent = true, ttl = 30 }
local first = deployments:put("lock:job", "worker-1", options)
local second, err = deployments:put("lock:job", "worker-2", options)
assert(first and not second and err:kind() == errors.ALREADY_EXISTS)
print("holder", deployments:get("lock:job"), "token", first.version)

-- # Compare and set, so that no update is lost
-- Two readers saw the same version, and only the first write succeeds. The other one gets CONFLICT. Its
-- write had no effect, so it is safe to read again and retry.
cache:set("counter", 1)
local mine, theirs = cache:entry("counter"), cache:entry("counter")
assert(cache:put("counter", theirs.value + 1, { if_version = theirs.version }))
local e, err = cache:put("counter", mine.value + 1, { if_version = mine.version })
assert(e == nil and err:kind() == errors.CONFLICT and err:retryable())
print(err:kind(), "outcome: " .. err:details().outcome)
print("value is", cache:get("counter"))

-- # A version is never used twice
-- After a key is deleted and created again, a write with the old version fails.
local old = cache:entry("counter").version
cache:delete("counter")
cache:set("counter", 2)
local _, err = cache:put("counter", 100, { if_version = old })
assert(err:kind() == errors.CONFLICT)
print(old, "is not", cache:entry("counter").version)

-- # Change several keys, or none
-- A transaction first checks all its operations. If one fails, nothing is written.
local done, err = deployments:transact({
    { op = "put", key = "account:a", value = 90 },
    { op = "put", key = "account:b", value = 110 },
    { op = "check", key = "lock:job", absent = true },
})
assert(done == nil and not deployments:has("account:a"))
print("operation " .. err:details().index .. " failed:", err:message())

-- # List keys page by page
-- Keys come in byte order. A prefix is taken literally: `_` and `%` have no special meaning, in SQL
-- either.
for i = 1, 5 do
    records:set("user_" .. i, i)
end
records:set("userX", "not listed")
local after, seen = nil, {}
repeat
    local page = assert(records:list({ prefix = "user_", after = after, limit = 2 }))
    for _, item in ipairs(page.items) do
        seen[#seen + 1] = item.key
    end
    after = page.cursor
until not page.has_more
print(table.concat(seen, " "))
assert(#seen == 5)

-- # Watch changes instead of polling
-- A watch returns every change in order, without a gap. Expired entries are changes, too.
local watch = assert(deployments:watch({ prefix = "job:" }))
deployments:set("job:1", "queued")
deployments:set("other", "not watched")
deployments:delete("job:1")
for _ = 1, 2 do
    local change = assert(watch:next(1))
    print(change.revision, change.events[1].type, change.events[1].key)
end
watch:close()

-- # Write without waiting for other nodes
-- Every node has a copy of app:sessions. A write changes one copy at once, even without a majority, and
-- gossip brings it to the others. If two nodes write the same key, the later write wins everywhere.
local mine = sessions:put("session:1", { user = "alice" }, { ttl = 3600 })
local again = sessions:put("session:1", { user = "bob" })
assert(again.version > mine.version)
assert(sessions:get("session:1").user == "bob")
print(sessions:info().consistency, again.version)
print("deleted", sessions:delete("session:1"))
print("deleted again", sessions:delete("session:1"))

-- # A store rejects what it can't guarantee
-- These two kinds can't check a condition and write in one step, so they return an error.
for _, s in ipairs({ records, sessions }) do
    local _, err = s:put("k", 1, { only_if_absent = true })
    assert(err:kind() == errors.INVALID)
    print(s:info().conditional_put, err:message())
end
