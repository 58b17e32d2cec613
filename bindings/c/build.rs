//! Gives the shared library the name under which install.sh installs it.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let argument = if std::env::var("CARGO_CFG_TARGET_VENDOR").is_ok_and(|it| it == "apple") {
        "-Wl,-install_name,@rpath/libplimsoll.0.dylib"
    } else {
        // With `nodelete`, `dlclose` does not remove the code of threads that still run.
        "-Wl,-soname,libplimsoll.so.0,-z,nodelete"
    };
    println!("cargo::rustc-cdylib-link-arg={argument}");
}
