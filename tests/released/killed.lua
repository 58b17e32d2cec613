-- Brings a new folder to the format version in the argument, and kills its own process while the log has writes that no snapshot has.
local format = tonumber(arg[1])
local deployments = assert(require("store").get("app:deployments"))
local sessions = assert(require("store").get("app:sessions"))

-- Makes each kind of write that the format version has. The first such write switches the folder to that version.
local function write_all_kinds(prefix)
  for _, id in ipairs {"app:deployments", "app:sessions"} do
    local store = assert(require("store").get(id))
    assert(store:set(prefix .. "table", {f = 0.5, raw = "\0\xff", tags = {"a", [5] = "x"}, [true] = false}))
    assert(store:set(prefix .. "expiring", 1, 3e9))
    if format >= 2 then
      -- Lua has no null. The command writes through this process, which runs the node.
      local command = [["$PLIMSOLL" set --config plimsoll.yaml --json %s %sdocument '{"owner":null,"tags":[]}']]
      assert(os.execute(command:format(id, prefix)))
    end
  end
  local entry = assert(deployments:put(prefix .. "lock", "worker-1", {only_if_absent = true}))
  assert(deployments:put(prefix .. "lock", "worker-2", {if_version = entry.version}))
  assert(not deployments:put(prefix .. "lock", "rejected", {if_version = entry.version}))
  assert(deployments:transact {{op = "put", key = prefix .. "from", value = 70}, {op = "put", key = prefix .. "to", value = 30}})
  if format >= 3 then
    assert(deployments:update(prefix .. "expiring", function(number) return number + 1 end))
  end
  if format >= 4 then
    assert(deployments:increment(prefix .. "expiring", 40))
    assert(deployments:increment(prefix .. "counter", 7, {initial_ttl = 3e9}))
  end
end

write_all_kinds("early:")
-- These writes exceed `snapshot_threshold`. The node saves the snapshot in the background.
for n = 1, 120 do
  for _, store in ipairs {deployments, sessions} do assert(store:set(("user:%03d"):format(n), n)) end
end
assert(os.execute("sleep 2"))

write_all_kinds("late:")
for _, store in ipairs {deployments, sessions} do
  assert(store:set("user:001", "replaced"))
  assert(store:delete("user:002"))
  assert(store:set("last write", true))
end
os.execute("kill -KILL $PPID")
