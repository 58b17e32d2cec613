//! `GET` and `HEAD` of an entry: as JSON, or as the plain bytes of a string, whole or in part.
//!
//! The checks have the order of RFC 9110, section 13.2: the key is present (404), a representation is
//! acceptable (406), `If-Match` (412), `If-None-Match` (304), and last the range (206 or 416).

use std::ops::Range;

use bytes::Bytes;
use hyper::header::{ACCEPT_RANGES, CONTENT_RANGE, RANGE};
use hyper::{Method, StatusCode};
use tonic::body::Body;

use super::accept::Accept;
use super::conditions::{Conditions, Etag, with_etag};
use super::input::{empty, list};
use super::{BYTES, Call, JSON, Reply, output};
use super::{
    error_response, failure_response, response, whole_response, with_header, with_position,
};
use crate::core::types::entry::Entry;
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::value::Value;

enum Representation<'a> {
    Json,
    /// The bytes of a string, with their content type. The client's choice never makes that a type
    /// which a browser executes.
    Plain(&'a Bytes, &'static str),
}

impl Call<'_> {
    pub(super) async fn read(&self, store: &str, key: &str) -> Reply {
        let [] = self.input.parameters([])?;
        let conditions = self.conditions()?;
        let store = self.caller.store(store).await?;
        let read = match store.read(key).await {
            // The permission `store.key.has` reveals neither the version nor the size of a value.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied
                    && self.input.0.method() == Method::HEAD
                    && !conditions.name_versions() =>
            {
                if !store.has(key).await? {
                    return Err(Error::absent(key).into());
                }
                let present = || response(StatusCode::OK, Body::empty());
                return Ok(conditions.answer_read(None).unwrap_or_else(present));
            }
            read => read?,
        };

        // Only a header has the position: it changes with other keys, and the ETag promises equal bodies.
        let position = read.position;
        let answer = match read.into_present(key) {
            Ok(read) => self.entry(&read.found, &conditions)?,
            Err(absent) => error_response(&absent.into()),
        };
        Ok(with_position(answer, position))
    }

    fn entry(&self, entry: &Entry, conditions: &Conditions) -> Reply {
        let accept = Accept::of(self.input.0.headers());
        let Some(representation) = Representation::choose(&accept, &entry.value) else {
            let error = Error::invalid(format!(
                "the value has no type that the header Accept allows; accept {JSON}, or {BYTES} \
                 for a string"
            ));
            return Ok(failure_response(StatusCode::NOT_ACCEPTABLE, &error.into()));
        };
        let etag = Etag::new(entry.version, matches!(representation, Representation::Plain(..)));
        if let Some(answer) = conditions.answer_read(etag) {
            return Ok(answer);
        }
        match representation {
            Representation::Json => {
                let body = output::entry(entry, self.budget)?;
                Ok(with_etag(whole_response(StatusCode::OK, JSON, body), etag))
            }
            Representation::Plain(bytes, content_type) => self.plain(bytes, content_type, etag),
        }
    }

    fn plain(&self, bytes: &Bytes, content_type: &'static str, etag: Option<Etag>) -> Reply {
        let length = bytes.len();
        // A slice keeps the whole value in memory, so the whole value counts.
        let bytes = self.budget.hold(bytes.clone())?;
        let answer = match self.range(length, etag)? {
            None => whole_response(StatusCode::OK, content_type, bytes),
            Some(range) if range.is_empty() => {
                let error =
                    Error::invalid(format!("the range is outside the value's {length} bytes"));
                let answer = failure_response(StatusCode::RANGE_NOT_SATISFIABLE, &error.into());
                with_header(answer, CONTENT_RANGE, &format!("bytes */{length}"))
            }
            Some(range) => {
                let position = format!("bytes {}-{}/{length}", range.start, range.end - 1);
                let part =
                    whole_response(StatusCode::PARTIAL_CONTENT, content_type, bytes.slice(range));
                with_header(part, CONTENT_RANGE, &position)
            }
        };
        Ok(with_etag(with_header(answer, ACCEPT_RANGES, "bytes"), etag))
    }

    /// Returns the part of a value that the client wants, or None for all of it.
    ///
    /// The RFC lets a server ignore any range. We ignore malformed ones, and lists of several.
    fn range(&self, length: usize, etag: Option<Etag>) -> Result<Option<Range<usize>>> {
        let ranges = list(self.input.0.headers(), &RANGE);
        let ([range], &Method::GET) = (&ranges[..], self.input.0.method()) else {
            return Ok(None);
        };
        // Only the unchanged ETag counts. With a proxy's form of it, the client has compressed bytes.
        let is_current = match self.input.header("if-range")? {
            None => true,
            Some("") => return Err(empty("the header if-range")),
            Some(tag) => etag.is_some_and(|etag| etag.to_string() == tag),
        };
        Ok(parse_range(range, length).filter(|_| is_current))
    }
}

impl<'a> Representation<'a> {
    /// Returns the representation that the client prefers, or None if it accepts none. JSON wins a tie.
    fn choose(accept: &Accept, value: &'a Value) -> Option<Self> {
        let json = accept.preference(JSON);
        match value {
            Value::String(bytes) | Value::Bytes(bytes) if accept.preference(BYTES) > json => {
                Some(Self::Plain(bytes, BYTES))
            }
            _ if json.is_some() => Some(Self::Json),
            // Text comes last, because libraries send `text/plain, */*` to get any body as a string.
            Value::String(bytes) | Value::Bytes(bytes) if str::from_utf8(bytes).is_ok() => accept
                .preference("text/plain")
                .map(|_| Self::Plain(bytes, "text/plain; charset=utf-8")),
            _ => None,
        }
    }
}

/// Parses `bytes=FIRST-LAST`, `bytes=FIRST-` or `bytes=-COUNT`. The result is empty if the value has
/// none of these bytes.
fn parse_range(text: &str, length: usize) -> Option<Range<usize>> {
    let (_, range) = text.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
    let number = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| digits.parse().unwrap_or(usize::MAX))
    };
    match range.trim().split_once('-')? {
        // The end of an empty value is a valid range, which `Content-Range` cannot express.
        ("", count) if length == 0 && number(count)? > 0 => None,
        ("", count) => Some(length.saturating_sub(number(count)?)..length),
        (first, "") => Some(number(first)?..length),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then(|| first..last.saturating_add(1).min(length))
        }
    }
}
