-- Runs the golden scripts of the engine through the module, on each kind of store that they name.
-- Usage, in an empty folder and with system.so preloaded: lua scripts.lua SCRIPT...
local plimsoll, system = require("plimsoll"), require("system")

local SQL = [[
  - {name: database, kind: db.sql.sqlite, file: test.db}
  - {name: cache, kind: store.sql, database: "app:database", table_name: entries, create_table: true}
]]
local MEMORY = "  - {name: cache, kind: store.memory}\n"
local RAFT = "  - {name: cache, kind: store.kv.raft, namespace: cache}\n"
local CRDT = "  - {name: cache, kind: store.kv.crdt, namespace: cache}\n"
local CLUSTER = "cluster: {enabled: true, name: solo, raft: {data_dir: data, heartbeat_timeout: 10ms, "
  .. "election_timeout: 50ms}}\n"
local KV = '  - {name: kv, kind: kv, store: "app:cache"}\n'
local KINDS = {
  lua_scripts = {memory = MEMORY, sql = SQL, ["kv.raft"] = RAFT .. CLUSTER, ["kv.crdt"] = CRDT .. CLUSTER},
  kv_scripts = {sqlite = MEMORY, ["bound.memory"] = MEMORY .. KV},
}

-- The scripts are written for Lua 5.4. For an older Lua, these replace parts of their code and of their output.
local OLDER_CODE = {
  [" <close> = other\n  print(scoped:get(\"k\"))"] = " = other\n  print(scoped:get(\"k\")) scoped:release()",
  ["watch <close>"] = "watch",
  ["now() // 1 | 0"] = "math.floor(now())",
  ["math.mininteger"] = "-2^63",
  ["math.type("] = "(function(n) return n % 1 == 0 and n < 2^63 and 'integer' or 'float' end)(",
  ["[9223372036854775807,"] = "[9007199254740992,",
}
local OLDER_OUTPUT = {['"x":1.0'] = '"x":1', ['"score":1.0'] = '"score":1', ["1.0\tnumber"] = "1\tnumber"}

local function read(path, replacements)
  local file = assert(io.open(path, "rb"))
  local text = file:read("*a")
  file:close()
  for old, new in pairs(math.type and {} or replacements) do
    text = text:gsub(old:gsub("%p", "%%%0"), (new:gsub("%%", "%%%%")))
  end
  return text
end

local function open(entries)
  assert(os.execute("rm -rf test.db* data .luat"))
  local file = assert(io.open("app.yaml", "w"))
  file:write('version: "1.0"\nnamespace: app\nentries:\n', entries)
  file:close()
  return assert(plimsoll.open("app.yaml"))
end

local function output_of(code, entries, is_kv)
  local clock_ms, lines = 1700000000000, {}
  system.set_clock(is_kv and clock_ms or 0)
  local engine = open(entries)
  local globals = setmetatable({}, {__index = function(_, name) return engine[name] or _G[name] end})
  globals.cache, globals.kv = assert(engine.store.get("app:cache")), engine.KV.namespace("ns")
  function globals.now() return clock_ms / 1000 end
  function globals.advance(seconds)
    clock_ms = clock_ms + math.floor(seconds * 1000 + 0.5)
    system.set_clock(clock_ms)
  end
  function globals.print(...)
    local texts = {...}
    for i = 1, select("#", ...) do texts[i] = tostring(texts[i]) end
    lines[#lines + 1] = table.concat(texts, "\t") .. "\n"
  end
  -- In a coroutine, the stacks of errors end at the script.
  local ok, err = coroutine.resume(coroutine.create(assert(load(code, "=script", "t", globals))))
  if not ok then globals.print("error:", err) end
  engine.close()
  -- The expected output is UTF-8, and one script prints half a character.
  return (table.concat(lines):gsub("\195:", "\u{fffd}:"))
end

local runs, failures = 0, 0
for _, path in ipairs(arg) do
  local folder = path:match("([^/]*)/[^/]*$")
  local code, expected = read(path, OLDER_CODE), read(path:sub(1, -4) .. "out", OLDER_OUTPUT)
  local named = code:match("^%-%- kinds:( [^\n]*)")
  for kind, entries in pairs(KINDS[folder]) do
    if not named or (named .. " "):find(" " .. kind .. " ", 1, true) then
      local output = output_of(code, entries, folder == "kv_scripts")
      runs = runs + 1
      if output ~= expected then
        failures = failures + 1
        print(("%s on %s\n--- expected\n%s--- printed\n%s"):format(path, kind, expected, output))
      end
    end
  end
end
print(("golden scripts: %d runs, %d failed"):format(runs, failures))
os.exit(failures == 0 and runs >= 85 and 0 or 1)
