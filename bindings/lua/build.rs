//! Sets the options of the linker for a Lua module.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_VENDOR").is_ok_and(|vendor| vendor == "apple") {
        // The interpreter has Lua's functions. This system never unloads a library with thread-local data.
        println!("cargo::rustc-link-arg=-Wl,-undefined,dynamic_lookup");
    } else {
        // `lua_close` unloads its modules, while a thread of an engine may still be ending.
        println!("cargo::rustc-link-arg=-Wl,-z,nodelete");
    }
}
