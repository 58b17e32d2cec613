//! Environment variables `PLIMSOLL_*`, which provide values for options.

use std::ffi::OsStr;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use crate::stores::config::trim_quotes;

/// Makes each option ignore its environment variable if this variable is empty.
pub(super) fn without_empty_variables(command: Command) -> Command {
    command.mut_args(without_empty_variable).mut_subcommands(without_empty_variables)
}

fn without_empty_variable(option: Arg) -> Arg {
    match option.get_env().is_some_and(is_set) {
        true => option,
        false => option.env(None),
    }
}

/// Returns true if an environment variable is set and not empty. Spaces and quotes around its value do not
/// count.
pub fn is_set(variable: impl AsRef<OsStr>) -> bool {
    let value = std::env::var_os(variable).unwrap_or_default();
    !trim_quotes(&value.to_string_lossy()).is_empty()
}

/// Returns the ids of the options whose environment variables the command line overrides, or None.
///
/// `--config` and `--cluster` exclude each other, so each overrides the other's variable. `--folder` overrides both.
pub(super) fn overridden_options(matches: &ArgMatches) -> Option<&'static [&'static str]> {
    let (_, options) = matches.subcommand()?;
    if source_of(options, "data_folder").is_some() {
        return Some(&[CONFIG, CLUSTER]);
    }
    let config_source = source_of(options, CONFIG)?;
    let cluster_source = source_of(options, CLUSTER)?;
    match (config_source, cluster_source) {
        // An explicit `--config` overrides PLIMSOLL_CLUSTER, and `--cluster` overrides PLIMSOLL_CONFIG.
        (ValueSource::CommandLine, ValueSource::EnvVariable) => Some(&[CLUSTER]),
        (ValueSource::EnvVariable, ValueSource::CommandLine) => Some(&[CONFIG]),
        _ => None,
    }
}

/// Returns the source of an option's value, or None if the option has no value or belongs to other commands.
fn source_of(options: &ArgMatches, option: &str) -> Option<ValueSource> {
    // In debug builds, `value_source` panics if the command does not know the option.
    let id = options.ids().find(|id| *id == option)?;
    options.value_source(id.as_str())
}

/// Makes options ignore their environment variables.
pub(super) fn without_variables(cli: Command, options: &[&str]) -> Command {
    let without = |argument: Arg| match options.contains(&argument.get_id().as_str()) {
        true => argument.env(None),
        false => argument,
    };
    cli.mut_subcommands(|command| command.mut_args(without))
}

/// clap's id of `--config`, which is the name of the field in `ConfigArgs`.
const CONFIG: &str = "config";
/// clap's id of `--cluster`, which is the name of the field in `ClusterArgs`.
const CLUSTER: &str = "address_lists";
