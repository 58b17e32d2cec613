-- Stores values that 0.1.2 and 0.1.3 accept, but whose JSON they can't read.
local store = assert(require("store").get(arg[1]))

local list_with_a_field = {n = 300000}
for index = 1, 300000 do list_with_a_field[index] = index % 3 == 0 end
assert(store:set("list with a field", list_with_a_field))

local table_from_zero = {}
for index = 0, 512 * 512 - 1 do table_from_zero[index] = index % 60 end
assert(store:set("table from zero", table_from_zero))

assert(store:set("subnormal", {likelihood = math.exp(-709)}))
assert(store:set("ordinary", 1))
