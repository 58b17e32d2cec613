-- What the module does beyond the golden scripts. Each case runs in its own process and folder, and
-- must also leave the process able to exit. Usage: lua cases.lua [NAME]
local system = require("system")
local cases = {}

local function open(id)
  local engine = assert(require("plimsoll").open())
  return assert(engine.store.get(id or "app:cache")), engine
end

local function equal(actual, expected)
  if actual ~= expected then error(("%s instead of %s"):format(tostring(actual), tostring(expected)), 2) end
end

local function reason(result, err)
  assert(not result and err, "the call has succeeded")
  return err:details().reason
end

local function output_of(command)
  local pipe = io.popen(command)
  local text = pipe:read("*a")
  pipe:close()
  return text
end

local function process_id() return io.open("/proc/self/stat"):read("*n") end

function cases.module_changes_nothing_in_the_state()
  local function snapshot()
    local lines = {}
    for _, library in ipairs {_G, coroutine, package.loaded} do
      for name, value in pairs(library) do lines[#lines + 1] = name ~= "plimsoll" and name .. tostring(value) or nil end
    end
    table.sort(lines)
    return table.concat(lines, " ")
  end
  collectgarbage("setpause", 300)
  local before = snapshot()
  assert(open("app:records"):set("k", 1))
  equal(snapshot(), before)
  equal(collectgarbage("setpause", 200), 300)
end

function cases.wait_does_not_yield_a_coroutine()
  local _, engine = open()
  equal(coroutine.wrap(function() engine.time.sleep(0.06) return "done" end)(), "done")
end

function cases.update_keeps_what_lua_cannot_see()
  local program, document = os.getenv("PLIMSOLL"), '{"a":[],"b":null,"f":2.0,"n":%d}'
  output_of(("'%s' set app:deployments k '%s' --json"):format(program, document:format(1)))
  assert(open("app:deployments"):update("k", function(it) it.n = it.n + 1 return it end))
  equal(output_of(("'%s' get app:deployments k --json"):format(program)), document:format(2) .. "\n")
end

function cases.constants_can_be_listed()
  local count = 0
  for _ in pairs(select(2, open()).store.backend) do count = count + 1 end
  equal(count, 5)
end

function cases.value_may_have_more_tables_than_the_stack_has_slots()
  local cache, engine = open()
  local rows = {}
  for i = 1, 9000 do rows[i] = {i} end
  assert(cache:set("rows", rows))
  equal(engine.json.decode(engine.json.encode(cache:get("rows")))[9000][1], 9000)
end

function cases.failed_open_returns_an_error_object()
  for _, path in ipairs {"nowhere.yaml", {}, "\255\0"} do
    local engine, err = require("plimsoll").open(path)
    equal(engine, nil)
    equal(err:kind(), "Invalid")
  end
end

function cases.lock_is_renewed_after_another_engine_has_ended()
  local lock = assert(open():lock("job", {ttl = 2}))
  select(2, open()).close()
  collectgarbage()
  equal(lock:lost(3), nil)
  assert(lock:release())
end

function cases.integer_is_exact_or_an_error()
  local records, engine = open("app:records")
  local cache = engine.store.get("app:deployments")
  local large, exact = "9007199254740993", "1152921504606846976"
  local function put(id, text)
    equal(output_of(("%s set %s k '%s' --json >/dev/null; echo $?"):format(os.getenv("PLIMSOLL"), id, text)), "0\n")
  end
  put("app:records", exact)
  equal(engine.json.encode(records:get("k")), exact)
  put("app:records", '{"a":[1,' .. large .. "]}")
  local watch = assert(cache:watch())
  put("app:deployments", large)
  local kv = engine.KV.namespace("n")
  kv:put("k", "[" .. large .. "]")
  if math.type then
    equal(tostring(records:get("k").a[2]), large)
    equal(tostring(watch:next(30).events[1].entry.value), large)
    equal(tostring(kv:get("k", "json")[1]), large)
    return
  end
  assert(select(2, records:get("k")):message():find('the key "k": value.a[2]: ', 1, true))
  equal(reason(records:entry("k")), "rounded")
  equal(reason(records:list()), "rounded")
  equal(reason(watch:next(30)), "rounded")
  equal(reason(watch:next(0)), "rounded")
  equal(reason(pcall(kv.get, kv, "k", "json")), "rounded")
  equal(reason(pcall(engine.json.decode, "9223372036854775807")), "rounded")
  equal(kv:get("k"), "[" .. large .. "]")
end

function cases.forked_child_gets_errors_and_leaves_the_parent_alone()
  local jobs, engine = open("app:deployments")
  local objects = {
    records = assert(engine.store.get("app:records")), kv = engine.KV.namespace("n"),
    lock = assert(jobs:lock("job")), watch = assert(jobs:watch()),
  }
  assert(objects.records:set("k", 1))
  objects.kv:put("k", 1)
  local child = system.fork()
  if child == 0 then
    equal(select(2, jobs:set("k", 2)):details().outcome, "none")
    equal(reason(jobs:get("k")), "forked")
    equal(reason(objects.records:get("k")), "forked")
    equal(reason(objects.lock:release()), "forked")
    equal(reason(objects.watch:next()), "forked")
    equal(reason(engine.store.get("app:cache")), "forked")
    equal(reason(engine.close()), "forked")
    equal(reason(pcall(engine.time.sleep, 1)), "forked")
    equal(reason(pcall(objects.kv.get, objects.kv, "k")), "forked")
    equal(tostring(objects.lock), "store.Lock{not held}")
    local own = open("app:deployments")
    assert(own:lock("own"):release() and own:set("child", true) and open("app:records"):get("k"))
    -- The child ends with the finalizers of all objects.
    return
  end
  assert(system.wait_for(child))
  assert(jobs:has("job") and jobs:get("child") and objects.lock:release())
  assert(objects.records:set("k", 2))
  equal(objects.kv:get("k"), "1")
end

function cases.closing_a_state_releases_its_locks_and_keeps_the_library()
  for _ = 1, 3 do
    system.run_and_close [[
      local jobs = assert(require("plimsoll").open().store.get("app:deployments"))
      lock, watch = assert(jobs:lock("job", {ttl = 600, wait = 0})), assert(jobs:watch())
    ]]
    assert(io.open("/proc/self/maps"):read("*a"):find("plimsoll.so", 1, true))
  end
end

function cases.threads_with_sockets_get_no_sigpipe()
  -- No server runs in this folder, but the store starts its thread for the connections.
  local file = io.open("app.yaml", "w")
  file:write(([[
version: "1.0"
namespace: app
entries:
  - {name: database, kind: db.sql.postgres, host: "%s", database: d, username: u}
  - {name: records, kind: store.sql, database: "app:database", table_name: entries}
  - {name: kv, kind: kv, store: "app:records"}
]]):format(os.getenv("PWD")))
  file:close()
  local kv = assert(require("plimsoll").open("app.yaml")).KV.namespace("n")
  equal(select(2, pcall(kv.get, kv, "k")):kind(), "Unavailable")
  local threads, exposed = 0, 0
  -- No child may read the masks, because this thread blocks all signals while it starts one.
  for path in output_of(("ls /proc/%d/task/*/status"):format(process_id())):gmatch("%S+") do
    local status = assert(io.open(path))
    local mask = status:read("*a"):match("SigBlk:%s*%x+(%x)%x%x%x\n")
    status:close()
    threads, exposed = threads + 1, exposed + 1 - tonumber(mask, 16) % 2
  end
  assert(threads >= 3)
  equal(exposed, 1)
end

function cases.ctrl_c_ends_a_wait_and_its_attempt_to_lock()
  local cache, engine = open()
  local lock = assert(cache:lock("job"))
  system.interrupt_after(1)
  local ok, err = pcall(cache.lock, cache, "job", {wait = 30})
  equal(ok, false)
  assert(err:kind() == "Canceled" and err:message():find("interrupted!"), tostring(err))
  assert(lock:release())
  engine.time.sleep(0.1)
  equal(cache:has("job"), false)
end

function cases.host_may_use_its_own_sqlite_on_the_same_files()
  local records, engine = open("app:records")
  local kv = engine.KV.namespace("n")
  for count = 1, 20 do
    local key = "k" .. count
    assert(records:set(key, 1))
    kv:put(key, "1")
    equal(system.sql(".plimsoll/records.db", "UPDATE records SET value = CAST('2' AS BLOB)"), count)
    equal(system.sql(".luat/data/kv.db", "UPDATE kv SET value = CAST('2' AS BLOB)"), count)
    equal(records:get(key), 2)
    equal(kv:get(key), "2")
  end
end

function cases.work_without_its_lock_gets_a_warning()
  local function warnings(code)
    local command = [[%s -e 'cache = require("plimsoll").open().store.get("app:cache") %s' 2>&1]]
    return output_of(command:format(arg[-1], code))
  end
  local collected = warnings 'cache:lock("a") b = cache:lock("b") collectgarbage() assert(cache:lock("a", {wait = 60}))'
  assert(collected:find('^plimsoll: warning: the lock "a" was released by the garbage collector[^\n]*\n$'), collected)
  equal(warnings 'a = cache:lock("a") cache:lock("b"):release() collectgarbage() local c = cache:lock("c")', "")
  if _VERSION < "Lua 5.4" then return end
  equal(warnings 'local a <close> = cache:lock("a") a:release()', "")
  assert(warnings('a = cache:lock("a") for _ = 1, 2 do local b <close> = a end'):find("second <close> block"))
end

-- Each example of the README prints the text of its `-->` comments, also in a second run.
function cases.examples_of_the_readme_print_what_they_say()
  local count = 0
  local readme = arg[0]:gsub("tests/cases.lua$", "README.md")
  for code in io.open(readme):read("*a"):gmatch("```lua\n(.-)```") do
    local file = io.open("example.lua", "w")
    file:write(code)
    file:close()
    local expected = ""
    for line in code:gmatch("%-%-> ([^\n]*\n)") do expected = expected .. line end
    for _ = 1, 2 do equal(output_of(arg[-1] .. " example.lua 2>&1; echo $?"), expected .. "0\n") end
    count = count + 1
  end
  assert(count >= 3)
end

if arg[1] then return cases[arg[1]]() end

local count, failures = 0, 0
for name in pairs(cases) do
  local command = "mkdir %s && cd %s && timeout 120 %s '%s' %s >&2; echo $?"
  if output_of(command:format(name, name, arg[-1], arg[0], name)) ~= "0\n" then
    print("FAILED: " .. name)
    failures = failures + 1
  end
  count = count + 1
end
print(("cases: %d ran, %d failed"):format(count, failures))
os.exit(failures == 0 and count > 0 and 0 or 1)
