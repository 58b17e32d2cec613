//! The text of the demo, wrapped to the width of the terminal.

use super::super::output::{BOLD, CYAN, DIM, GREEN, RESET, say_styled};

/// Prints the title of a part or a step.
pub(super) fn title(text: &str) {
    say_styled!("{BOLD}{text}{RESET}");
}

pub(super) fn paragraph(text: &str) {
    wrap(text, width()).iter().for_each(|line| say_styled!("{line}"));
}

/// Prints an event, indented.
pub(super) fn event(text: &str) {
    let lines = wrap(text, width().saturating_sub(INDENT.len()));
    lines.iter().for_each(|line| say_styled!("{INDENT}{line}"));
}

/// Prints a line of code as it is.
pub(super) fn code(line: &str) {
    say_styled!("{INDENT}{DIM}{line}{RESET}");
}

/// Prints the output of a step, indented.
pub(super) fn result(text: &str) {
    say_styled!("{INDENT}{CYAN}-> {text}{RESET}");
}

/// Prints the message about the success of the demo.
pub(super) fn success(text: &str) {
    say_styled!("{GREEN}{text}{RESET}");
}

/// Prints an empty line.
pub(super) fn gap() {
    say_styled!();
}

fn width() -> usize {
    let columns = terminal_size::terminal_size().map(|(columns, _)| usize::from(columns.0));
    columns.unwrap_or(WIDTH_DEFAULT).min(WIDTH_MAX)
}

/// Breaks a text between words. A word that is longer than a line gets its own line.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is a first line");
        if line.is_empty() {
            line.push_str(word);
        } else if line.chars().count() + 1 + word.chars().count() <= width {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

const INDENT: &str = "    ";
/// Line width if the output is not a terminal.
const WIDTH_DEFAULT: usize = 80;
/// Maximum line width. Longer lines are hard to read.
const WIDTH_MAX: usize = 96;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_breaks_between_words() {
        assert_eq!(wrap("a bc  def\ngh", 6), ["a bc", "def gh"]);
        assert_eq!(wrap("a longword b", 4), ["a", "longword", "b"]);
    }
}
