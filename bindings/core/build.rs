//! Compiles `sqlite_locks.c` where the package has its own SQLite, and the system has OFD locks.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=src/sqlite_locks.c");
    println!("cargo::rustc-check-cfg=cfg(sqlite_locks)");
    let system = env::var("CARGO_CFG_TARGET_OS").unwrap_or_default();
    // libsqlite3-sys names these folders if it has compiled SQLite.
    if let Some(headers) = env::var_os("DEP_SQLITE3_INCLUDE")
        && env::var_os("DEP_SQLITE3_LIB_DIR").is_some()
        && matches!(&*system, "linux" | "android" | "macos")
    {
        cc::Build::new().file("src/sqlite_locks.c").include(headers).compile("sqlite_locks");
        println!("cargo::rustc-cfg=sqlite_locks");
    }
}
