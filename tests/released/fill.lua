-- Fills the stores that the arguments name. Some values have no plain JSON, and a third of the entries expire after 95 years.
for _, id in ipairs(arg) do
  local store = assert(require("store").get(id))
  for n = 1, 300 do
    local user = {n = n, f = n + 0.5, raw = "\0\xff" .. n, tags = {"a", "b", [5] = "x"}, [true] = false}
    assert(store:set(("user:%03d"):format(n), user, n % 3 == 0 and 3e9 or nil))
  end
  assert(store:set("counter", 41))
  assert(store:set("counter", 42))
  assert(store:delete("user:007"))
  assert(store:set("big", string.rep("x", 200000)))
end
