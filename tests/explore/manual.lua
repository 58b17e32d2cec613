-- The concurrent examples of the manual, as its pages have them, on a Raft store. Run it in the root of the repository.
local explore, store = require("explore"), require("store")
local db = store.get("app:deployments")

-- Returns a function with the lines of a page from one text to another, and then `rest`.
local function example(page, first, last, rest)
  local file <close> = assert(io.open(page))
  local text = file:read("a")
  local from = assert(text:find(first, 1, true), first)
  local code = text:sub(from, assert(text:find(last, from, true), last) - 1) .. "\n" .. (rest or "")
  return assert(load(code, "@" .. page, "t", setmetatable({cache = db, jobs = db}, {__index = _G})))
end

-- Two actors run the example. Each has an effect if it returns true, none if false, and at most one otherwise.
local function counts(name, main, entries, effects)
  explore.test("[holds] " .. name, {seconds = 600}, function(t)
    for key, value in pairs(entries) do db:set(key, value) end
    local actors, least, most = {t:actor("a", main), t:actor("b", main)}, 0, 0
    t:run()
    for _, it in ipairs(actors) do
      least, most = least + (it.result and 1 or 0), most + (it.result == false and 0 or 1)
    end
    assert(least <= effects() and effects() <= most)
  end)
end

local PAGE = "docs/lua-store.md"
counts("update", example("README.md", "assert(cache:update(", "```", "return true"), {}, function()
  return (db:get("user:123") or {visits = 0}).visits
end)
counts("compare and set", example(PAGE, "local written, err\n", "```", "return true"), {visits = 0}, function()
  return db:get("visits")
end)
local withdraw = example(PAGE, "local function withdraw", "print", 'return cache:update("balance", withdraw)')
counts("withdraw", withdraw, {balance = 100}, function()
  assert(db:get("balance") >= 0)
  return (100 - db:get("balance")) / 70
end)
local accounts = {["account:a"] = 100, ["account:b"] = 0}
counts("transfer", example(PAGE, "local a, b = ", "local _, err", "return true"), accounts, function()
  assert(db:get("account:a") + db:get("account:b") == 100)
  return db:get("account:b") / 30
end)
counts("resolve", example(PAGE, 'local ok, err = cache:set("k"', "```", "return ok == true"), {}, function()
  return tonumber(db:list().position:match("%d+$"))
end)

for name, main in pairs {
  ["list and watch"] = example(PAGE, 'local page = assert(cache:list {prefix = "job:"}', "```"),
  ["lock"] = example("docs/locks.md", "do\n    local lock <close>", "```"),
  ["lock of the package"] = example("bindings/lua/README.md", "local lock = ", "local _, err"),
} do
  explore.test("[holds] " .. name, {seconds = 600}, function(t)
    t:actor("a", main)
    t:actor("b", main)
    t:run()
    assert(db:lock("nightly", {wait = 60}))
  end)
end

local blog = dofile("examples/kv_application/src/lib/blog.lua")
explore.test("[failed] a deleted post of the blog stays deleted", {faults = 0}, function(t)
  blog.create_post {slug = "first"}
  t:actor("editor", blog.update_post, "first", {title = "new"})
  t:actor("owner", blog.delete_post, "first")
  t:run()
  assert(not blog.get_post("first"))
end)
