//! Arguments of the commands on one store or one namespace of `KV`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, Args, Command, ValueHint};

use super::values::{parse_number, parse_seconds};
use super::{FormatArgs, LocationArgs, Target};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::LOCK_TTL_MS_DEFAULT;

/// Arguments of a command on one key.
#[derive(Debug, Args)]
pub struct KeyArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    #[command(flatten)]
    pub format: FormatArgs,
    /// The store's id, such as app:deployments, or kv:NAMESPACE for a namespace of KV
    #[arg(value_parser = Target::parser())]
    pub store: Target,
    /// The key; write -- before one that starts with a dash
    key: OsString,
    #[command(flatten)]
    hex: HexArgs,
}

impl KeyArgs {
    /// Returns the bytes of the key.
    ///
    /// # Errors
    /// `INVALID` if `--key-hex` is set and the key is not hexadecimal.
    pub fn key(&self) -> Result<Vec<u8>> {
        self.hex.decode(&self.key)
    }
}

/// The `--key-hex` flag, for keys with bytes that a shell cannot pass.
#[derive(Debug, Args)]
pub struct HexArgs {
    /// The key, or the prefix, is given in hexadecimal digits: 6100 for an a and a NUL
    #[arg(long)]
    key_hex: bool,
}

impl HexArgs {
    fn decode(&self, argument: &OsString) -> Result<Vec<u8>> {
        let bytes = argument.as_encoded_bytes();
        if !self.key_hex {
            return Ok(bytes.to_vec());
        }
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        let pairs = bytes.chunks(2).map(|pair| match pair {
            [high, low] => u8::try_from(digit(high)? << 4 | digit(low)?).ok(),
            _ => None,
        });
        pairs.collect::<Option<_>>().ok_or_else(|| {
            Error::invalid("--key-hex takes pairs of hexadecimal digits, such as 6100")
        })
    }
}

/// The `--position` flag of the commands that read.
#[derive(Debug, Args)]
pub struct PositionArgs {
    /// First print a line with the position of the read, also for an absent key. `watch --after` continues there
    #[arg(long = "position")]
    pub is_wanted: bool,
}

/// Arguments of `plimsoll entry`.
#[derive(Debug, Args)]
pub struct EntryArgs {
    #[command(flatten)]
    pub common: KeyArgs,
    #[command(flatten)]
    pub position: PositionArgs,
}

/// Arguments of `plimsoll get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    pub common: KeyArgs,
    /// Print exactly the bytes of the value: no newline after it, nothing escaped on a terminal
    #[arg(long, conflicts_with = "json")]
    pub raw: bool,
    #[command(flatten)]
    pub position: PositionArgs,
}

/// Value to write, with its expiry and metadata.
#[derive(Debug, Args)]
pub struct ValueArgs {
    /// The value, a string (JSON with --json); `-` reads it from standard input. Write -- before one that
    /// starts with two dashes
    #[arg(id = VALUE, value_name = "VALUE")]
    pub value: OsString,
    /// Seconds until the entry expires, or a duration such as 1h; fractions are allowed. 0 means never, but in a
    /// namespace of KV at once
    #[arg(long, value_name = "SECONDS", allow_hyphen_values = true, value_parser = parse_seconds)]
    pub ttl: Option<f64>,
    /// In a namespace of KV: the Unix time at which the entry expires, in seconds
    #[arg(long, value_name = "SECONDS", allow_hyphen_values = true, value_parser = parse_number::<f64>)]
    pub expiration: Option<f64>,
    /// In a namespace of KV: a JSON object or array to keep with the value
    #[arg(long, value_name = "JSON", allow_hyphen_values = true)]
    pub metadata: Option<String>,
}

/// Allows values that start with a dash, such as negative numbers.
pub(super) fn with_dashes_in_values(cli: Command) -> Command {
    let with_dashes = |argument: Arg| match argument.get_id() == VALUE {
        true => argument.allow_hyphen_values(true),
        false => argument,
    };
    cli.mut_subcommands(|command| command.mut_args(with_dashes))
}

/// Id of the argument that contains the value for `set` and `put`.
const VALUE: &str = "value";

/// Arguments of `plimsoll set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    #[command(flatten)]
    pub common: KeyArgs,
    #[command(flatten)]
    pub value: ValueArgs,
}

/// Arguments of `plimsoll put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    #[command(flatten)]
    pub common: KeyArgs,
    #[command(flatten)]
    pub value: ValueArgs,
    /// Write only if the key does not exist
    #[arg(long)]
    pub if_absent: bool,
    /// Write only if the key has this version
    #[arg(long, value_name = "VERSION")]
    pub if_version: Option<String>,
}

/// Arguments of `plimsoll delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    #[command(flatten)]
    pub format: FormatArgs,
    /// The store's id, such as app:deployments, or kv:NAMESPACE for a namespace of KV
    #[arg(value_parser = Target::parser())]
    pub store: Target,
    /// The key; write -- before one that starts with a dash
    #[arg(required_unless_present = "prefix")]
    key: Option<OsString>,
    /// Delete every key that starts with this, taken literally
    #[arg(long, conflicts_with_all = ["key", "if_version"], allow_hyphen_values = true)]
    prefix: Option<OsString>,
    /// Do not ask for confirmation. Without a terminal, only an empty prefix (all keys) needs this
    #[arg(long, short, requires = "prefix")]
    pub yes: bool,
    #[command(flatten)]
    hex: HexArgs,
    /// Delete only if the key has this version
    #[arg(long, value_name = "VERSION")]
    pub if_version: Option<String>,
}

impl DeleteArgs {
    /// Returns the prefix of the keys to delete, or None if the command deletes one key.
    ///
    /// # Errors
    /// `INVALID` if `--key-hex` is set and the prefix is not hexadecimal.
    pub fn prefix(&self) -> Result<Option<Vec<u8>>> {
        self.prefix.as_ref().map(|prefix| self.hex.decode(prefix)).transpose()
    }

    /// Returns the key to delete. Call this only if there is no prefix.
    ///
    /// # Errors
    /// `INVALID` if `--key-hex` is set and the key is not hexadecimal.
    pub fn key(&self) -> Result<Vec<u8>> {
        self.hex.decode(self.key.as_ref().expect("the parser requires a key or a prefix"))
    }
}

/// Arguments of `plimsoll list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    #[command(flatten)]
    pub format: FormatArgs,
    /// The store's id, such as app:deployments, or kv:NAMESPACE for a namespace of KV
    #[arg(value_parser = Target::parser())]
    pub store: Target,
    /// Only keys that start with this, taken literally
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    prefix: OsString,
    /// Only keys after this one. For a namespace of KV, the cursor that the previous page printed
    #[arg(long, default_value = "", value_name = "KEY", allow_hyphen_values = true)]
    pub after: OsString,
    /// Maximum number of entries; 0 means 100, or 1000 in a namespace of KV
    #[arg(long, default_value_t = 0, value_name = "N", allow_hyphen_values = true, value_parser = parse_number::<usize>)]
    pub limit: usize,
    /// List all entries
    #[arg(long, conflicts_with = "limit")]
    pub all: bool,
    #[command(flatten)]
    pub position: PositionArgs,
    #[command(flatten)]
    hex: HexArgs,
}

impl ListArgs {
    /// Returns the prefix of the keys to list.
    ///
    /// # Errors
    /// `INVALID` if `--key-hex` is set and the prefix is not hexadecimal.
    pub fn prefix(&self) -> Result<Vec<u8>> {
        self.hex.decode(&self.prefix)
    }

    /// Returns the maximum number of entries to list.
    pub const fn entries_max(&self, default: usize) -> usize {
        match (self.all, self.limit) {
            (true, _) => usize::MAX,
            (false, 0) => default,
            (false, limit) => limit,
        }
    }
}

/// Arguments of `plimsoll watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    #[command(flatten)]
    pub format: FormatArgs,
    /// The store's id, such as app:deployments
    #[arg(value_parser = Target::parser())]
    pub store: Target,
    /// Only keys that start with this, taken literally
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    pub prefix: OsString,
    /// Only changes after this position of a read, or this revision of a change. Without it, only new changes
    #[arg(long, value_name = "VERSION")]
    pub after: Option<String>,
    /// End after this number of revisions
    #[arg(long, value_name = "N", value_parser = parse_number::<u64>)]
    pub count: Option<u64>,
}

/// Arguments of `plimsoll lock`.
#[derive(Debug, Args)]
pub struct LockArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    /// The id of a Raft store, such as app:deployments, or of an SQL store with versions
    #[arg(value_parser = Target::parser())]
    pub store: Target,
    /// The key of the lock; write one that starts with a dash with --key-hex
    key: OsString,
    #[command(flatten)]
    hex: HexArgs,
    /// Seconds for which the lock counts as held without a renewal, or a duration such as 1m
    #[arg(long, value_name = "SECONDS", allow_hyphen_values = true, value_parser = parse_length, default_value = (LOCK_TTL_MS_DEFAULT / 1_000).to_string())]
    pub ttl: Duration,
    /// Seconds to wait for the lock; 0 means one attempt. Without it, there is no limit
    #[arg(long, value_name = "SECONDS", allow_hyphen_values = true, value_parser = parse_length)]
    pub wait: Option<Duration>,
    /// The exit code if someone else holds the lock at the end of --wait
    #[arg(long, value_name = "CODE", default_value_t = 1, value_parser = parse_number::<u8>)]
    pub conflict_exit_code: u8,
    /// The raft.clock_bound to assume. Without it, that of the cluster
    #[arg(long, value_name = "SECONDS", allow_hyphen_values = true, value_parser = parse_length)]
    pub clock_bound: Option<Duration>,
    /// Keep the lock taken until it expires if this command is killed, for a job that works elsewhere, as in Docker
    #[arg(long)]
    pub keep_after_crash: bool,
    /// The program and its arguments. It gets the fencing token in PLIMSOLL_FENCING_TOKEN
    #[arg(last = true, required = true, value_hint = ValueHint::CommandName)]
    pub command: Vec<OsString>,
}

impl LockArgs {
    /// Returns the bytes of the key.
    ///
    /// # Errors
    /// `INVALID` if `--key-hex` is set and the key is not hexadecimal.
    pub fn key(&self) -> Result<Vec<u8>> {
        self.hex.decode(&self.key)
    }
}

fn parse_length(argument: &str) -> Result<Duration, &'static str> {
    Duration::try_from_secs_f64(parse_seconds(argument)?)
        .map_err(|_| "write 0 or a positive number of seconds")
}

/// Arguments of `plimsoll copy`.
#[derive(Debug, Args)]
pub struct CopyArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    /// Source: a store's id, or kv:NAMESPACE
    #[arg(value_parser = Target::parser())]
    pub from: Target,
    /// Target: a store's id, or kv:NAMESPACE
    #[arg(value_parser = Target::parser())]
    pub to: Target,
    /// Only keys that start with this, taken literally
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    pub prefix: OsString,
    /// Continue an earlier copy from the cursor that it printed
    #[arg(long, default_value = "", value_name = "CURSOR", allow_hyphen_values = true)]
    pub after: OsString,
    /// Read everything, print what would be copied, and write nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// Arguments of `plimsoll export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    /// Source: a store's id, or kv:NAMESPACE
    #[arg(value_parser = Target::parser())]
    pub store: Target,
    /// Only keys that start with this, taken literally
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    pub prefix: OsString,
}

/// Arguments of `plimsoll import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    /// Target: a store's id, or kv:NAMESPACE
    #[arg(value_parser = Target::parser())]
    pub store: Target,
    /// The export; `-` reads it from standard input
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
}

/// Arguments of `plimsoll info`.
#[derive(Debug, Args)]
pub struct InfoArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    #[command(flatten)]
    pub format: FormatArgs,
    /// The store's id, such as app:deployments
    #[arg(value_parser = Target::parser())]
    pub store: Target,
}

/// Arguments of `plimsoll stores`.
#[derive(Debug, Args)]
pub struct StoresArgs {
    #[command(flatten)]
    pub location: LocationArgs,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

pub(super) const DELETE_USAGE: &str = "\
plimsoll delete [OPTIONS] <STORE> <KEY>
       plimsoll delete [OPTIONS] <STORE> --prefix <PREFIX>";

pub(super) const DELETE_EXAMPLES: &str = "\
Examples:
  plimsoll delete app:records user:123
  plimsoll delete app:records --prefix user:
  plimsoll delete kv:sessions --prefix '' --yes

On a terminal --prefix asks first. It deletes without a transaction: keys that
others write in the meantime may stay.";

pub(super) const LIST_EXAMPLES: &str = "\
Examples:
  plimsoll list app:records --prefix user:
  plimsoll list app:records --all | wc -l
  plimsoll list kv:sessions --all | cut -f 1";

pub(super) const LOCK_EXAMPLES: &str = "\
Examples:
  plimsoll lock app:deployments nightly-job -- ./job.sh
  plimsoll lock app:deployments backup --wait 0 -- sh -c 'echo $PLIMSOLL_FENCING_TOKEN'

Exit codes: that of the command, or 128 plus the signal that ended it; 1 someone else holds the
lock, 2 wrong usage, 3 store unavailable, 75 the lock was lost and the command stopped,
126 the program can't be started, 127 it was not found";

/// Appends what holds for moments and fencing tokens to the help of a command that moves entries.
macro_rules! with_fencing_tokens {
    ($help:literal) => {
        concat!(
            $help,
            "

A Raft or SQL store is read at one moment, while others go on writing.

The fencing tokens of an SQL store or a new folder continue at the clock, above
those of the source. A Raft store in an existing folder or cluster keeps its own
counter: if locks move there, back it up and restore it before they are taken."
        )
    };
}

pub(super) const COPY_EXAMPLES: &str = with_fencing_tokens!(
    "\
Examples:
  plimsoll copy kv:sessions app:records --dry-run
  plimsoll copy kv:blog kv:blog-backup
  plimsoll copy app:records kv:records --prefix user: --after user:4711
  plimsoll copy --cluster localhost:7947 --secret-file secret crdt:carts crdt-durable:carts

Each copy is read back and compared. It keeps the deadline, but gets a new version."
);

pub(super) const EXPORT_EXAMPLES: &str = with_fencing_tokens!(
    r#"Examples:
  plimsoll export app:deployments >saved.jsonl
  plimsoll import app:records saved.jsonl
  plimsoll import deployments - --cluster localhost:7947 --secret-file secret <saved.jsonl

Each line is an entry, such as {"key":"k","value":[1,2],"expires_at":4102444800}.
Values and deadlines stay exact; versions are new. An import replaces the keys
in its file, leaves all others, and can be repeated."#
);
