//! Rearranges the words of a command line into the order that clap expects.
//!
//! - Options may stand before the command: `plimsoll --json get app:cache k`. The command is moved to the
//!   front.
//! - All words after the script of `run` belong to the script, so `--` is inserted before them. An option of
//!   `run` among them is an error, because `run s.lua --sandbox` must not run the script without a sandbox.

use std::ffi::{OsStr, OsString};

use clap::error::ErrorKind;
use clap::{Arg, Command};

/// Reorders command-line arguments for clap: the subcommand first, and `--` before the arguments of
/// a script.
pub(super) fn in_clap_order(
    cli: &Command,
    words: Vec<OsString>,
) -> Result<Vec<OsString>, clap::Error> {
    let mut words = with_command_first(cli, words);
    let run = cli.find_subcommand("run").expect("the command exists");
    let Some(script) = script_position(run, &words) else { return Ok(words) };

    let arguments = words[script + 1..].iter().take_while(|word| *word != "--");
    if let Some(name) = arguments.filter_map(|word| option_of(run, word)).find_map(Arg::get_long) {
        let message = format!(
            "put --{name} before the script, or write -- directly after the script to pass it on\n"
        );
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
    }
    // After `--`, clap leaves the words unchanged.
    if words.get(script + 1).is_some_and(|word| word != "--") {
        words.insert(script + 1, "--".into());
    }
    Ok(words)
}

/// Turns `plimsoll --json get` into `plimsoll get --json`, because clap expects the command first.
fn with_command_first(cli: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    if let Some(command) = command_position(cli, &words) {
        words[1..=command].rotate_right(1);
    }
    words
}

/// Returns the index of the subcommand among the arguments. Returns None if the subcommand is
/// missing, or follows an unknown option.
fn command_position(cli: &Command, words: &[OsString]) -> Option<usize> {
    let mut position = 1;
    while long_option_name(words.get(position)?).is_some() {
        let word = &words[position];
        let option = cli.get_subcommands().find_map(|command| option_of(command, word))?;
        position += word_count(option, words, position)?;
    }
    cli.find_subcommand(words.get(position)?).map(|_| position)
}

/// Returns the index of the script of `run`. Returns None if there is none, or if `--` already stands before it.
fn script_position(run: &Command, words: &[OsString]) -> Option<usize> {
    if words.get(1)? != run.get_name() {
        return None;
    }
    // The script is the first word after `plimsoll run` that belongs to no option.
    let mut position = 2;
    while long_option_name(words.get(position)?).is_some() {
        position += word_count(option_of(run, &words[position])?, words, position)?;
    }
    (words[position] != "--").then_some(position)
}

/// Returns `name` for the argument `--name` or `--name=value`, and None for any other argument.
fn long_option_name(word: &OsStr) -> Option<String> {
    let word = word.to_string_lossy();
    let name = word.strip_prefix("--").filter(|name| !name.is_empty())?;
    Some(name.split('=').next().unwrap_or(name).to_owned())
}

fn option_of<'a>(command: &'a Command, word: &OsStr) -> Option<&'a Arg> {
    let name = long_option_name(word)?;
    command.get_arguments().find(|argument| argument.get_long() == Some(&name))
}

/// Returns the number of words that an option takes, or None if its value is missing.
fn word_count(option: &Arg, words: &[OsString], position: usize) -> Option<usize> {
    if !option.get_action().takes_values() || words[position].as_encoded_bytes().contains(&b'=') {
        return Some(1);
    }
    let value = words.get(position + 1)?;
    let is_value = option.is_allow_hyphen_values_set() || long_option_name(value).is_none();
    is_value.then_some(2)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::tools::cli::args::Cli;

    fn reorder(line: &str) -> String {
        let words = line.split(' ').map(OsString::from).collect();
        let words = in_clap_order(&Cli::command(), words).unwrap();
        words.join(OsStr::new(" ")).into_string().unwrap()
    }

    #[test]
    fn words_after_a_script_belong_to_it() {
        // Each line is the expected result. The input is the same line without the `--`.
        for expected in [
            "plimsoll run s.lua -- --help",
            "plimsoll run s.lua -- -h a",
            "plimsoll run --config c s.lua -- --unknown a",
        ] {
            assert_eq!(reorder(&expected.replace(" -- ", " ")), expected);
        }
        for line in [
            "plimsoll run",
            "plimsoll run --help",
            "plimsoll run --help s.lua",
            "plimsoll run s.lua",
            "plimsoll run s.lua -- --config c",
            "plimsoll run -- s.lua --config c",
            "plimsoll get s.lua --config c",
        ] {
            assert_eq!(reorder(line), line);
        }
    }

    #[test]
    fn options_may_stand_before_the_command() {
        for (line, reordered) in [
            ("plimsoll --json get s k", "plimsoll get --json s k"),
            ("plimsoll --config c --json get s k", "plimsoll get --config c --json s k"),
            ("plimsoll --config=c run s.lua --help", "plimsoll run --config=c s.lua -- --help"),
            ("plimsoll --cluster a member list", "plimsoll member --cluster a list"),
            // `--jsn` is unknown, so `get` could be its value.
            ("plimsoll --jsn get s k", "plimsoll --jsn get s k"),
            ("plimsoll --version", "plimsoll --version"),
            ("plimsoll --json", "plimsoll --json"),
        ] {
            assert_eq!(reorder(line), reordered);
        }
    }
}
