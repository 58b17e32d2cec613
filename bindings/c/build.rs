//! Gives the shared library the name under which install.sh installs it.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let argument = match std::env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok("windows") => return,
        Ok("macos" | "ios") => "-Wl,-install_name,@rpath/libplimsoll.0.dylib",
        // With `nodelete`, `dlclose` does not remove the code of threads that still run.
        _ => "-Wl,-soname,libplimsoll.so.0,-z,nodelete",
    };
    println!("cargo::rustc-cdylib-link-arg={argument}");
}
