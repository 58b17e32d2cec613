//! Arguments of `plimsoll run` and `plimsoll repl`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};

use super::ConfigArgs;
use crate::core::types::quote::visible;
use crate::stores::config::parse_duration;

/// Arguments of `plimsoll run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    #[command(flatten)]
    pub config: ConfigArgs,

    /// Run an untrusted script: it can use the stores, but not files, the system or KV, and its
    /// memory and time are limited
    #[arg(long)]
    pub sandbox: bool,

    /// Memory limit of the sandbox [default: 64MiB]
    #[arg(long, value_name = "BYTES", requires = "sandbox", value_parser = parse_bytes)]
    pub memory: Option<usize>,

    /// Time limit of the sandbox, including time that the script waits [default: 5s]
    #[arg(long, value_name = "DURATION", requires = "sandbox", value_parser = parse_time)]
    pub time: Option<Duration>,

    /// The script; - reads it from standard input
    #[arg(value_hint = ValueHint::FilePath)]
    pub script: PathBuf,

    /// Arguments of the script, which reads them from `arg` or `...`. To pass on a word that is also
    /// an option of run, such as --config, write -- directly after the script
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub arguments: Vec<OsString>,
}

/// Arguments of `plimsoll repl`.
#[derive(Debug, Args)]
pub struct ReplArgs {
    #[command(flatten)]
    pub config: ConfigArgs,
}

/// Parses a number of bytes, such as `65536`, `64KiB`, `64MiB` or `1GiB`.
fn parse_bytes(argument: &str) -> Result<usize, String> {
    let digits = argument.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = argument.split_at(digits);
    let shift = match unit {
        "" | "B" => 0,
        "KiB" => 10,
        "MiB" => 20,
        "GiB" => 30,
        _ => return Err("write a number of bytes, such as 64MiB".to_owned()),
    };
    let number: usize = number.parse().map_err(|_| "write a number of bytes, such as 64MiB")?;
    number.checked_mul(1 << shift).ok_or_else(|| "the number is too large".to_owned())
}

fn parse_time(argument: &str) -> Result<Duration, String> {
    parse_duration(argument).map_err(|error| visible(error.message().as_bytes()))
}

pub(super) const RUN_EXAMPLES: &str = "\
Examples:
  plimsoll run script.lua
  plimsoll run --config plimsoll.yaml script.lua --flag-of-the-script value
  generate | plimsoll run - argument
  plimsoll run --sandbox --memory 16MiB --time 500ms untrusted.lua

In the script:
  local store = require(\"store\")
  local cache = store.get(\"app:cache\")
  cache:set(\"user:123\", {name = \"Alice\"}, 3600)
  print(cache:get(\"user:123\").name)";

pub(super) const REPL_EXAMPLES: &str = "\
Examples:
  plimsoll repl
  plimsoll repl --config plimsoll.yaml --actor ann
  echo 'store.get(\"app:records\"):list()' | plimsoll repl

Globals: store, errors, json, time, KV; _ is the last value. Type help for examples.
Tab completes, Ctrl-C stops running code, exit or Ctrl-D ends the session.
Without a terminal, chunks are read from standard input, errors go to
standard error, and the exit code is 1 if a chunk failed.";

#[cfg(test)]
mod tests {
    #[test]
    fn byte_sizes_are_parsed_with_their_unit() {
        for (text, bytes) in [("0", 0), ("7B", 7), ("64KiB", 65_536), ("3MiB", 3 << 20)] {
            assert_eq!(super::parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in ["", "MiB", "64 MiB", "64MB", "-1", "1.5GiB", "99999999999GiB"] {
            assert!(super::parse_bytes(text).is_err(), "{text}");
        }
    }
}

/// Arguments of `plimsoll explore`.
#[derive(Debug, Args)]
pub struct ExploreArgs {
    /// Lua files that call require("explore").test. Their stores are simulated, and start empty
    #[arg(required = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub files: Vec<PathBuf>,
    /// Run only the test with this name
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    pub test: Option<String>,
    /// Make only the run with this schedule, which a failure has printed
    #[arg(long, value_name = "SCHEDULE")]
    pub replay: Option<String>,
    /// Also write each failure to this file, as an HTML page that draws its calls
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub page: Option<PathBuf>,
    #[command(flatten)]
    pub config: ConfigArgs,
}

pub(super) const EXPLORE_EXAMPLES: &str = r#"Example of a file:
  local db = require("store").get("app:deployments")
  local function visit() db:set("n", (db:get("n") or 0) + 1) end
  require("explore").test("each visit counts", {faults = 0}, function(t)
    t:actor("a", visit)
    t:actor("b", visit)
    t:run()
    assert(db:get("n") == 2)
  end)

Exit codes: 0 all tests hold, 1 a test fails, 2 otherwise"#;
