-- From its deadline on an entry is an absent key, swept or not.
cache:set("long", "still there", 60)
-- A slow write can outlast the ttl. The script then retries with a longer one.
local ttl, has, value = 0.02, nil, nil
repeat
  ttl = 2 * ttl
  local start = time.now()
  assert(cache:set("short", "soon gone", ttl))
  has, value = cache:has("short"), cache:get("short")
until value or time.now() - start < ttl / 2
print("before:", has, value)
time.sleep(ttl + 0.04)
-- The time of a Raft store advances with its commits, and the leader's own may be slow.
if cache:info().backend == "kv.raft" then cache:set("long", "still there", 60) end
print("get:", select(2, cache:get("short")):kind())
print("entry:", select(2, cache:entry("short")):kind())
print("has:", cache:has("short"))
for _, entry in ipairs(cache:list().items) do print("list:", entry.key) end
print("delete:", cache:delete("short"))
