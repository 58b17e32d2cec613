//! Reads the fields of a JSON object.
//!
//! Each method removes the field that it reads. [`Fields::finish`] then rejects all fields that are
//! left, because they are unknown.

use serde_json::{Map, Value as Json};

use crate::core::types::entry::{Condition, Version};

/// The result of parsing. The error is a message for the user.
pub(super) type ParseResult<T> = std::result::Result<T, String>;

/// The fields of an object that were not read yet.
pub(super) struct Fields {
    /// Name of the object, for error messages.
    object: &'static str,
    map: Map<String, Json>,
}

impl Fields {
    pub(super) fn new(json: Json, object: &'static str) -> ParseResult<Self> {
        match json {
            Json::Object(map) => Ok(Self { object, map }),
            _ => Err(format!("{object} must be an object")),
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.map.contains_key(name)
    }

    pub(super) fn take(&mut self, name: &str) -> Option<Json> {
        self.map.swap_remove(name)
    }

    /// Checks that all fields were read.
    pub(super) fn finish(&self) -> ParseResult<()> {
        match self.map.keys().next() {
            Some(name) => Err(format!("{} has the unknown field {name:?}", self.object)),
            None => Ok(()),
        }
    }

    /// Returns the value of a required field, or an error if it is absent.
    fn required<T>(&self, name: &str, value: Option<T>) -> ParseResult<T> {
        value.ok_or_else(|| format!("{} needs the field {name}", self.object))
    }

    pub(super) fn optional_number(&mut self, name: &str) -> ParseResult<Option<u64>> {
        let Some(json) = self.take(name) else { return Ok(None) };
        match json.as_u64() {
            Some(number) => Ok(Some(number)),
            None => Err(format!("{name} must be a whole number, 0 or more")),
        }
    }

    pub(super) fn number(&mut self, name: &str) -> ParseResult<u64> {
        let number = self.optional_number(name)?;
        self.required(name, number)
    }

    pub(super) fn number_u32(&mut self, name: &str) -> ParseResult<u32> {
        u32::try_from(self.number(name)?).map_err(|_| format!("{name} is too large"))
    }

    pub(super) fn optional_text(&mut self, name: &str) -> ParseResult<Option<String>> {
        match self.take(name) {
            Some(Json::String(text)) => Ok(Some(text)),
            Some(_) => Err(format!("{name} must be a string")),
            None => Ok(None),
        }
    }

    pub(super) fn text(&mut self, name: &str) -> ParseResult<String> {
        let text = self.optional_text(name)?;
        self.required(name, text)
    }

    pub(super) fn flag(&mut self, name: &str) -> ParseResult<bool> {
        match self.take(name) {
            Some(Json::Bool(flag)) => Ok(flag),
            _ => Err(format!("{} needs the field {name}, true or false", self.object)),
        }
    }

    pub(super) fn optional_object(&mut self, name: &'static str) -> ParseResult<Option<Self>> {
        self.take(name).map(|json| Self::new(json, name)).transpose()
    }

    pub(super) fn optional_list(&mut self, name: &str) -> ParseResult<Option<Vec<Json>>> {
        match self.take(name) {
            Some(Json::Array(items)) => Ok(Some(items)),
            Some(_) => Err(format!("{name} must be an array")),
            None => Ok(None),
        }
    }

    /// Reads bytes from the field `name` as text, or from `name_hex` as hexadecimal digits. Without
    /// both fields, the result is empty.
    pub(super) fn bytes(&mut self, name: &str) -> ParseResult<Vec<u8>> {
        let hex_name = format!("{name}_hex");
        match (self.optional_text(name)?, self.optional_text(&hex_name)?) {
            (Some(text), None) => Ok(text.into_bytes()),
            (None, Some(hex)) => {
                from_hex(&hex).ok_or_else(|| format!("{hex_name} is not hexadecimal"))
            }
            (None, None) => Ok(Vec::new()),
            (Some(_), Some(_)) => Err(format!("use {name} or {hex_name}, not both")),
        }
    }

    pub(super) fn optional_version(&mut self, name: &str) -> ParseResult<Option<Version>> {
        let text = self.optional_text(name)?;
        let version = text.map(|text| Version::parse(&text)).transpose();
        version.map_err(|error| format!("{name}: {}", error.message()))
    }

    pub(super) fn version(&mut self, name: &str) -> ParseResult<Version> {
        let version = self.optional_version(name)?;
        self.required(name, version)
    }

    /// Reads the condition of a write from the fields `if_absent` and `if_version`.
    pub(super) fn condition(&mut self) -> ParseResult<Condition> {
        match (self.take("if_absent"), self.optional_version("if_version")?) {
            (None, None) => Ok(Condition::None),
            (Some(Json::Bool(true)), None) => Ok(Condition::Absent),
            (None, Some(version)) => Ok(Condition::Version(version)),
            _ => Err("use \"if_absent\":true or if_version, not both".to_owned()),
        }
    }

    pub(super) fn epoch(&mut self) -> ParseResult<u64> {
        let text = self.text("epoch")?;
        let epoch = u64::from_str_radix(&text, 16).ok();
        let epoch = epoch.filter(|epoch| format!("{epoch:016x}") == text);
        epoch.ok_or_else(|| "epoch must be 16 hexadecimal digits".to_owned())
    }
}

/// Decodes lowercase hexadecimal digits. Returns None if the text contains anything else.
pub(super) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let is_hex = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if !text.len().is_multiple_of(2) || !text.bytes().all(|byte| is_hex(&byte)) {
        return None;
    }
    let pairs = (0..text.len()).step_by(2).map(|start| &text[start..start + 2]);
    pairs.map(|pair| u8::from_str_radix(pair, 16).ok()).collect()
}
