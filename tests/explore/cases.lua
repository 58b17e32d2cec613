-- Ten common mistakes, each with its fix.
local explore, store, time = require("explore"), require("store"), require("time")
local db, rows, replicas = store.get("app:deployments"), store.get("app:records"), store.get("app:sessions")

local function case(name, body)
  explore.test("[failed] " .. name, function(t) body(t, false) end)
  explore.test("[holds] " .. name, {seconds = 600}, function(t) body(t, true) end)
end

local function put(resolves, ...)
  local written, err = db:put(...)
  while resolves and err and err:details().outcome == "unknown" do written, err = db:resolve(err) end
  return written, err
end

case("a read after a write is fresh", function(t, is_right)
  local function read()
    local cached = db:get("message")
    if cached and cached.row then return cached.row end
    local ticket = not is_right and {} or db:put("message", {}, {only_if_absent = true, ttl = 10})
    local row = assert(rows:get("message"))
    if ticket then db:put("message", {row = row}, {if_version = ticket.version, ttl = 600}) end
    return row
  end
  rows:set("message", "old")
  t:actor("reader", read)
  local writer = t:actor("writer", function()
    assert(rows:set("message", "new"))
    return not select(2, db:delete("message"))
  end)
  t:run()
  assert(not writer.result or read() == "new")
end)

case("a counter expires", function(t, is_right)
  local function first_hit()
    local created = db:put("hits", 1, {only_if_absent = true, ttl = is_right and 60 or nil})
    if created and not is_right then db:set("hits", 1, 60) end
  end
  t:actor("a", first_hit)
  t:actor("b", first_hit)
  t:run()
  time.sleep(61)
  assert(not db:has("hits"))
end)

case("each visit counts once", function(t, is_right)
  local function increment()
    repeat
      local seen = assert(db:entry("n"))
    until put(is_right, "n", seen.value + 1, {if_version = seen.version})
  end
  db:set("n", 0)
  local a, b = t:actor("a", increment), t:actor("b", increment)
  t:run()
  assert(a.state ~= "done" or b.state ~= "done" or db:get("n") == 2)
end)

case("a lock stays until its deadline", function(t, is_right)
  local function acquire(name)
    while true do
      local entry = db:put("lock", name, {only_if_absent = true, ttl = 5})
      if entry then return entry end
      time.sleep(0.1)
    end
  end
  t:actor("a", function()
    local entry = acquire("a")
    db:delete("lock", {if_version = is_right and entry.version or nil})
  end)
  local b = t:actor("b", acquire, "b")
  t:run()
  assert(not b.result or time.now() >= b.result.expires_at or db:get("lock") == "b")
end)

case("a new token is valid", function(t, is_right)
  local tokens, cookie = is_right and db or replicas, nil
  t:actor("login", function()
    assert(tokens:set("token", true))
    t:step("send the cookie")
    cookie = "token"
  end)
  t:actor("request", function()
    t:step("read the cookie")
    if cookie then assert(tokens:has(cookie)) end
  end)
  t:run()
end)

case("a logout lasts", function(t, is_right)
  db:set("session", 0, 3600)
  t:actor("request", function()
    local seen = db:entry("session")
    if seen then db:put("session", seen.value + 1, {ttl = 3600, if_version = is_right and seen.version or nil}) end
  end)
  local logout = t:actor("logout", function() return not select(2, db:delete("session")) end)
  t:run()
  assert(not (logout.result and db:has("session")))
end)

case("the creator of a tag is told so", function(t, is_right)
  local function create(name)
    while true do
      local _, err = put(is_right, "tag", name, {only_if_absent = true})
      if not err or err:kind() == errors.ALREADY_EXISTS then return not err end
    end
  end
  local actors = {a = t:actor("a", create, "a"), b = t:actor("b", create, "b")}
  t:run()
  assert(actors[db:get("tag")].result ~= false)
end)

case("a retry completes", function(t, is_right)
  local function handle()
    local mark = db:put("request", "in progress", {only_if_absent = true, ttl = is_right and 30 or 86400})
    if not mark then return db:get("request") end
    t:step("work")
    return assert(db:put("request", "complete", {if_version = mark.version, ttl = 86400})).value
  end
  t:actor("a", handle)
  t:actor("b", handle)
  t:run()
  time.sleep(60)
  assert(handle() == "complete")
end)

case("one of two requests passes", function(t, is_right)
  local function allow()
    local seen = assert(db:entry("times"))
    return #seen.value == 0 and db:put("times", {time.now()}, {if_version = is_right and seen.version or nil})
  end
  db:set("times", {})
  local a, b = t:actor("a", allow), t:actor("b", allow)
  t:run()
  assert(not (a.result and b.result))
end)

case("a follower notices the vacancy", function(t, is_right)
  db:set("leader", "old", 10)
  t:actor("follower", function()
    local leader = db:entry("leader")
    if not leader then return end
    local changes <close> = assert(db:watch {prefix = "leader", after = is_right and leader.position or nil})
    assert(changes:next())
  end)
  t:actor("leader", db.delete, db, "leader")
  t:run()
end)
