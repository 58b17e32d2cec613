//! Tests Lua modules written in C. `plimsoll run` loads them as the `lua` command does; a sandbox
//! does not.
#![cfg(unix)]

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::support::program::{finish, plimsoll};

/// A module that uses much of what modules use of Lua: buffers, userdata with a metatable,
/// references, calls, errors.
const MODULE: &str = r#"
#include <stddef.h>
typedef struct lua_State lua_State;
typedef int (*lua_CFunction)(lua_State *);
typedef struct { const char *name; lua_CFunction func; } luaL_Reg;
extern void luaL_checkversion_(lua_State *, double, size_t);
extern void lua_createtable(lua_State *, int, int);
extern void luaL_setfuncs(lua_State *, const luaL_Reg *, int);
extern long long luaL_checkinteger(lua_State *, int);
extern const char *luaL_checklstring(lua_State *, int, size_t *);
extern void lua_pushinteger(lua_State *, long long);
extern const char *lua_pushfstring(lua_State *, const char *, ...);
extern void lua_pushvalue(lua_State *, int);
extern void lua_callk(lua_State *, int, int, ptrdiff_t, void *);
extern int luaL_error(lua_State *, const char *, ...);
extern void *lua_newuserdatauv(lua_State *, size_t, int);
extern int luaL_newmetatable(lua_State *, const char *);
extern int lua_setmetatable(lua_State *, int);
extern void *luaL_checkudata(lua_State *, int, const char *);

static int twice(lua_State *L) { lua_pushinteger(L, 2 * luaL_checkinteger(L, 1)); return 1; }
static int greet(lua_State *L) {
  lua_pushfstring(L, "hello %s", luaL_checklstring(L, 1, NULL));
  return 1;
}
static int fail(lua_State *L) { return luaL_error(L, "failed with %d", 7); }
static int call(lua_State *L) { lua_pushvalue(L, 1); lua_callk(L, 0, 1, 0, NULL); return 1; }
static int box(lua_State *L) {
  *(long long *)lua_newuserdatauv(L, sizeof(long long), 1) = luaL_checkinteger(L, 1);
  luaL_newmetatable(L, "answer.box");
  lua_setmetatable(L, -2);
  return 1;
}
static int unbox(lua_State *L) {
  lua_pushinteger(L, *(long long *)luaL_checkudata(L, 1, "answer.box"));
  return 1;
}
static const luaL_Reg functions[] = {
  {"twice", twice}, {"greet", greet}, {"fail", fail}, {"call", call}, {"box", box},
  {"unbox", unbox}, {NULL, NULL}};
int luaopen_answer(lua_State *L) {
  luaL_checkversion_(L, 504, sizeof(long long) * 16 + sizeof(double));
  lua_createtable(L, 0, 8);
  luaL_setfuncs(L, functions, 0);
  return 1;
}
"#;

/// Compiles the module into a folder.
fn compile(folder: &Path) {
    let source = folder.join("answer.c");
    fs::write(&source, MODULE).unwrap();
    let mut compiler = Command::new("cc");
    if cfg!(target_os = "macos") {
        compiler.args(["-undefined", "dynamic_lookup"]);
    }
    compiler.args(["-shared", "-fPIC", "-o"]).arg(folder.join("answer.so")).arg(source);
    let output = compiler.output().expect("this test needs the C compiler cc");
    assert!(output.status.success(), "{output:?}");
}

fn run(folder: &Path, arguments: &[&str], environment: &[(&str, &str)]) -> (i32, String) {
    let ran = finish(plimsoll(folder, arguments).envs(environment.iter().copied()), b"");
    (ran.code, ran.stdout + &ran.stderr)
}

const SCRIPT: &str = "
    local answer = require('answer')
    print(answer.twice(21), answer.greet('you'), answer.unbox(answer.box(5)))
    print(pcall(answer.fail))
    local records = require('store').get('app:records')
    records:set('k', 'from the store')
    print(answer.call(function() return records:get('k') end))";

const PRINTED: &str = "42\thello you\t5\nfalse\tfailed with 7\nfrom the store\n";

#[test]
fn module_in_c_is_found_where_it_is_installed() {
    let place = TempDir::new().unwrap();
    let place = place.path();
    for (folder, environment) in [
        ("", &[][..]),
        (".luarocks/lib/lua/5.4", &[]),
        ("elsewhere", &[("LUA_CPATH", "./elsewhere/?.so")]),
        ("elsewhere", &[("LUA_CPATH_5_4", "./elsewhere/?.so;;"), ("LUA_CPATH", "none")]),
    ] {
        let folder = place.join(folder);
        fs::create_dir_all(&folder).unwrap();
        compile(&folder);
        fs::write(place.join("s.lua"), SCRIPT).unwrap();
        assert_eq!(run(place, &["run", "s.lua"], environment), (0, PRINTED.to_owned()));
        fs::remove_file(folder.join("answer.so")).unwrap();
    }
}

#[test]
fn sandbox_loads_no_module_in_c() {
    let place = TempDir::new().unwrap();
    let place = place.path();
    compile(place);
    let script = "
        print(package, debug, io, os.execute, load, loadfile, dofile)
        print(pcall(require, 'answer'))
        print(pcall(require, './answer'))";
    fs::write(place.join("s.lua"), script).unwrap();
    let (code, text) = run(place, &["run", "--sandbox", "s.lua"], &[("LUA_CPATH", "./?.so")]);
    let lines: Vec<_> = text.lines().collect();
    assert_eq!((code, lines[0]), (0, "nil\tnil\tnil\tnil\tnil\tnil\tnil"), "{text}");
    for line in &lines[1..3] {
        assert!(line.starts_with("false\t") && line.contains("has no module"), "{text}");
    }
}

/// The functions that the manual of Lua 5.4 lists, but for those that are macros.
const API: &str = "lua_absindex lua_arith lua_atpanic lua_callk lua_checkstack lua_close lua_closeslot
    lua_compare lua_concat lua_copy lua_createtable lua_dump lua_error lua_gc lua_getallocf lua_getfield
    lua_getglobal lua_gethook lua_gethookcount lua_gethookmask lua_geti lua_getinfo lua_getiuservalue
    lua_getlocal lua_getmetatable lua_getstack lua_gettable lua_gettop lua_getupvalue lua_iscfunction
    lua_isinteger lua_isnumber lua_isstring lua_isuserdata lua_isyieldable lua_len lua_load lua_newstate
    lua_newthread lua_newuserdatauv lua_next lua_pcallk lua_pushboolean lua_pushcclosure lua_pushfstring
    lua_pushinteger lua_pushlightuserdata lua_pushlstring lua_pushnil lua_pushnumber lua_pushstring
    lua_pushthread lua_pushvalue lua_pushvfstring lua_rawequal lua_rawget lua_rawgeti lua_rawgetp
    lua_rawlen lua_rawset lua_rawseti lua_rawsetp lua_resetthread lua_resume lua_rotate lua_setallocf
    lua_setfield lua_setglobal lua_sethook lua_seti lua_setiuservalue lua_setlocal lua_setmetatable
    lua_settable lua_settop lua_setupvalue lua_setwarnf lua_status lua_stringtonumber lua_toboolean
    lua_tocfunction lua_toclose lua_tointegerx lua_tolstring lua_tonumberx lua_topointer lua_tothread
    lua_touserdata lua_type lua_typename lua_upvalueid lua_upvaluejoin lua_version lua_warning lua_xmove
    lua_yieldk luaL_addgsub luaL_addlstring luaL_addstring luaL_addvalue luaL_argerror luaL_buffinit
    luaL_buffinitsize luaL_callmeta luaL_checkany luaL_checkinteger luaL_checklstring luaL_checknumber
    luaL_checkoption luaL_checkstack luaL_checktype luaL_checkudata luaL_checkversion_ luaL_error
    luaL_execresult luaL_fileresult luaL_getmetafield luaL_getsubtable luaL_gsub luaL_len
    luaL_loadbufferx luaL_loadfilex luaL_loadstring luaL_newmetatable luaL_newstate luaL_openlibs
    luaL_optinteger luaL_optlstring luaL_optnumber luaL_prepbuffsize luaL_pushresult
    luaL_pushresultsize luaL_ref luaL_requiref luaL_setfuncs luaL_setmetatable luaL_testudata
    luaL_tolstring luaL_traceback luaL_typeerror luaL_unref luaL_where";

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[test]
fn program_exports_the_whole_api_of_lua() {
    // For the dynamic loader, the empty path is the program itself.
    let script = "for name in arg[1]:gmatch('%S+') do assert(package.loadlib('', name)) end";
    let place = TempDir::new().unwrap();
    fs::write(place.path().join("s.lua"), script).unwrap();
    assert_eq!(run(place.path(), &["run", "s.lua", API], &[]), (0, String::new()));
    assert_eq!(run(place.path(), &["run", "s.lua", "lua_absent"], &[]).0, 1);
}
