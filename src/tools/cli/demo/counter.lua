-- A counter that several scripts share. Conditional writes ensure that each increment counts once.
-- The script stops when `is_over()` returns true, and returns the number of its increments.
local store = require("store")
local deployments = assert(store.get("app:deployments"))

local function add_one()
    while true do
        local seen, err = deployments:entry("counter")
        if seen or err:kind() == errors.NOT_FOUND then
            local condition = seen and { if_version = seen.version } or { only_if_absent = true }
            local done, err = deployments:put("counter", (seen and seen.value or 0) + 1, condition)
            -- If the outcome of the write is unknown, `resolve` finds it out.
            while err and err:details().outcome == "unknown" do
                done, err = deployments:resolve(err)
            end
            if done then
                return
            end
        end
        -- Another script was faster, or the cluster was unavailable.
        time.sleep(0.01)
    end
end

local counted = 0
while not is_over() do
    add_one()
    counted = counted + 1
    time.sleep(0.002)
end
return counted
