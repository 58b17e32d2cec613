//! Runs the program at a date after all sets were written, whatever the date of this computer is.
//!
//! If its clock is behind its log, a Raft node moves the deadlines, and a restore fails. So the
//! program's clock is set forward where `clocks.c` can do that. Other systems need a correct clock.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::program;

/// Earliest date that the program sees, in Unix time: the start of 2030.
const EARLIEST: Duration = Duration::from_secs(1_893_456_000);

/// Seconds by which the program's clock is ahead. All processes share them, so no clock goes back.
static STEP_SECONDS: LazyLock<u64> = LazyLock::new(|| {
    let can_step = cfg!(all(target_os = "linux", target_env = "gnu"));
    if can_step { EARLIEST.saturating_sub(UNIX_EPOCH.elapsed().unwrap()).as_secs() } else { 0 }
});

/// Returns the program's time in Unix seconds.
pub fn now() -> f64 {
    let now = SystemTime::now() + Duration::from_secs(*STEP_SECONDS);
    now.duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

/// Returns a command for `plimsoll` with that time.
pub fn plimsoll(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = program::plimsoll(folder, arguments);
    if *STEP_SECONDS == 0 {
        return command;
    }
    if !folder.join("clocks.so").exists() {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/surfaces/clocks.c");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", "clocks.so", source]).current_dir(folder);
        assert!(compiler.status().unwrap().success());
        fs::write(folder.join("stepped"), STEP_SECONDS.to_string()).unwrap();
    }
    command.env("LD_PRELOAD", "./clocks.so");
    command
}
