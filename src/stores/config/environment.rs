//! Environment variables in a configuration: `${env:NAME}` and `${env:NAME:-default}` inside any string.
//!
//! A variable that is not set is an error, unless it has a default. The default also replaces an empty variable, as in
//! a shell. `$${` stands for the characters `${`. The value of a variable or default is not searched for further
//! variables.

use std::collections::BTreeMap;
use std::env::VarError;

/// Source of the environment variables in a configuration.
#[derive(Clone, Debug, Default)]
pub enum Environment {
    /// Environment of the process, read while the configuration is loaded.
    #[default]
    Process,
    /// A fixed set of variables that replaces the process's environment, for example in tests.
    Fixed(BTreeMap<String, String>),
}

/// Trims white space and one pair of surrounding quotes from the value of an environment variable.
///
/// `.env` files leave both behind: Windows adds carriage returns, and Docker keeps quotes.
pub(crate) fn trim_quotes(text: &str) -> &str {
    let text = text.trim();
    let unquoted = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    unquoted('"').or_else(|| unquoted('\'')).map_or(text, str::trim)
}

/// Returns the items of a list that is separated by commas or blanks. Empty items are left out.
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only clients read such lists"))]
pub(crate) fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let items = trim_quotes(list).split(|c: char| c == ',' || c.is_whitespace());
    items.map(trim_quotes).filter(|item| !item.is_empty())
}

impl Environment {
    /// Returns the value of an environment variable, or None if it is not set or not UTF-8.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        self.value(name).ok().flatten()
    }

    /// Returns the value of an environment variable, without the line ending that a `.env` file may leave.
    fn value(&self, name: &str) -> Result<Option<String>, String> {
        let trim_line_ending = |value: &str| value.trim_end_matches(['\r', '\n']).to_owned();
        match self {
            Self::Fixed(variables) => Ok(variables.get(name).map(|value| trim_line_ending(value))),
            Self::Process => match std::env::var(name) {
                Ok(value) => Ok(Some(trim_line_ending(&value))),
                Err(VarError::NotPresent) => Ok(None),
                Err(VarError::NotUnicode(_)) => Err(format!(
                    "the environment variable {name} is not UTF-8; set it to text in UTF-8"
                )),
            },
        }
    }

    /// Replaces the variables in a text. Returns None if the text has none.
    ///
    /// # Errors
    /// An error message if a `${…}` is malformed, or its variable is not set or not UTF-8.
    pub(super) fn substitute(&self, text: &str) -> Result<Option<String>, String> {
        let Some(first) = text.find("${") else {
            return Ok(None);
        };
        let mut result = text[..first].to_owned();
        let mut rest = &text[first..];
        while let Some(start) = rest.find("${") {
            result.push_str(&rest[..start]);
            rest = &rest[start + "${".len()..];
            // `$${` is the escape for a literal `${`. Its `$` was already copied, so add only the brace.
            let is_escaped = result.ends_with('$');
            if is_escaped {
                result.push('{');
                continue;
            }
            let end = rest.find('}').ok_or("${ has no closing brace; write ${env:NAME}")?;
            result.push_str(&self.value_or_default(&rest[..end])?);
            rest = &rest[end + 1..];
        }
        result.push_str(rest);
        Ok(Some(result))
    }

    /// Returns the value for the text between the braces of `${…}`.
    fn value_or_default(&self, reference: &str) -> Result<String, String> {
        let Some(variable) = reference.strip_prefix("env:") else {
            return Err(format!(
                "${{{reference}}} is unknown: write ${{env:NAME}} for an environment variable, or \
                 $${{ for a literal ${{"
            ));
        };
        let (name, default) = match variable.split_once(":-") {
            Some((name, default)) => (name, Some(default)),
            None => (variable, None),
        };
        let is_inner = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
        if name.is_empty() || name.as_bytes()[0].is_ascii_digit() || !name.bytes().all(is_inner) {
            return Err(format!(
                "{name:?} is not a name of an environment variable: it must consist of letters, \
                 digits and '_', and not start with a digit"
            ));
        }
        match (self.value(name)?, default) {
            (Some(value), None) => Ok(value),
            (Some(value), Some(_)) if !value.is_empty() => Ok(value),
            // As in a shell, the default also replaces an empty value.
            (_, Some(default)) => Ok(default.to_owned()),
            (None, None) => Err(format!(
                "the environment variable {name} is not set; set it, or give a default with \
                 ${{env:{name}:-default}}"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment() -> Environment {
        let pairs = [
            ("NAME", "value"),
            ("EMPTY", ""),
            ("CONTAINS_REFERENCE", "${env:NAME}"),
            ("_a1", "x"),
            ("WITH_LINE_END", "value\r"),
        ];
        Environment::Fixed(pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).into())
    }

    #[test]
    fn environment_variables_are_expanded() {
        let table = [
            // None means that the text has nothing to replace.
            ("plain", None),
            ("a $ b {c} $x", None),
            ("${env:NAME}", Some("value")),
            ("a/${env:NAME}/${env:_a1}.db", Some("a/value/x.db")),
            ("${env:EMPTY}", Some("")),
            ("${env:WITH_LINE_END}", Some("value")),
            ("${env:EMPTY:-full}", Some("full")),
            ("${env:NAME:-full}", Some("value")),
            ("${env:MISSING:-}", Some("")),
            ("${env:MISSING:-a:-b c}", Some("a:-b c")),
            // Values and defaults are not expanded again.
            ("${env:CONTAINS_REFERENCE}", Some("${env:NAME}")),
            ("${env:MISSING:-${env:NAME}", Some("${env:NAME")),
            ("$${env:NAME}", Some("${env:NAME}")),
            ("$${a} ${env:NAME} $${", Some("${a} value ${")),
        ];
        for (text, expected) in table {
            assert_eq!(environment().substitute(text), Ok(expected.map(str::to_owned)), "{text}");
        }
    }

    #[test]
    fn invalid_variable_reference_is_rejected_with_the_reason() {
        let table = [
            ("${env:MISSING}", "MISSING is not set; set it, or give a default"),
            ("${env:NAME", "no closing brace"),
            ("${HOME}", "${HOME} is unknown: write ${env:NAME}"),
            ("${}", "${} is unknown"),
            ("${env:}", "\"\" is not a name"),
            ("${env:1A}", "\"1A\" is not a name"),
            ("${env:A B:-x}", "\"A B\" is not a name"),
        ];
        for (text, expected) in table {
            let message = environment().substitute(text).expect_err(text);
            assert!(message.contains(expected), "{text}: {message}");
        }
    }

    #[test]
    fn process_environment_is_the_default() {
        let path = std::env::var("PATH").expect("tests have a PATH");
        assert_eq!(Environment::default().substitute("${env:PATH}"), Ok(Some(path)));
    }
}
