rockspec_format = "3.0"
package = "plimsoll"
version = "dev-1"

-- `luarocks make` builds the clone in which it runs.
source = {url = "file://."}

description = {
  summary = "A formally tested key-value engine: in memory, on SQL, replicated by Raft or as a CRDT.",
  license = "MIT OR Apache-2.0",
}
supported_platforms = {"unix"}
dependencies = {"lua >= 5.1"}

build = {
  type = "command",
  -- LuaRocks sets CC, and Cargo would compile SQLite and the ciphers again for another value.
  build_command = "unset CC; sh build.sh '$(LUA)'",
  install = {lib = {plimsoll = "plimsoll.so"}},
  copy_directories = {},
}
