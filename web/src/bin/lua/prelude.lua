-- Prepares a new Lua state for a script. Returns the script with its arguments bound, and the
-- function that converts the script's result.
local script, settings_json, monotonic_ms = ...
local is_valid, settings = pcall(json.decode, settings_json)
if not is_valid then error("args: " .. settings:message(), 0) end

-- Lua's own seed comes from the time in seconds, so scripts would repeat their random numbers.
math.randomseed(settings.seed)

-- Without a buffer, the end of the output is never left behind for the next script.
io.stdout:setvbuf("no")

-- JavaScript does not know the processor time, so os.clock returns the seconds since the start.
local start_ms = monotonic_ms()
function os.clock()
  return (monotonic_ms() - start_ms) / 1000
end

-- Exiting would end the engine with all its entries.
function os.exit()
  error("os.exit is not available; return from the script, or call error", 2)
end

-- `require` finds the modules of the option `modules`, instead of files.
local load, pcall, encode, wrap_error = load, pcall, json.encode, errors.wrap
local function find_module(name)
  local source = settings.modules[name]
  if not source then return ("no entry '%s' in the option modules"):format(name) end
  local module, syntax_error = load(source, "@" .. name, "t")
  if not module then error(syntax_error, 0) end
  return module, name
end
local find_preloaded = package.searchers[1]
package.searchers = { find_preloaded, find_module }

local function main()
  return script(table.unpack(settings.args, 1, settings.arg_count))
end

-- Returns true and the JSON text, or false and an error.
local function to_json(result)
  local is_json, text_or_error = pcall(encode, result)
  if is_json then return true, text_or_error end
  return false, wrap_error(text_or_error, "the result of the script")
end

return main, to_json
