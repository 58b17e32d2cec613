-- Returns previews of the entries of `KV` and of the memory store, for `entries.js`.
-- This is a Lua script because only Lua can read the store, and keys that are not UTF-8.
-- The argument is the array of namespace names, which only JavaScript can list.

local names = ...

local NAMESPACES_MAX = 10
local ROWS_MAX = 25
local BYTES_MAX = 120
local STORE_ID = "app:cache"

-- Returns the character at `position` as text, and its size in bytes. Escapes control characters and invalid bytes.
local function read_character(bytes, position)
  local is_valid, code = pcall(utf8.codepoint, bytes, position)
  if code == 0x0a then return "\\n", 1 end
  if not is_valid or code < 0x20 or code == 0x7f then return ("\\x%02x"):format(bytes:byte(position)), 1 end
  return utf8.char(code), #utf8.char(code)
end

-- Returns the start of a string as UTF-8 text. `size` is the size to report if the string is cut.
local function preview(bytes, size)
  if #bytes <= BYTES_MAX and not bytes:find("[^ -~]") then return { text = bytes } end
  local text, position = "", 1
  while position <= #bytes and #text < BYTES_MAX do
    local character, length = read_character(bytes, position)
    text, position = text .. character, position + length
  end
  return { text = text, is_cut = position <= #bytes, bytes = size }
end

local function preview_string(bytes)
  return preview(bytes, #bytes)
end

local function is_before(a, b)
  if type(a) ~= type(b) then return type(a) < type(b) end
  if type(a) == "boolean" then return b and not a end
  return a < b
end

-- Appends a value to `text` in Lua's syntax. Stops early when the text is too long for a preview.
local function append_value(text, value)
  if type(value) == "string" then return text .. '"' .. value:sub(1, BYTES_MAX):gsub('["\\]', "\\%0") .. '"' end
  if type(value) ~= "table" then return text .. tostring(value) end

  local keys = {}
  for key in pairs(value) do keys[#keys + 1] = key end
  table.sort(keys, is_before)
  text = text .. "{"
  local next_position = 1
  for index, key in ipairs(keys) do
    if #text > BYTES_MAX then break end
    if index > 1 then text = text .. ", " end
    if key == next_position then
      next_position = next_position + 1
    elseif type(key) == "string" and key:find("^[%a_][%w_]*$") then
      text = text .. key .. " = "
    else
      text = append_value(text .. "[", key) .. "] = "
    end
    text = append_value(text, value[key])
  end
  return text .. "}"
end

-- A decoded table stays a JSON array even if it is empty.
local function new_array()
  return json.decode("[]")
end

local function preview_namespace(name)
  local kv = KV.namespace(name)
  local page = kv:list { limit = ROWS_MAX }
  local rows = new_array()
  for _, key in ipairs(page.keys) do
    local value = kv:get(key.name)
    -- The entry may have expired since the listing.
    if value then
      rows[#rows + 1] = {
        key = preview_string(key.name),
        value = preview_string(value),
        detail = key.metadata and preview_string(json.encode(key.metadata)),
        expires_at = key.expiration,
      }
    end
  end
  return { name = preview_string(name), rows = rows, has_more = not page.list_complete }
end

local function preview_store()
  local cache <close> = assert(require("store").get(STORE_ID))
  local page = assert(cache:list { limit = ROWS_MAX })
  local rows = new_array()
  for index, entry in ipairs(page.items) do
    rows[index] = {
      key = preview_string(entry.key),
      value = preview(append_value("", entry.value), type(entry.value) == "string" and #entry.value or nil),
      detail = preview_string(entry.version),
      expires_at = entry.expires_at,
    }
  end
  return { name = preview_string(STORE_ID), rows = rows, has_more = page.has_more }
end

local namespaces = new_array()
for index = 1, math.min(#names, NAMESPACES_MAX) do
  local namespace = preview_namespace(names[index])
  -- JavaScript changes a name that is not UTF-8. That name finds no entries, and counts as omitted.
  if #namespace.rows > 0 then namespaces[#namespaces + 1] = namespace end
end
return { namespaces = namespaces, omitted_namespaces = #names - #namespaces, store = preview_store() }
