-- Reports output that standard output did not take: `report` gets the number of the error.
--
-- `exit` ends the program. `request_exit` asks the host to close the script first, which it does once the
-- script yields `pending`.
local report, exit, request_exit, pending = ...

local concat, error, gsub, pcall, select = table.concat, error, string.gsub, pcall, select
local tointeger, tonumber, tostring, type = math.tointeger, tonumber, tostring, type
local yield = coroutine.yield
local default_output, kind_of_file, stdout = io.output, io.type, io.stdout
local files = getmetatable(stdout).__index
local write, flush = files.write, files.flush

-- Returns the results of a call on a file. After a failure they are nil, a message and a number. Lua refuses to
-- close standard output, without a number.
local function checked(file, ...)
  local result, _, number = ...
  if not result and number and file == stdout then report(number) end
  return ...
end

-- As checked, for a call through pcall: raises its error as if the caller had made the call. Lua
-- counts the file as the first argument, and does not know the name of the function.
local function returned(name, file, ok, ...)
  if ok then return checked(file, ...) end
  local message = gsub(..., "^bad argument #(%d+) to '%?'", function(position)
    if position == "1" then return "calling '" .. name .. "' on bad self" end
    return "bad argument #" .. tonumber(position) - 1 .. " to '" .. name .. "'"
  end)
  error(message, 2)
end

for _, name in ipairs {"write", "flush", "close"} do
  local call = files[name]
  files[name] = function(file, ...)
    return returned(name, file, pcall(call, file, ...))
  end
end

function io.write(...)
  local file = default_output()
  return returned("write", file, pcall(write, file, ...))
end

function io.flush()
  local file = default_output()
  return returned("flush", file, pcall(flush, file))
end

local function flush_stdout()
  if kind_of_file(stdout) == "file" then checked(stdout, flush(stdout)) end
end

function print(...)
  local texts, count = {...}, select("#", ...)
  for i = 1, count do texts[i] = tostring(texts[i]) end
  if kind_of_file(stdout) == "file" then
    checked(stdout, write(stdout, concat(texts, "\t", 1, count), "\n"))
    flush_stdout()
  end
end

local function exit_code(code)
  if code == nil then return 0 end
  if type(code) == "boolean" then return code and 0 or 1 end
  return tointeger(tonumber(code))
end

function os.exit(code, close)
  code = exit_code(code) or error("bad argument #1 to 'exit' (integer or boolean expected)", 2)
  flush_stdout()
  if close then
    request_exit(code)
    -- This fails inside a C function such as `table.sort`, which can't be closed.
    pcall(yield, pending)
  end
  exit(code, close)
end

return flush_stdout
