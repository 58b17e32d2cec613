-- Makes `require`, `loadfile` and `dofile` name the cause if a file is UTF-16 or was compiled by
-- another version of Lua. `format_problem` returns the cause, or nil.
--
-- `require` returns the module alone, so `print(require("m"))` prints no file name. It prefers a module
-- of the user to a built-in one. `is_module` returns whether a file is one.
--
-- Returns a function that adds a folder whose name `package.path` can't contain.
local format_problem, is_module = ...

local dofile, error, ipairs, load, loadfile = dofile, error, ipairs, load, loadfile
local package, pcall, require, string, type = package, pcall, require, string, type
local setmetatable = setmetatable
local concat, insert, open = table.concat, table.insert, io.open
local find, loadlib, search = package.searchpath, package.loadlib, package.searchers[2]
local gmatch, gsub, match = string.gmatch, string.gsub, string.match

package.searchers[2] = function(name)
  local path = type(package.path) == "string" and find(name, package.path)
  local cause = path and format_problem(path)
  if cause then
    error("error loading module '" .. name .. "' from file '" .. path .. "':\n\t" .. cause, 0)
  end
  -- Called by `pcall`, Lua does not name this line as the place of an error.
  local ok, loader, file = pcall(search, name)
  if not ok then error(loader, 0) end
  return loader, file
end

function _G.loadfile(path, ...)
  local cause = format_problem(path)
  if cause then return nil, path .. ": " .. cause end
  return loadfile(path, ...)
end

function _G.dofile(path)
  local cause = format_problem(path)
  if cause then error(path .. ": " .. cause, 0) end
  return dofile(path)
end

-- Folders with `;` or `?` in their names.
local folders = {}

local function file_in_folders(name, endings)
  local path = gsub(name, "%.", "/")
  for _, folder in ipairs(folders) do
    for _, ending in ipairs(endings) do
      local file = folder .. "/" .. path .. ending
      local opened = open(file)
      if opened then
        opened:close()
        return file
      end
    end
  end
end

local function search_folders(name)
  local file = file_in_folders(name, {".lua", "/init.lua"})
  local loader, cause
  if file then
    loader, cause = _G.loadfile(file)
  else
    file = file_in_folders(name, {".so"})
    if not file then return nil end
    loader, cause = loadlib(file, "luaopen_" .. gsub(name, "%.", "_"))
  end
  if loader then return loader, file end
  error("error loading module '" .. name .. "' from file '" .. file .. "':\n\t" .. cause, 0)
end

-- Built-in modules, and entries of `package.path` with modules that the user has installed.
local builtin, installed = {}, {}
for _, name in ipairs {"errors", "json", "store", "time"} do builtin[name] = package.loaded[name] end
for entry in gmatch(package.path, "[^;]+") do
  installed[entry] = match(entry, "^[/\\]") or match(entry, "^%a:")
end

-- Returns whether the user has a module of this name: beside the script, in the working folder, or in
-- a folder that the script has added to `package.path`.
local function has_own(name)
  if package.preload[name] then return true end
  local own = {}
  for entry in gmatch(package.path, "[^;]+") do
    if not installed[entry] then own[#own + 1] = entry end
  end
  local file = file_in_folders(name, {".lua", "/init.lua"}) or find(name, concat(own, ";"))
  return file and is_module(file)
end

-- The `package.path` with which a name was looked for, and the names whose modules are being loaded.
local looked_in, loading = {}, {}

-- Metatable of a value that marks a name while its module is loaded.
local mark = {}

function mark:__close(cause)
  local name = self.name
  loading[name] = nil
  if cause ~= nil and package.loaded[name] == builtin[name] then
    -- The user's module has failed. The next `require` loads it again.
    package.loaded[name] = nil
  end
end

local function choose(name)
  local module = builtin[name]
  if module == nil or type(package.path) ~= "string" then return end
  if loading[name] then
    -- The user's module requires the one that it replaces.
    if package.loaded[name] == nil then package.loaded[name] = module end
    return
  end
  if package.loaded[name] == module and looked_in[name] ~= package.path then
    looked_in[name] = package.path
    if has_own(name) then package.loaded[name] = nil end
  end
  if package.loaded[name] == nil then
    loading[name] = true
    return setmetatable({name = name}, mark)
  end
end

-- Without debug information, the function does not appear as the place of an error. Its only upvalue
-- is `calls`, which `load` sets.
local calls = {choose = choose, require = require}
local function module_alone(name)
  local _ <close> = calls.choose(name)
  return (calls.require(name))
end
_G.require = load(string.dump(module_alone, true), "=require", "b", calls)

return function(folder)
  if #folders == 0 then insert(package.searchers, 2, search_folders) end
  folders[#folders + 1] = folder
end
