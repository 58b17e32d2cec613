-- Prints the history of each run on a Raft store, followed by an empty line.
local db = require("store").get("app:deployments")
local KINDS = {[errors.CONFLICT] = "CONFLICT", [errors.NOT_FOUND] = "NOT_FOUND"}

require("explore").test("histories", {preemptions = 1}, function(t)
  local calls, clock = {}, 0
  local function record(call, ...)
    clock, calls[#calls + 1] = clock + 1, call
    call.id, call.client, call.node, call.keyspace, call.from, call.unknown = #calls, #calls, 0, "test", clock, true
    local entry, err = (call.put and db.put or db.entry)(db, "k", ...)
    clock = clock + 1
    call.to, call.ok = clock, entry and {value = entry.value, version = entry.version}
    if err and err:details().outcome ~= "unknown" then
      call.failed = {kind = KINDS[err:kind()] or "UNAVAILABLE", version = err:details().version}
    end
    call.unknown = not (call.ok or call.failed) or nil
    return entry
  end
  local function get() return record {get = "k"} end
  local function put(value, seen)
    local version = seen and seen.version
    return record({put = {key = "k", value = value, if_version = version}}, value, {if_version = version})
  end
  t:actor("a", function() put(2, put(1)) end)
  t:actor("b", function()
    t:step()
    put(3, get())
  end)
  t:run()
  get()
  io.write('{"plimsoll_history":1}\n')
  for _, call in ipairs(calls) do io.write(json.encode(call), "\n") end
  io.write("\n"):flush()
end)
