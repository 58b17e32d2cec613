//! Search paths and error messages of `require`, `loadfile` and `dofile`.
//!
//! In addition to Lua's own folders, `require` searches the folders in which Linux distributions, Homebrew
//! and LuaRocks install modules for Lua 5.4. As with the `lua` command, `LUA_PATH` and `LUA_CPATH` replace
//! all of these folders, unless their value contains `;;`.

use std::env;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use crate::api::lua::mlua::{self, Function, Lua, LuaString, Table, Value};
use crate::api::lua::source_text;

/// Adds the folders of installed modules to Lua's search paths. Also makes `require` explain why it
/// cannot load a file that is not Lua source.
pub fn prepare(lua: &Lua) -> mlua::Result<()> {
    // `require` searches `package.path` for modules written in Lua, and `package.cpath` for those in C.
    let package: Table = lua.globals().raw_get("package")?;
    let (lua_folders, c_folders) = installed_folders();
    let lua_path_templates: Vec<_> =
        lua_folders.iter().flat_map(|folder| lua_templates(folder)).collect();
    let c_path_templates: Vec<_> = c_folders.iter().map(|folder| c_template(folder)).collect();
    for (field, variable, templates) in
        [("path", "LUA_PATH", lua_path_templates), ("cpath", "LUA_CPATH", c_path_templates)]
    {
        if env_keeps_default_path(variable) {
            let mut path = vec![package.raw_get::<LuaString>(field)?.as_bytes().to_vec()];
            path.extend(templates);
            package.raw_set(field, lua.create_string(path.join(&b';'))?)?;
        }
    }

    // `modules.lua` makes `require`, `loadfile` and `dofile` explain why they can't load a file.
    let file_format_error = lua.create_function(|_, path: Value| Ok(file_format_error(&path)))?;
    let is_module = lua.create_function(|lua, path: PathBuf| Ok(is_module(lua, &path)))?;
    let chunk = lua.load(include_str!("modules.lua")).set_name("=[plimsoll]");
    let add_folder: Function = chunk.call((file_format_error, is_module))?;
    lua.set_named_registry_value(ADD_FOLDER, add_folder)
}

/// Makes `require` search the folder of the script first.
pub fn add_script_folder_to_path(lua: &Lua, script: &Path) -> mlua::Result<()> {
    let folder = script.parent().filter(|folder| !folder.as_os_str().is_empty());
    let folder = folder.unwrap_or(Path::new("."));
    let file = script.canonicalize().ok();
    // If the script is a symbolic link, its modules may also be beside the target.
    if let Some(target_folder) = file.as_deref().and_then(Path::parent)
        && folder.canonicalize().is_ok_and(|folder| folder != target_folder)
    {
        prepend_to_search_path(lua, target_folder)?;
    }
    if let Some(file) = file {
        lua.set_app_data(RunningScript(file));
    }
    prepend_to_search_path(lua, folder)
}

fn prepend_to_search_path(lua: &Lua, folder: &Path) -> mlua::Result<()> {
    // `package.path` can't contain folders with `;` or `?`, so a function of `modules.lua` searches them.
    if folder.as_os_str().as_encoded_bytes().iter().any(|byte| matches!(byte, b';' | b'?')) {
        return lua.named_registry_value::<Function>(ADD_FOLDER)?.call(folder);
    }
    let package: Table = lua.globals().raw_get("package")?;

    for (field, mut templates) in
        [("path", lua_templates(folder).to_vec()), ("cpath", vec![c_template(folder)])]
    {
        templates.push(package.raw_get::<LuaString>(field)?.as_bytes().to_vec());
        package.raw_set(field, lua.create_string(templates.join(&b';'))?)?;
    }
    Ok(())
}

/// Path of the running script.
struct RunningScript(PathBuf);

/// Returns true if a file is a module: it ends with a `return` statement, and is not the running
/// script.
///
/// A file with a syntax error also counts, so that `require` reports the error.
fn is_module(lua: &Lua, path: &Path) -> bool {
    let is_running = lua
        .app_data_ref::<RunningScript>()
        .is_some_and(|running| path.canonicalize().is_ok_and(|file| file == running.0));
    let Ok(source) = std::fs::read(path) else { return false };
    if is_running {
        return false;
    }
    // Nothing may follow a final `return`. So if the file ends with `return`, appending an empty
    // statement breaks the compilation.
    let text = source_text(&source).unwrap_or(&source);
    let with_extra_statement = [text, b"\ndo end"].concat();
    lua.load(with_extra_statement).into_function().is_err()
}

fn lua_templates(folder: &Path) -> [Vec<u8>; 2] {
    ["?.lua", "?/init.lua"].map(|name| folder.join(name).into_os_string().into_encoded_bytes())
}

fn c_template(folder: &Path) -> Vec<u8> {
    let name = if cfg!(windows) { "?.dll" } else { "?.so" };
    folder.join(name).into_os_string().into_encoded_bytes()
}

/// Returns the folders with modules written in Lua, and the folders with modules written in C.
fn installed_folders() -> (Vec<PathBuf>, Vec<PathBuf>) {
    let mut prefixes = Vec::new();
    if cfg!(target_os = "linux") {
        prefixes.push(PathBuf::from("/usr"));
    }
    if cfg!(target_os = "macos") {
        prefixes.push(PathBuf::from("/opt/homebrew"));
    }
    prefixes.extend(env::home_dir().map(|home| home.join(".luarocks")));
    let lua_folders = prefixes.iter().map(|prefix| prefix.join("share/lua/5.4")).collect();
    let mut c_folders: Vec<_> = prefixes.iter().map(|prefix| prefix.join("lib/lua/5.4")).collect();
    if cfg!(target_os = "linux") {
        c_folders.push(format!("/usr/lib/{}-linux-gnu/lua/5.4", env::consts::ARCH).into());
    }
    (lua_folders, c_folders)
}

/// Returns true if an environment variable such as `LUA_PATH` keeps Lua's default search path: it
/// is unset, or contains `;;`.
///
/// As in Lua, the versioned name (`LUA_PATH_5_4`) is tried first.
fn env_keeps_default_path(variable: &str) -> bool {
    let value = env::var_os(format!("{variable}_5_4")).or_else(|| env::var_os(variable));
    value.is_none_or(|value| value.to_string_lossy().contains(";;"))
}

/// Returns the reason why Lua can't load a file, if the first bytes of the file show one.
///
/// Lua itself reports all other errors.
fn file_format_error(path: &Value) -> Option<String> {
    let path = path.as_string()?.to_str().ok()?.to_owned();
    let mut beginning = Vec::new();
    File::open(path).ok()?.take(BEGINNING_BYTES).read_to_end(&mut beginning).ok()?;
    source_text(&beginning).err().map(|error| error.message().to_owned())
}

/// Number of bytes that are enough to recognize the kind of a file.
const BEGINNING_BYTES: u64 = 8;
/// Name of the function in Lua's registry that adds a folder to the search path.
const ADD_FOLDER: &str = "plimsoll.add_folder";
