//! Typed access to the fields of a mapping. Each problem is reported with its position.
//!
//! A reader reads the fields that it knows from [`Fields`], and then calls [`Fields::report_unknown_fields`]. A field
//! with a problem is reported and then treated as absent, so that reading continues and finds further problems. A
//! configuration with a problem is rejected as a whole.
//!
//! A field whose whole value is an empty environment variable counts as absent.

use std::borrow::Cow;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::duration::parse_duration;
use super::environment::{Environment, trim_quotes};
use super::problem::{FieldPath, Origin, Position, Problem};
use super::suggest::did_you_mean;
use super::yaml::{Content, Member, Node, ScalarType};
use crate::core::types::error::{Error, Result};
use crate::core::types::value::Value;

/// The configuration file that is being read, and the problems found in it so far.
pub(super) struct Context<'a> {
    pub(super) file: &'a Arc<str>,
    /// Base folder for relative paths.
    pub(super) folder: &'a Path,
    /// Source of environment variables, or None if variables are not replaced.
    pub(super) environment: Option<&'a Environment>,
    pub(super) problems: RefCell<Vec<Problem>>,
}

impl Context<'_> {
    pub(super) fn report(&self, origin: Origin, error: Error) {
        self.problems.borrow_mut().push(Problem { origin, error });
    }

    fn origin(&self, position: Position, path: FieldPath) -> Origin {
        Origin { file: self.file.clone(), position: Some(position), path }
    }
}

/// Example value that the error for a missing field suggests, such as `cache` for the field `name`.
pub(super) struct Example<'a>(pub(super) &'a str);

/// Fields of a mapping.
pub(super) struct Fields<'a> {
    pub(super) context: &'a Context<'a>,
    /// Position of the mapping.
    pub(super) origin: Origin,
    members: &'a [Member],
    /// Names of the fields that the reader knows.
    known: Vec<&'static str>,
}

impl<'a> Fields<'a> {
    /// Returns the fields of a node. If the node is not a mapping, reports that and returns None.
    pub(super) fn new(context: &'a Context<'a>, node: &'a Node, path: FieldPath) -> Option<Self> {
        let origin = context.origin(node.position, path);
        match &*node.content {
            Content::Mapping(members) => Some(Self { context, origin, members, known: Vec::new() }),
            other => {
                let message = format!("expected a mapping of fields, found {other}");
                context.report(origin, Error::invalid(message));
                None
            }
        }
    }

    /// Returns the position of a field. For an absent field, this is the position of the mapping.
    pub(super) fn origin_of(&self, name: &str) -> Origin {
        let position = self.node_of(name).map(|node| node.position).or(self.origin.position);
        Origin { position, path: self.origin.path.field(name), ..self.origin.clone() }
    }

    /// Returns true if the mapping has a field with this name.
    pub(super) fn has(&self, name: &str) -> bool {
        self.node_of(name).is_some()
    }

    /// Reports a problem with a field, which may be absent.
    pub(super) fn report(&self, name: &str, error: Error) {
        self.context.report(self.origin_of(name), error);
    }

    /// Reports a problem with a list field. The error points to the line of the first item.
    pub(super) fn report_items(&self, name: &str, error: Error) {
        let mut origin = self.origin_of(name);
        if let Some(Content::List(items)) = self.node_of(name).map(|node| &*node.content)
            && let Some(first) = items.first()
        {
            origin = self.context.origin(first.position, origin.path.item(0));
        }
        self.context.report(origin, error);
    }

    /// Reports the absence of a required field.
    pub(super) fn report_if_missing(&self, name: &str, Example(example): Example<'_>) {
        if !self.has(name) {
            let message = format!("the field is missing; add one such as {name}: {example}");
            self.report(name, Error::invalid(message));
        }
    }

    /// Reads a field that may be absent. Returns None if it is absent or has a problem.
    pub(super) fn optional<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&FieldValue<'_>) -> Result<T>,
    ) -> Option<T> {
        let node = self.read_node(name)?;
        self.parse(node, self.origin.path.field(name), parse)
    }

    /// Reads a required field, and reports its absence.
    pub(super) fn required<T>(
        &mut self,
        name: &'static str,
        example: Example<'_>,
        parse: impl FnOnce(&FieldValue<'_>) -> Result<T>,
    ) -> Option<T> {
        self.report_if_missing(name, example);
        self.optional(name, parse)
    }

    /// Replaces a default by the value of a field. Keeps the default if the field is absent or has a problem.
    pub(super) fn read_into<T>(
        &mut self,
        name: &'static str,
        default: &mut T,
        parse: impl FnOnce(&FieldValue<'_>) -> Result<T>,
    ) {
        if let Some(value) = self.optional(name, parse) {
            *default = value;
        }
    }

    /// Reads a field with a secret text. Error messages never contain the text.
    #[cfg(feature = "postgres")]
    pub(super) fn secret(&mut self, name: &'static str) -> Option<String> {
        // Use fixed error messages, because the usual ones would quote the secret.
        let node = self.read_node(name)?;
        let value = FieldValue::new(&node.content, self.context);
        let message = match &value {
            Ok(value) => match value.text() {
                Ok(text) if text.contains('\0') => "it has a NUL character; remove it",
                Ok(text) => return Some(text.to_owned()),
                Err(_) => "expected a string, found something else; put it in quotes",
            },
            Err(_) => {
                "its variable can't be read; write ${env:NAME} with the name of a variable that is \
                 set, or $${ for a literal ${"
            }
        };
        self.report(name, Error::invalid(message));
        None
    }

    /// Reads a field that is a mapping.
    pub(super) fn mapping(&mut self, name: &'static str) -> Option<Self> {
        let node = self.read_node(name)?;
        Self::new(self.context, node, self.origin.path.field(name))
    }

    /// Reads a nested section with `read`, and reports its unknown fields. An absent section counts as empty.
    pub(super) fn nested<T>(&mut self, name: &'static str, read: impl FnOnce(&mut Self) -> T) -> T {
        let mut nested = self.mapping(name).unwrap_or_else(|| self.section(name));
        let value = read(&mut nested);
        nested.report_unknown_fields();
        value
    }

    /// Returns a nested section without marking it as read, so that later checks can report problems in it.
    pub(super) fn section(&self, name: &str) -> Self {
        let members = match self.node_of(name).map(|node| &*node.content) {
            Some(Content::Mapping(members)) => members.as_slice(),
            _ => &[],
        };
        Self { context: self.context, origin: self.origin_of(name), members, known: Vec::new() }
    }

    /// Reads a field that is a list of mappings. Reports other items and skips them.
    pub(super) fn mappings(
        &mut self,
        name: &'static str,
        Example(example): Example<'_>,
    ) -> Vec<Self> {
        let Some(node) = self.read_node(name) else {
            return Vec::new();
        };
        let Content::List(items) = &*node.content else {
            let found = &node.content;
            let message = format!("expected a list, found {found}; write it as {example}");
            self.report(name, Error::invalid(message));
            return Vec::new();
        };
        let path = self.origin.path.field(name);
        let mappings = items.iter().enumerate();
        mappings.filter_map(|(i, item)| Self::new(self.context, item, path.item(i))).collect()
    }

    /// Reads a field that is one item or a list of items. Returns None if the list is empty or an item has a problem.
    pub(super) fn items<T>(
        &mut self,
        name: &'static str,
        parse: impl FnMut(&FieldValue<'_>) -> Result<T>,
    ) -> Option<Vec<T>> {
        let node = self.read_nonempty_node(name)?;
        self.parse_items(name, node, parse)
    }

    /// Reads a YAML list or a comma-separated string. An empty YAML list is reported as a problem.
    pub(super) fn nonempty_list<T>(
        &mut self,
        name: &'static str,
        parse: impl FnMut(&FieldValue<'_>) -> Result<T>,
    ) -> Option<Vec<T>> {
        let node = self.read_nonempty_node(name)?;
        self.parse_list(name, node, parse)
    }

    /// Reads a field like [`Fields::nonempty_list`], but allows an empty list.
    pub(super) fn list<T>(
        &mut self,
        name: &'static str,
        parse: impl FnMut(&FieldValue<'_>) -> Result<T>,
    ) -> Option<Vec<T>> {
        let node = self.read_node(name)?;
        self.parse_list(name, node, parse)
    }

    /// Reads all fields, whatever their names, as strings, numbers or booleans.
    pub(super) fn scalars(&self) -> Vec<(&'a str, Value)> {
        let read = |member: &'a Member| {
            let path = self.origin.path.field(&member.name);
            Some((member.name.as_str(), self.parse(&member.value, path, |value| value.scalar())?))
        };
        self.members.iter().filter_map(read).collect()
    }

    /// Reports all fields that the reader does not know.
    pub(super) fn report_unknown_fields(&self) {
        for member in self.members {
            let name = member.name.as_str();
            if !self.known.contains(&name) {
                let origin = self.context.origin(member.position, self.origin.path.field(name));
                let suggestion = did_you_mean(name, self.known.iter().copied());
                let known = self.known.join(", ");
                let message = format!("the field is unknown{suggestion} (expected one of {known})");
                self.context.report(origin, Error::invalid(message));
            }
        }
    }

    fn read_node(&mut self, name: &'static str) -> Option<&'a Node> {
        self.known.push(name);
        self.node_of(name)
    }

    /// Returns the YAML node of a field, or None if the field is absent. Rejects an empty list.
    fn read_nonempty_node(&mut self, name: &'static str) -> Option<&'a Node> {
        let node = self.read_node(name)?;
        if matches!(&*node.content, Content::List(items) if items.is_empty()) {
            self.report(name, Error::invalid("the list is empty; write at least one item"));
            return None;
        }
        Some(node)
    }

    /// Returns the YAML node of a field, or None if the field is absent.
    ///
    /// A field such as `name: ${env:NAME}` counts as absent if the variable is empty.
    fn node_of(&self, name: &str) -> Option<&'a Node> {
        let member = self.members.iter().find(|member| member.name == name)?;
        let is_empty = match (&*member.value.content, self.context.environment) {
            (Content::Scalar(scalar), Some(environment)) => {
                environment.substitute(&scalar.text).is_ok_and(|text| text.as_deref() == Some(""))
            }
            _ => false,
        };
        (!is_empty).then_some(&member.value)
    }

    /// Parses a list of items, or a string with commas between them. Returns None if an item has a problem.
    fn parse_list<T>(
        &self,
        name: &str,
        node: &Node,
        mut parse: impl FnMut(&FieldValue<'_>) -> Result<T>,
    ) -> Option<Vec<T>> {
        if matches!(&*node.content, Content::List(_)) {
            return self.parse_items(name, node, parse);
        }
        // An environment variable can't hold a YAML list, so a string with commas stands for one.
        self.parse(node, self.origin.path.field(name), |value| value.items(&mut parse))
    }

    /// Parses one item or a list of items. Returns None if an item has a problem.
    fn parse_items<T>(
        &self,
        name: &str,
        node: &Node,
        mut parse: impl FnMut(&FieldValue<'_>) -> Result<T>,
    ) -> Option<Vec<T>> {
        let path = self.origin.path.field(name);
        // A single value stands for a list with one item.
        let Content::List(items) = &*node.content else {
            return self.parse(node, path, parse).map(|item| vec![item]);
        };
        let parsed = (0..).zip(items).map(|(i, item)| self.parse(item, path.item(i), &mut parse));
        // All items are parsed first, so that each problem is reported.
        parsed.collect::<Vec<_>>().into_iter().collect()
    }

    /// Converts a YAML node with `parse`. On failure, reports the problem and returns None.
    fn parse<T>(
        &self,
        node: &Node,
        path: FieldPath,
        parse: impl FnOnce(&FieldValue<'_>) -> Result<T>,
    ) -> Option<T> {
        let parsed = FieldValue::new(&node.content, self.context).and_then(|value| parse(&value));
        let report = |error| self.context.report(self.context.origin(node.position, path), error);
        parsed.map_err(report).ok()
    }
}

/// Value of a YAML field, after each `${env:NAME}` in it was expanded.
#[derive(Clone)]
pub(super) struct FieldValue<'a> {
    content: &'a Content,
    /// Text of a scalar; empty for a list or mapping.
    text: Cow<'a, str>,
    /// Base folder for a relative path.
    pub(super) folder: &'a Path,
}

impl<'a> FieldValue<'a> {
    fn new(content: &'a Content, context: &Context<'a>) -> Result<Self> {
        let text = match (content, context.environment) {
            (Content::Scalar(scalar), Some(environment)) => {
                match environment.substitute(&scalar.text).map_err(Error::invalid)? {
                    Some(expanded_text) => Cow::Owned(expanded_text),
                    None => Cow::Borrowed(scalar.text.as_str()),
                }
            }
            (Content::Scalar(scalar), None) => Cow::Borrowed(scalar.text.as_str()),
            (Content::List(_) | Content::Mapping(_), _) => Cow::Borrowed(""),
        };
        Ok(Self { content, text, folder: context.folder })
    }

    /// Parses each item of a comma-separated string. Trims the items and skips empty ones.
    fn items<T>(&self, mut parse: impl FnMut(&FieldValue<'_>) -> Result<T>) -> Result<Vec<T>> {
        let text = match self.text() {
            Ok(text) if text.contains(',') => text,
            _ => return Ok(vec![parse(self)?]),
        };
        let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
        let to_value = |word| FieldValue { text: Cow::Borrowed(word), ..self.clone() };
        words.map(|word| parse(&to_value(word))).collect()
    }

    /// Returns the field's value as a string. Rejects unquoted numbers and booleans.
    pub(super) fn text(&self) -> Result<&str> {
        match self.scalar_type() {
            Some(ScalarType::String) => Ok(&self.text),
            Some(ScalarType::Null) | None => self.wrong_type("a string", ""),
            Some(_) => self.wrong_type("a string", "; put it in quotes"),
        }
    }

    /// Returns a whole number that is not negative.
    pub(super) fn whole_number(&self) -> Result<u64> {
        match self.scalar_type() {
            Some(ScalarType::Integer) => {}
            Some(ScalarType::String) if self.is_from_environment() => {}
            Some(ScalarType::String) => {
                return self.wrong_type("a whole number", "; write digits, without quotes");
            }
            _ => return self.wrong_type("a whole number", ""),
        }
        let text = self.bare_text();
        if text.starts_with('-') && text.parse::<i64>().is_ok_and(|n| n < 0) {
            return Err(Error::invalid(format!("{text} is negative; write 0 or more")));
        }
        let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
            let message = format!("{:?} is not a whole number; write decimal digits", self.text);
            return Err(Error::invalid(message));
        }
        digits
            .parse()
            .map_err(|_| Error::invalid(format!("{digits} is too large; write a smaller number")))
    }

    /// Returns a whole number up to a limit. `items` says what it counts, for the error message.
    pub(super) fn count_up_to(&self, limit: usize, items: &str) -> Result<usize> {
        let count = usize::try_from(self.whole_number()?).ok().filter(|count| *count <= limit);
        count.ok_or_else(|| {
            let message = format!("too many {items}; write {limit} or fewer");
            Error::invalid(message).with_detail("limit", limit)
        })
    }

    /// Returns the trimmed text of the value. Also removes the quotes around the value of an environment variable.
    fn bare_text(&self) -> &str {
        if self.is_from_environment() { trim_quotes(&self.text) } else { self.text.trim() }
    }

    /// Returns a boolean, written as `true` or `false`.
    pub(super) fn boolean(&self) -> Result<bool> {
        let is_boolean =
            self.scalar_type() == Some(ScalarType::Boolean) || self.is_from_environment();
        match self.bare_text() {
            "true" | "True" | "TRUE" if is_boolean => Ok(true),
            "false" | "False" | "FALSE" if is_boolean => Ok(false),
            _ => self.wrong_type("true or false", "; write it without quotes"),
        }
    }

    /// Returns a duration; see [`parse_duration`] for its form.
    pub(super) fn duration(&self) -> Result<Duration> {
        match self.scalar_type() {
            Some(ScalarType::Null | ScalarType::Boolean) | None => {
                self.wrong_type("a duration", "; write one such as 5m, or 0")
            }
            Some(_) => parse_duration(self.bare_text()),
        }
    }

    /// Returns a duration of at least 1 ms, or None for 0, which turns a setting off.
    pub(super) fn interval(&self) -> Result<Option<Duration>> {
        let interval = self.duration()?;
        if !interval.is_zero() && interval < INTERVAL_MIN {
            return Err(Error::invalid(format!(
                "{} is too short: write 1ms or longer, or 0 to turn it off",
                self.text
            )));
        }
        Ok(Some(interval).filter(|interval| !interval.is_zero()))
    }

    /// Returns a duration of at least 1 ms. The value 0 is an error.
    pub(super) fn positive_duration(&self) -> Result<Duration> {
        self.interval()?.ok_or_else(|| Error::invalid("0 is too short; write 1ms or longer"))
    }

    /// Parses the field's value as a port from 1 to 65535. The error message suggests the port `example`.
    pub(super) fn port(&self, example: u16) -> Result<u16> {
        let port = u16::try_from(self.whole_number()?).ok().filter(|port| *port > 0);
        port.ok_or_else(|| {
            Error::invalid(format!(
                "it is not a port; write a number from 1 to 65535, such as {example}"
            ))
        })
    }

    /// Returns the field's value as a string. Rejects an empty string and NUL characters.
    pub(super) fn name(&self) -> Result<&str> {
        match self.text()? {
            "" => Err(Error::invalid("it is empty; write a name")),
            text if text.contains('\0') => Err(Error::invalid("it has a NUL character; remove it")),
            text => Ok(text),
        }
    }

    /// Returns a path. A relative path starts at the folder of the configuration.
    pub(super) fn path(&self) -> Result<PathBuf> {
        let path = self.name()?;
        if path.starts_with('~') {
            return Err(Error::invalid(
                "it starts with ~, which does not stand for the home folder; write ${env:HOME}",
            ));
        }
        Ok(self.folder.join(path))
    }

    /// Returns a string, number or boolean as a [`Value`] of its type.
    pub(super) fn scalar(&self) -> Result<Value> {
        let text = &*self.text;
        let number = match self.scalar_type() {
            Some(ScalarType::String) => return Ok(Value::from(text)),
            Some(ScalarType::Boolean) => return self.boolean().map(Value::from),
            Some(ScalarType::Integer) => text.parse::<i64>().ok().map(Value::from),
            Some(ScalarType::Float) => {
                text.parse::<f64>().ok().filter(|float| float.is_finite()).map(Value::from)
            }
            Some(ScalarType::Null) | None => {
                return self.wrong_type("a string, a number or a boolean", "");
            }
        };
        number.ok_or_else(|| {
            Error::invalid(format!("{text} is not supported; write a decimal 64-bit number"))
        })
    }

    /// Checks that the value is a mapping, and ignores its fields.
    pub(super) fn mapping(&self) -> Result<()> {
        match self.content {
            Content::Mapping(_) => Ok(()),
            _ => self.wrong_type("a mapping of fields", ""),
        }
    }

    fn is_from_environment(&self) -> bool {
        matches!(self.text, Cow::Owned(_))
    }

    /// Returns the type of a scalar, or None for a list or mapping. Text from an environment variable is always a
    /// string.
    fn scalar_type(&self) -> Option<ScalarType> {
        match self.content {
            Content::Scalar(_) if self.is_from_environment() => Some(ScalarType::String),
            Content::Scalar(scalar) => Some(scalar.scalar_type()),
            Content::List(_) | Content::Mapping(_) => None,
        }
    }

    fn wrong_type<T>(&self, expected: &str, remedy: &str) -> Result<T> {
        let found = match self.is_from_environment() {
            true => format!("{:?}, from the environment", self.text),
            false => self.content.to_string(),
        };
        Err(Error::invalid(format!("expected {expected}, found {found}{remedy}")))
    }
}

/// Shortest interval: the clock of the engine counts milliseconds.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
