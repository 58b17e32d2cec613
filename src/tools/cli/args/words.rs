//! Rearranges the words of a command line into the order that clap expects.
//!
//! - Options may stand before the command: `plimsoll --json get app:cache k`. The command is moved to the
//!   front.
//! - All words after the script of `run` belong to the script, so `--` is inserted before them. There is one
//!   exception, which keeps old command lines working: options that directly follow the script belong to
//!   `run`, if `run` can use them. `--folder` does not, because older scripts may have an option of that name.

use std::ffi::{OsStr, OsString};

use clap::{Arg, ArgAction, Command};

/// Reorders command-line arguments for clap: the subcommand first, and `--` before the arguments of
/// a script.
pub(super) fn in_clap_order(cli: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let mut words = with_command_first(cli, words);
    // The words after the script of `run` belong to the script. After `--`, clap leaves them unchanged.
    if let Some(ScriptPosition { arguments_start, .. }) = ScriptPosition::find(cli, &words)
        && words.get(arguments_start).is_some_and(|word| word != "--")
    {
        words.insert(arguments_start, "--".into());
    }
    words
}

/// Turns `plimsoll --json get` into `plimsoll get --json`, because clap expects the command first.
fn with_command_first(cli: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    if let Some(command) = command_position(cli, &words) {
        words[1..=command].rotate_right(1);
    }
    words
}

/// Returns true if the script gets a `--folder` that stands where `run` reads its other options.
///
/// It takes the words as the user has typed them, because an inserted `--` would look like the user's own.
pub(super) fn passes_folder_to_script(cli: &Command, typed: &[OsString]) -> bool {
    let words = with_command_first(cli, typed.to_vec());
    ScriptPosition::find(cli, &words).is_some_and(|script| script.gets_folder)
}

/// Returns true if `--config` follows the script, as in `plimsoll run s.lua --config c`.
pub(super) fn has_config_after_script(cli: &Command, words: &[OsString]) -> bool {
    ScriptPosition::find(cli, words).is_some_and(|script| {
        let mut options = words[script.position + 1..script.arguments_start].iter();
        options.any(|word| long_option_name(word).is_some_and(|name| name == "config"))
    })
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

/// Indexes of the script and of its arguments in the command line of `plimsoll run`.
struct ScriptPosition {
    position: usize,
    /// Index at which the script's own arguments start.
    arguments_start: usize,
    /// True if the options of `run` after the script end at `--folder`.
    gets_folder: bool,
}

impl ScriptPosition {
    /// Finds the script. Returns None if the words contain no script, or if `--` already stands before it.
    fn find(cli: &Command, words: &[OsString]) -> Option<Self> {
        let run = cli.find_subcommand(words.get(1)?).filter(|command| command.get_name() == RUN)?;
        // The script is the first word after `plimsoll run` that belongs to no option.
        let mut position = 2;
        let mut options = Vec::new();
        while long_option_name(words.get(position)?).is_some() {
            let option = option_of(run, &words[position])?;
            options.push(option);
            position += word_count(option, words, position)?;
        }
        if words[position] == "--" {
            return None;
        }
        let mut script = Self { position, arguments_start: position + 1, gets_folder: false };
        script.skip_run_options(run, words, &options);
        Some(script)
    }

    /// Skips the options directly after the script that `run` can use itself.
    fn skip_run_options(&mut self, run: &Command, words: &[OsString], before_script: &[&Arg]) {
        let mut options = before_script.to_vec();
        let mut next = self.arguments_start;
        while let Some(option) = words.get(next).and_then(|word| option_of(run, word)) {
            let Some(count) = word_count(option, words, next) else { break };
            let is_value_an_option = count > 1 && long_option_name(&words[next + 1]).is_some();
            let is_duplicate = !is_repeatable(option) && before_script.contains(&option);
            if is_value_an_option || is_duplicate {
                break;
            }
            // Scripts of 0.1.1, which had no such option, may rely on getting this word.
            if option.get_long() == Some("folder") {
                self.gets_folder = true;
                break;
            }
            options.push(option);
            next += count;
            // An option such as `--time` counts only once the required `--sandbox` has appeared.
            let after_script = &options[before_script.len()..];
            if after_script.iter().all(|option| is_requirement_met(option, &options)) {
                self.arguments_start = next;
            }
        }
    }
}

/// Returns true if `options` contains the option that `option` requires, or if it requires none.
fn is_requirement_met(option: &Arg, options: &[&Arg]) -> bool {
    let rule = REQUIRED_OPTIONS.iter().find(|(name, _)| option.get_long() == Some(name));
    rule.is_none_or(|(_, required)| options.iter().any(|given| given.get_long() == Some(required)))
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

fn is_repeatable(option: &Arg) -> bool {
    matches!(option.get_action(), ArgAction::Append)
}

const RUN: &str = "run";

/// Options of `run` that mean nothing without another option, each with that one.
const REQUIRED_OPTIONS: [(&str, &str); 5] = [
    ("memory", "sandbox"),
    ("time", "sandbox"),
    ("actor-group", "actor"),
    ("actor-meta", "actor"),
    ("skip-foreign-kinds", "config"),
];

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::tools::cli::args::Cli;

    fn reorder(line: &str) -> String {
        let words = line.split(' ').map(OsString::from).collect();
        let words = in_clap_order(&Cli::command(), words);
        words.join(OsStr::new(" ")).into_string().unwrap()
    }

    #[test]
    fn words_after_a_script_belong_to_it() {
        // Each line is the expected result. The input is the same line without the `--`.
        for expected in [
            "plimsoll run s.lua -- --help",
            "plimsoll run s.lua -- -h --config c",
            "plimsoll run s.lua -- a --config c",
            "plimsoll run s.lua -- --unknown --config c",
            // `run` can't use these options: no value, no `--sandbox`, or given twice.
            "plimsoll run s.lua -- --config",
            "plimsoll run s.lua -- --folder f",
            "plimsoll run s.lua -- --time 5",
            "plimsoll run --config c s.lua -- --config d",
            // `run` keeps its own options if they directly follow the script.
            "plimsoll run s.lua --config c -- a --actor b",
            "plimsoll run s.lua --config=c -- --help",
            "plimsoll run s.lua --time 5s --sandbox -- --version",
            "plimsoll run --actor ann s.lua --actor-group a --actor-group b -- c",
        ] {
            assert_eq!(reorder(&expected.replace(" -- ", " ")), expected);
        }
        for line in [
            "plimsoll run",
            "plimsoll run --help",
            "plimsoll run --help s.lua",
            "plimsoll run s.lua",
            "plimsoll run s.lua --config c",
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
