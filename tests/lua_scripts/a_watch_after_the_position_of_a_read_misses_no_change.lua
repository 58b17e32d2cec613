-- kinds: memory kv.raft
cache:set("old", 1)
local last = cache:put("other", 2).version

local _, absent = cache:entry("absent")
print(cache:entry("old").position == last, cache:list().position == last, absent:details().position == last)
print(select("#", cache:get("old")), select(3, cache:get("old", {position = true})) == last)
local value, err, position = cache:get("absent", {position = true})
print(value, err:kind(), position == last)

cache:set("absent", 3)
local watch <close> = cache:watch {after = position}
print(watch:next(5).events[1].key)
