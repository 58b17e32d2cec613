-- kinds: memory
-- Lua ignores a surplus argument, but a condition there would be a blind write.
print(cache:set("k", 1, 60, {note = "ignored"}))
print(cache:set("k", 2, 60, {only_if_absent = true}))
print(cache:set("k", 3, 60, {if_version = cache:entry("k").version}))
print((cache:get("k")))
