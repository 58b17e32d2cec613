//! Commands that move entries: `copy`, `export` and `import`.
//!
//! All three read and write through an `endpoint`. `lines` is the format of an export, and `tokens`
//! keeps the fencing tokens of the target growing.

mod copy;
mod endpoint;
mod export;
mod import;
mod lines;
mod old_entries;
mod tokens;

use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

pub use copy::copy;
pub use export::export;
pub use import::{import, import_fuzzer_input};

const METER_PERIOD: Duration = Duration::from_millis(200);

/// Line on a terminal's standard error that counts entries. Dropping it clears the line.
#[derive(Default)]
struct Meter {
    /// Time and width of the last update.
    shown: Option<(Instant, usize)>,
}

impl Meter {
    fn show(&mut self, verb: &str, count: usize) {
        let is_due = self.shown.is_none_or(|(at, _)| at.elapsed() >= METER_PERIOD);
        if is_due && io::stderr().is_terminal() {
            let text = format!("{verb} {count} so far");
            _ = write!(io::stderr(), "\r{text}");
            self.shown = Some((Instant::now(), text.len()));
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if let Some((_, width)) = self.shown {
            _ = write!(io::stderr(), "\r{:width$}\r", "");
        }
    }
}

fn entries(count: usize) -> String {
    format!("{count} {}", if count == 1 { "entry" } else { "entries" })
}
