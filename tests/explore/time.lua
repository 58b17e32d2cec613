-- How time passes: during calls, in pauses, and in long loops.
local explore, time = require("explore"), require("time")
local db = require("store").get("app:deployments")

local function race_after(nap)
  return function(t)
    local function claim(seconds)
      time.sleep(seconds)
      return not db:has("seat") and db:set("seat", 1)
    end
    local a, b = t:actor("a", claim, 0), t:actor("b", claim, nap)
    t:run()
    assert(not (a.result and b.result))
  end
end
explore.test("[failed] a short sleep prevents no race", {faults = 0, preemptions = 1}, race_after(0.1))
explore.test("[holds] a long one does", {faults = 0}, race_after(2))
explore.test("[failed] unless calls are slow", {faults = 0, latency = 2}, race_after(2))
explore.test("[holds] calls without latency", {faults = 0, latency = 0}, race_after(0.001))
explore.test("[holds] pauses that are too short", {longest_pause = 1, without = {"error", "unknown"}}, race_after(2))

local function alone(name, options, main)
  explore.test(name, options, function(t)
    db:set("session", true, options.faults and 86400)
    t:actor("a", main, time.now())
    t:run()
  end)
end
local function hurry(start) assert(time.now() - start < 600) end
alone("[holds] the usual pause", {}, hurry)
alone("[failed] a pause of an hour", {longest_pause = 3600}, hurry)

alone("[holds] counted loops take only the time of their sleeps", {faults = 0}, function(start)
  for _ = 1, 500 do time.now() end
  for _ = 1, 300 do time.sleep(0.01) end
  assert(time.now() == start + 3)
end)
alone("[holds] a wait for the clock ends near its time", {faults = 0}, function(start)
  repeat until time.now() >= start + 2
  assert(time.now() < start + 2.1)
end)

explore.test("[holds] a wait for a variable takes no time", {faults = 0}, function(t)
  local is_set
  db:set("session", true, 86400)
  t:actor("a", function() repeat t:step() until is_set end)
  t:actor("b", function() is_set = db:has("session") end)
  t:run()
  assert(db:has("session"))
end)

local function waits_for_work(work, is_patient)
  return function(t)
    t:actor("worker", function()
      time.sleep(work)
      db:set("done", true)
    end)
    t:actor("waiter", function()
      local tries, start = 0, time.now()
      while not db:has("done") do
        tries = tries + 1
        assert(is_patient(tries, start), "gives up")
        time.sleep(0.01)
      end
    end)
    t:run()
  end
end
for name, is_patient in pairs {
  tries = function(tries) return tries < 300 end,
  seconds = function(_, start) return time.now() < start + 3 end,
} do
  explore.test("[failed] too few " .. name, {faults = 0}, waits_for_work(5, is_patient))
  explore.test("[holds] enough " .. name, {faults = 0, preemptions = 0}, waits_for_work(2, is_patient))
end

for name, nap in pairs {
  steady = function() return 7 end,
  growing = function(try) return math.min(1.4 ^ try / 1000, 60) end,
} do
  explore.test(("[failed] a loop with %s sleeps sees a change at once"):format(name), {faults = 0}, function(t)
    t:actor("worker", function()
      time.sleep(1002)
      db:set("done", time.now())
    end)
    t:actor("waiter", function()
      for try = 1, math.huge do
        if db:has("done") then return assert(time.now() < db:get("done") + 1) end
        time.sleep(nap(try))
      end
    end)
    t:run()
  end)
end

alone("[holds] a long wait ends before a lease that is a little longer", {faults = 0}, function(start)
  db:set("lease", true, 301)
  repeat time.sleep(0.05) until time.now() >= start + 300
  assert(db:has("lease"))
end)
