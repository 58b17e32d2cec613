//! Creates files that a test then executes.
//!
//! A child process writes each file. If this process opened the file, a child of another test could
//! inherit the descriptor, and executing the file would fail with `ETXTBSY`.
#![cfg(unix)]

use std::path::Path;
use std::process::Command;

/// Writes a script with mode 755.
pub fn write_executable(path: &Path, text: &str) {
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"printf %s "$1" >"$0" && chmod 755 "$0""#]).arg(path).arg(text);
    assert!(shell.status().unwrap().success(), "{}", path.display());
}

#[cfg(target_os = "linux")]
pub fn copy_executable(from: &str, to: &Path) {
    assert!(Command::new("cp").arg(from).arg(to).status().unwrap().success(), "{}", to.display());
}
