-- A counter with a mistake. `plimsoll explore examples/visits.lua` finds it.
local db = assert(require("store").get("app:deployments"))

local function visit()
  repeat
    local seen = assert(db:entry("n"))
  until db:put("n", seen.value + 1, {if_version = seen.version})
end

require("explore").test("each visit counts once", {faults = 1}, function(t)
  db:set("n", 0)
  local a, b = t:actor("a", visit), t:actor("b", visit)
  t:run()
  if a.state == "done" and b.state == "done" then assert(db:get("n") == 2, "wrong count") end
end)
