//! Converts typed values to the nodes that the YAML parser would create.
//!
//! Each kind has a function that writes its options as nodes, next to the function that reads them. The entries of a
//! `ConfigBuilder` go through these nodes, so that Rust and YAML share one reader with the same checks and messages.

use std::fmt::Display;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use super::duration::duration_text;
use super::problem::Position;
use super::yaml::{Content, Member, Node, Scalar};
use crate::core::types::value::Value;

/// YAML mapping that the configuration builder generates. Errors in it point to the Rust call that added it.
pub(super) struct YamlMapping {
    position: Position,
    members: Vec<Member>,
    /// Fields with a path that is not UTF-8, which YAML cannot express, such as `raft.data_dir`.
    pub(super) fields_with_non_utf8_path: Vec<String>,
}

impl YamlMapping {
    pub(super) const fn new(position: Position) -> Self {
        Self { position, members: Vec::new(), fields_with_non_utf8_path: Vec::new() }
    }

    /// Returns a new, empty mapping with the same source position, to be filled and then added as a section.
    pub(super) const fn new_section(&self) -> Self {
        Self::new(self.position)
    }

    /// Adds a field with a quoted string, which stays a string even if it looks like a number.
    pub(super) fn add_text(&mut self, name: &str, text: &str) {
        self.add(name, quoted(text));
    }

    /// Adds a field with an unquoted value: a number or a boolean.
    pub(super) fn add_unquoted(&mut self, name: &str, value: impl Display) {
        self.add(name, unquoted(value));
    }

    pub(super) fn add_duration(&mut self, name: &str, duration: Duration) {
        self.add_text(name, &duration_text(duration));
    }

    /// Adds a field with an optional duration. None is written as `0`, which turns the setting off.
    pub(super) fn add_interval(&mut self, name: &str, interval: Option<Duration>) {
        self.add_duration(name, interval.unwrap_or_default());
    }

    pub(super) fn add_path(&mut self, name: &str, path: &Path) {
        if path.to_str().is_none() {
            self.fields_with_non_utf8_path.push(name.to_owned());
        }
        self.add_text(name, &path.to_string_lossy());
    }

    pub(super) fn add_value(&mut self, name: &str, value: &Value) {
        self.add(name, to_yaml(value));
    }

    pub(super) fn add_values<'a>(
        &mut self,
        name: &str,
        values: impl IntoIterator<Item = &'a Value>,
    ) {
        let items = values.into_iter().map(|value| self.node(to_yaml(value))).collect();
        self.add(name, Content::List(items));
    }

    pub(super) fn add_texts(&mut self, name: &str, texts: impl IntoIterator<Item = String>) {
        let items = texts.into_iter().map(|text| self.node(quoted(&text))).collect();
        self.add(name, Content::List(items));
    }

    pub(super) fn add_mapping(&mut self, name: &str, fields: Self) {
        self.fields_with_non_utf8_path
            .extend(fields.fields_with_non_utf8_path.iter().map(|field| format!("{name}.{field}")));
        self.add(name, Content::Mapping(fields.members));
    }

    pub(super) fn add_mappings(&mut self, name: &str, items: impl IntoIterator<Item = Self>) {
        let items = items.into_iter().map(Self::finish).collect();
        self.add(name, Content::List(items));
    }

    /// Converts the finished mapping to a node of the YAML tree.
    pub(super) fn finish(self) -> Node {
        Node { position: self.position, content: Rc::new(Content::Mapping(self.members)) }
    }

    fn add(&mut self, name: &str, content: Content) {
        let (name, value) = (name.to_owned(), self.node(content));
        self.members.push(Member { name, position: self.position, value });
    }

    fn node(&self, content: Content) -> Node {
        Node { position: self.position, content: Rc::new(content) }
    }
}

fn quoted(text: &str) -> Content {
    Content::Scalar(Scalar { text: text.to_owned(), is_plain: false })
}

fn unquoted(value: impl Display) -> Content {
    Content::Scalar(Scalar { text: value.to_string(), is_plain: true })
}

fn to_yaml(value: &Value) -> Content {
    match value {
        Value::Boolean(boolean) => unquoted(boolean),
        Value::Integer(integer) => unquoted(integer),
        Value::Float(float) if float.is_finite() => unquoted(format!("{float:?}")),
        Value::Float(float) if float.is_nan() => unquoted(".nan"),
        Value::Float(float) => unquoted(if *float > 0.0 { ".inf" } else { "-.inf" }),
        Value::String(bytes) | Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => quoted(text),
            // YAML strings are UTF-8. Write null instead, which validation rejects.
            Err(_) => unquoted("null"),
        },
        // Validation rejects every table, so the table's content does not matter.
        Value::Table(_) => Content::Mapping(Vec::new()),
    }
}
