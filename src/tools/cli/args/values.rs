//! Argument types that several commands use.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::builder::{OsStringValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Command};

use crate::core::types::quote::visible;
use crate::stores::config::{parse_duration, split_list, trim_quotes};

/// The data that a command works on: either a store, or a namespace of the Lua `KV` API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// Id of a store.
    Store(String),
    /// Name of a namespace, which may contain any bytes.
    KvNamespace(Vec<u8>),
}

impl Target {
    pub(super) fn parser() -> impl TypedValueParser<Value = Self> {
        OsStringValueParser::new().try_map(Self::parse)
    }

    fn parse(argument: OsString) -> Result<Self, &'static str> {
        match argument.as_encoded_bytes().strip_prefix(b"kv:") {
            Some(name) => Ok(Self::KvNamespace(name.to_vec())),
            None => argument.into_string().map(Self::Store).map_err(|_| "a store id must be UTF-8"),
        }
    }

    /// Returns the name of the `KV` namespace, or None if the target is a store.
    pub fn namespace(&self) -> Option<&[u8]> {
        match self {
            Self::Store(_) => None,
            Self::KvNamespace(name) => Some(name),
        }
    }
}

/// Formats the target as the user typed it, with escaped control characters.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(id) => f.write_str(id),
            Self::KvNamespace(name) => write!(f, "kv:{}", visible(name)),
        }
    }
}

/// Checks a list of addresses.
///
/// An empty list is an error, because the command would otherwise silently use local stores instead
/// of the cluster.
pub(super) fn parse_addresses(list: &str) -> Result<String, &'static str> {
    match split_list(list).next() {
        Some(_) => Ok(list.to_owned()),
        None => Err("the list is empty; is a variable unset?"),
    }
}

/// Returns a parser for paths, which may come from an environment variable.
///
/// If the path does not exist, the parser also tries it without quotes and blanks around it, and with the home
/// folder in place of a leading `~`.
pub(super) fn parse_path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(|argument| {
        if argument.is_empty() {
            return Err("the path is empty; is a variable unset?");
        }
        let path = PathBuf::from(argument);
        // Prefer the path as it was given, and fall back to the cleaned one.
        match unquote_and_expand_home(&path) {
            Some(cleaned) if !path.exists() && cleaned.exists() => Ok(cleaned),
            _ => Ok(path),
        }
    })
}

/// Removes quotes and expands a leading `~/`, which no shell does for a file of environment variables.
fn unquote_and_expand_home(path: &Path) -> Option<PathBuf> {
    let text = trim_quotes(path.to_str()?);
    match text.strip_prefix("~/") {
        Some(in_home) => Some(std::env::home_dir()?.join(in_home)),
        None => Some(PathBuf::from(text)),
    }
}

/// Wraps a value parser, and first trims spaces and quotes from the value.
#[derive(Clone)]
pub(super) struct Trimmed<P>(pub P);

impl<P: TypedValueParser> TypedValueParser for Trimmed<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        option: Option<&Arg>,
        value: &OsStr,
    ) -> Result<P::Value, clap::Error> {
        let trimmed = value.to_str().map_or(value, |text| trim_quotes(text).as_ref());
        self.0.parse_ref(command, option, trimmed)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

/// Parses a number. Ignores surrounding quotes and spaces, such as those that `wc` prints.
pub(super) fn parse_number<T: FromStr>(argument: &str) -> Result<T, T::Err> {
    trim_quotes(argument).parse()
}

/// Parses a number of seconds, or a duration such as `1h`.
pub(super) fn parse_seconds(argument: &str) -> Result<f64, &'static str> {
    let text = trim_quotes(argument);
    let duration = || parse_duration(text).map(|duration| duration.as_secs_f64());
    text.parse().or_else(|_| duration()).map_err(|_| "write seconds, or a duration such as 1h30m")
}
