//! Reads the parameters, headers and body of a request. Anything unknown is an error, because a
//! misspelled condition must not turn into an unconditional write.

use std::collections::BTreeMap;
use std::str::FromStr;

use bytes::Bytes;
use hyper::header::{CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, HeaderName, TRANSFER_ENCODING};
use hyper::{HeaderMap, Method, Request};
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::adapters::json::{self, envelope, payload};
use crate::api::server::caller::{WriteFields, check_field_size, read_operations};
use crate::core::types::entry::Operation;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::TRANSACTION_OPERATIONS_MAX;
use crate::core::types::value::Value;
use crate::stores::config::did_you_mean;

/// Request with its whole body.
pub(super) struct Input<'a>(pub &'a Request<Bytes>);

/// Parameter in the query of a URL. An absent one is empty.
pub(super) struct Parameter {
    name: &'static str,
    is_present: bool,
    pub bytes: Vec<u8>,
}

/// JSON object whose members are not parsed yet.
struct Object<'a>(BTreeMap<String, &'a RawValue>);

impl Input<'_> {
    /// Returns the parameters with these names. Fails if the query has others.
    pub fn parameters<const N: usize>(&self, names: [&'static str; N]) -> Result<[Parameter; N]> {
        let mut parameters =
            names.map(|name| Parameter { name, is_present: false, bytes: Vec::new() });
        for pair in self.0.uri().query().unwrap_or_default().split('&').filter(|it| !it.is_empty())
        {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let Some(parameter) = parameters.iter_mut().find(|it| it.name == name) else {
                return Err(unknown("parameter", name, &names));
            };
            if std::mem::replace(&mut parameter.is_present, true) {
                return Err(Error::invalid(format!("the parameter {name} occurs twice")));
            }
            parameter.bytes = percent_decode_str(&value.replace('+', " ")).collect();
        }
        Ok(parameters)
    }

    /// Returns the value of a header that may occur once.
    pub fn header(&self, name: &str) -> Result<Option<&str>> {
        let mut values = self.0.headers().get_all(name).iter().map(|value| value.to_str());
        match (values.next(), values.next()) {
            (None, _) => Ok(None),
            (Some(Ok(value)), None) => Ok(Some(value)),
            _ => Err(Error::invalid(format!("the header {name} must occur once, in ASCII"))),
        }
    }

    pub fn request_id(&self) -> Result<Option<&str>> {
        match self.header("idempotency-key")?.map(|id| id.trim_matches('"')) {
            Some("") => Err(empty("the header idempotency-key")),
            id => Ok(id),
        }
    }

    /// Returns the body as a value: a string if its type is `application/octet-stream`, else JSON.
    pub fn value(&self) -> Result<Value> {
        let content_type = self.header("content-type")?.unwrap_or_default();
        let body = self.body()?;
        if is_bytes(content_type) {
            // A store that kept a slice of the body would keep its reservation.
            return Ok(Value::from(&body[..]));
        }
        // `text/plain` is JSON too, because `fetch` gives that type to the result of `JSON.stringify`.
        let json = as_json(body).map_err(|error| {
            let remedy =
                "a string needs quotes, and raw bytes need Content-Type: application/octet-stream";
            Error::invalid(format!("{}; {remedy}", error.message()))
        })?;
        decode_value(json)
    }

    /// Returns the operations of a transaction. They have the same fields as in Lua.
    pub fn operations(&self) -> Result<Vec<Operation>> {
        let body = self.body()?;
        let object = Object::parse(as_json(body)?)?;
        object.check_names(&["operations"])?;
        // One operation over the limit is enough for the store to reject the transaction.
        let count = TRANSACTION_OPERATIONS_MAX + 1;
        let list = object.0.get("operations");
        let list = list.and_then(|list| envelope::first_items(list.get(), count).ok());
        let list = list.ok_or_else(|| Error::invalid("the body needs a list named operations"))?;
        read_operations(list.into_iter().map(|json| decode_operation(json.get())))
    }

    /// Returns the body. Fails if it is only a part of what the client means, or is compressed.
    fn body(&self) -> Result<&Bytes> {
        let headers = self.0.headers();
        if headers.contains_key(CONTENT_RANGE) {
            return Err(Error::invalid(
                "the body is only a part; send the whole value, and no Content-Range",
            ));
        }
        for (name, plain) in [(CONTENT_ENCODING, "identity"), (TRANSFER_ENCODING, "chunked")] {
            if list(headers, &name).iter().any(|coding| !coding.eq_ignore_ascii_case(plain)) {
                let message = format!("the body is compressed ({name}); send it uncompressed");
                return Err(Error::invalid(message).with_detail("reason", "compressed"));
            }
        }
        Ok(self.0.body())
    }
}

impl Parameter {
    pub fn text(&self) -> Result<&str> {
        str::from_utf8(&self.bytes)
            .map_err(|_| Error::invalid(format!("the parameter {} is not UTF-8", self.name)))
    }

    /// Returns the parameter, unless it is present and empty.
    pub fn not_empty(&self) -> Result<&Self> {
        match self.is_present && self.bytes.is_empty() {
            true => Err(empty(&format!("the parameter {}", self.name))),
            false => Ok(self),
        }
    }

    /// Returns the parameter as a number, or 0 if it is absent or empty.
    pub fn number<T: FromStr + Default>(&self) -> Result<T> {
        match self.text()? {
            "" => Ok(T::default()),
            text => text.parse().map_err(|_| {
                Error::invalid(format!("{}: {text:?} is not a number such as 60", self.name))
            }),
        }
    }
}

impl<'a> Object<'a> {
    fn parse(json: &'a str) -> Result<Self> {
        envelope::fields(json).map(Self).map_err(|_| Error::invalid("expected a JSON object"))
    }

    fn check_names(&self, known: &[&str]) -> Result<()> {
        match self.0.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(unknown("field", name, known)),
            None => Ok(()),
        }
    }

    fn get<T: DeserializeOwned>(&self, name: &str, expected: &str) -> Result<Option<T>> {
        let Some(json) = self.0.get(name).map(|json| json.get()) else { return Ok(None) };
        check_field_size(name, json.len())?;
        let wrong_type = |_| Error::invalid(format!("the field {name} must be {expected}"));
        serde_json::from_str(json).map(Some).map_err(wrong_type)
    }
}

/// Returns true if the whole body of a request is one string to store.
pub(in crate::api::server) fn is_put_of_bytes<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    request.method() == Method::PUT && content_type.is_some_and(is_bytes)
}

fn is_bytes(content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default();
    media_type.trim().eq_ignore_ascii_case(super::BYTES)
}

/// Returns the items of a header that is a list, from all of its lines (RFC 9110, section 5.6.1).
pub(super) fn list(headers: &HeaderMap, name: &HeaderName) -> Vec<String> {
    let mut items = Vec::new();
    for line in headers.get_all(name) {
        let mut is_quoted = false;
        let is_separator = |byte: &u8| {
            is_quoted ^= *byte == b'"';
            *byte == b',' && !is_quoted
        };
        let parts = line.as_bytes().split(is_separator).map(<[u8]>::trim_ascii);
        items
            .extend(parts.filter(|it| !it.is_empty()).map(|it| String::from_utf8_lossy(it).into()));
    }
    items
}

/// Returns the error for an empty condition, TTL or request id.
pub(super) fn empty(what: &str) -> Error {
    Error::invalid(format!(
        "{what} is empty; is a variable unset? Give it a value, or leave it out"
    ))
}

/// Decodes a segment of a path.
pub(super) fn percent_decoded(segment: &str) -> Result<String> {
    let decoded = percent_decode_str(segment).decode_utf8();
    Ok(decoded.map_err(|_| Error::invalid("the path is not UTF-8"))?.into_owned())
}

fn as_json(body: &[u8]) -> Result<&str> {
    json::check(body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body))
}

fn decode_operation(json: &str) -> Result<Operation> {
    let object = Object::parse(json)?;
    let kind: Option<String> = object.get("op", "a string")?;
    let (absent, names): (_, &[&str]) = match kind.as_deref() {
        Some("check") => ("absent", &["op", "key", "absent", "if_version"]),
        _ => ("only_if_absent", &["op", "key", "value", "ttl", "only_if_absent", "if_version"]),
    };
    object.check_names(names)?;

    let key: String = object.get("key", "a string")?.unwrap_or_default();
    let if_version: Option<String> = object.get("if_version", "a string")?;
    let value = object.0.get("value").map(|json| decode_value(json.get())).transpose()?;
    let fields = WriteFields {
        key: &key,
        value,
        ttl_seconds: object.get("ttl", "a number of seconds")?.unwrap_or_default(),
        only_if_absent: object.get(absent, "true or false")?.unwrap_or_default(),
        if_version: if_version.as_deref(),
    };
    match kind.as_deref() {
        Some("put") => fields.into_put(),
        Some("delete") => fields.into_delete(),
        Some("check") => fields.into_check(),
        _ => Err(Error::invalid("the field op must be \"put\", \"delete\" or \"check\"")),
    }
}

/// Converts valid JSON to a value. Fails rather than round a number.
fn decode_value(json: &str) -> Result<Value> {
    json::check_numbers(json)?;
    payload::decode_input(json.as_bytes())
}

fn unknown(what: &str, name: &str, known: &[&str]) -> Error {
    let suggestion = did_you_mean(name, known.iter().copied());
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    Error::invalid(format!("the {what} {name:?} is unknown{suggestion} (expected one of {known})"))
}
