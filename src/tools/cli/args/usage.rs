//! Error messages about wrong usage.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::core::types::quote::{shell_word, visible};

/// Returns true if clap may have mistaken a value with a leading dash for short options.
///
/// For example, clap rejects `-5` as unknown, and reads `-hello` as `-h`.
pub(super) fn may_be_caused_by_dashed_value(error: &clap::Error) -> bool {
    match error.kind() {
        ErrorKind::DisplayHelp => true,
        ErrorKind::UnknownArgument => {
            invalid_argument(error).is_some_and(|argument| !argument.starts_with("--"))
        }
        _ => false,
    }
}

/// Improves a usage error: suggests `--` before an unknown option, and escapes control characters.
pub(super) fn explain(mut error: clap::Error, cli: &Command, words: &[OsString]) -> clap::Error {
    let is_unknown = error.kind() == ErrorKind::UnknownArgument;
    if is_unknown && let Some(rejected) = invalid_argument(&error) {
        // For `-draft`, clap reports only `-d`. Find the whole word that the user typed.
        let mut typed_words = words.iter().skip(1).map(|word| word.as_encoded_bytes());
        let word = typed_words.find(|word| word.starts_with(rejected.as_bytes()));
        let word = word.unwrap_or(rejected.as_bytes());
        let command = words.get(1).and_then(|name| cli.find_subcommand(name));
        let takes_values =
            command.is_some_and(|command| command.get_positionals().next().is_some());
        if takes_values && word.starts_with(b"-") {
            let tip = match words[1] == "set" && word.starts_with(b"--if-") {
                true => "for a write under a condition, use plimsoll put".to_owned(),
                false => format!("to pass it as a value, write -- {}", shell_word(word)),
            };
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
            error.insert(ContextKind::InvalidArg, ContextValue::String(visible(word)));
        } else {
            // `--` would not help here, so drop clap's own tip about it.
            error.remove(ContextKind::Suggested);
        }
    }
    with_escaped_text(error)
}

/// Returns the argument that clap rejected.
fn invalid_argument(error: &clap::Error) -> Option<String> {
    match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(argument)) => Some(argument.clone()),
        _ => None,
    }
}

/// Escapes control characters in all text that comes from arguments or environment variables.
fn with_escaped_text(mut error: clap::Error) -> clap::Error {
    let escape = |text: &String| visible(text.as_bytes());
    let texts = error.context().filter_map(|(kind, value)| match value {
        ContextValue::String(text) => Some((kind, ContextValue::String(escape(text)))),
        ContextValue::Strings(texts) => {
            Some((kind, ContextValue::Strings(texts.iter().map(escape).collect())))
        }
        _ => None,
    });
    for (kind, value) in texts.collect::<Vec<_>>() {
        error.insert(kind, value);
    }
    error
}

#[cfg(test)]
mod tests {
    use crate::tools::cli::args::Cli;

    fn error_message(words: &[&str]) -> String {
        let words = ["plimsoll"].iter().chain(words).map(Into::into).collect();
        Cli::parse_words(words).unwrap_err().render().ansi().to_string()
    }

    #[test]
    fn unknown_option_names_the_nearest_one_and_how_to_pass_a_value() {
        for words in [
            ["set", "app:records", "k", "--jsn"],
            ["put", "app:records", "--jsn", "v"],
            ["get", "app:records", "k", "--jsn"],
        ] {
            let shown = error_message(&words);
            assert!(shown.contains("--json") && shown.contains("write -- '--jsn'"), "{shown}");
        }
        // The user can copy the key from the message into a shell.
        for (key, quoted) in [("-draft", "'-draft'"), ("--it's x", r"'--it'\''s x'")] {
            let shown = error_message(&["get", "app:records", key]);
            assert!(shown.contains(&format!("write -- {quoted}")), "{shown}");
        }
        // `status` takes no values.
        assert!(!error_message(&["status", "--jsn"]).contains("as a value"));
    }

    #[test]
    fn typed_text_does_not_control_the_terminal() {
        let hostile = "\x1b]0;title\x07\r\u{9b}1m\u{202e}";
        let dashed = format!("--{hostile}");
        for words in [
            &[hostile][..],
            &[&dashed],
            &["get", "s", "k", hostile],
            &["get", "s", "k", &dashed],
            &["get", "s", &dashed[1..]],
            &["status", &dashed],
            &["member", "list", &dashed],
            &["list", "s", "--limit", hostile],
            &["completions", hostile],
            &["member", hostile],
            &["run", "--sandbox", "--time", hostile, "s.lua"],
            &["run", "--sandbox", "--memory", hostile, "s.lua"],
            &["node", "--config", "c", "--log", hostile],
            &["get", "s", "k", "--actor=a", "--actor-meta", hostile],
        ] {
            let shown = error_message(words);
            for part in ["\x1b]", "\x07", "\r", "\u{9b}", "\u{202e}"] {
                assert!(!shown.contains(part), "{words:?}: {shown:?}");
            }
        }
    }
}
