//! ETags, and the headers `If-Match` and `If-None-Match` (RFC 9110, section 13).
//!
//! An ETag is the version of an entry. The plain bytes of a value are another representation than
//! the JSON of its entry, so their ETag has a suffix.
//!
//! A proxy that compresses a response marks its ETag as weak, or appends the name of the coding.
//! The version in it still names exactly one write, so such a tag matches too. In `If-Match` this
//! departs from the RFC, under which no client of that proxy could compare and set.
//!
//! Entries have no modification date, so the conditions on dates are ignored, as the RFC requires.

use std::fmt;

use hyper::header::{ETAG, HeaderName, IF_MATCH, IF_NONE_MATCH};
use hyper::{HeaderMap, Response, StatusCode};
use tonic::body::Body;

use super::input::{empty, list};
use super::{failure_response, response, with_header};
use crate::core::types::entry::{Condition, Version};
use crate::core::types::error::{Error, Result};

const BYTES_SUFFIX: &str = ".bytes";

/// Codings that Apache, Caddy and Jetty append to an ETag, after one or two dashes.
const CODING_SUFFIXES: [&str; 4] = ["-gzip", "-br", "-zstd", "-deflate"];

/// ETag of one representation of an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Etag {
    version: Version,
    is_of_bytes: bool,
}

/// Conditions of a request. None stands for an absent header.
pub(super) struct Conditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

enum Tags {
    /// `*`, which matches if the key is present.
    Any,
    /// Our ETags in the list. Foreign ones never match, so they are left out.
    Listed(Vec<Etag>),
    /// One version without quotes, as in a body.
    Bare(Etag),
}

impl Etag {
    /// Returns None for the entries of a store without versions.
    pub fn new(version: Version, is_of_bytes: bool) -> Option<Self> {
        (version != Version::Unversioned).then_some(Self { version, is_of_bytes })
    }

    /// Parses the text between the quotes. Returns None for a foreign tag.
    fn parse(text: &str) -> Option<Self> {
        let uncoded = CODING_SUFFIXES.iter().find_map(|coding| text.strip_suffix(coding));
        let text = uncoded.map_or(text, |text| text.trim_end_matches('-'));
        let of_bytes = text.strip_suffix(BYTES_SUFFIX);
        Self::new(Version::parse(of_bytes.unwrap_or(text)).ok()?, of_bytes.is_some())
    }
}

impl fmt::Display for Etag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}{}\"", self.version, if self.is_of_bytes { BYTES_SUFFIX } else { "" })
    }
}

impl Conditions {
    pub fn of(headers: &HeaderMap) -> Result<Self> {
        let if_match = Tags::parse(headers, &IF_MATCH)?;
        Ok(Self { if_match, if_none_match: Tags::parse(headers, &IF_NONE_MATCH)? })
    }

    pub const fn are_absent(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Returns true if the conditions depend on the version of an entry, not only on its presence.
    pub fn name_versions(&self) -> bool {
        [&self.if_match, &self.if_none_match]
            .into_iter()
            .flatten()
            .any(|it| !it.listed().is_empty())
    }

    /// Returns 412 or 304 if a condition fails for a representation that exists and has this ETag.
    pub fn answer_read(&self, etag: Option<Etag>) -> Option<Response<Body>> {
        let version = etag.map_or(Version::Unversioned, |etag| etag.version);
        if self.if_match.as_ref().is_some_and(|tags| !tags.match_version(Some(version))) {
            let error = Error::conflict("If-Match does not name the current ETag; read without it");
            let error = match etag {
                Some(_) => error.with_detail("version", version.to_string()),
                None => error,
            };
            return Some(failure_response(StatusCode::PRECONDITION_FAILED, &error.into()));
        }

        // 304 means that the client has this very representation, so the version is not enough.
        let is_known = match self.if_none_match.as_ref()? {
            Tags::Any => true,
            tags => etag.is_some_and(|etag| tags.listed().contains(&etag)),
        };
        is_known.then(|| with_etag(response(StatusCode::NOT_MODIFIED, Body::empty()), etag))
    }

    /// Returns true if a write may replace this version. None means that the key is absent.
    pub fn allow(&self, current: Option<Version>) -> bool {
        self.if_match.as_ref().is_none_or(|tags| tags.match_version(current))
            && !self.if_none_match.as_ref().is_some_and(|tags| tags.match_version(current))
    }

    /// Returns the condition of a store that means the same, if there is one.
    pub fn for_store(&self) -> Option<Condition> {
        match (&self.if_match, &self.if_none_match) {
            (None, None) => Some(Condition::None),
            (None, Some(Tags::Any)) => Some(Condition::Absent),
            (None, Some(tags)) if tags.listed().is_empty() => Some(Condition::None),
            // The store rejects a version of another kind of store. As an ETag, that only does not match.
            (Some(Tags::Bare(only)), None) => Some(Condition::Version(only.version)),
            (Some(tags), None) => match tags.listed() {
                [only] if only.version.is_numbered() => Some(Condition::Version(only.version)),
                _ => None,
            },
            _ => None,
        }
    }
}

impl Tags {
    /// Reads a header. A malformed one is an error, because it must not allow a write by accident.
    fn parse(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>> {
        if !headers.contains_key(name) {
            return Ok(None);
        }
        let items = list(headers, name);
        if items.is_empty() || headers.get_all(name).iter().any(|line| line.is_empty()) {
            return Err(empty(&format!("the header {name}")));
        }
        if items.iter().all(|item| item == "*") {
            return Ok(Some(Self::Any));
        }
        if let [only] = &items[..]
            && let Ok(version) = Version::parse(only)
        {
            return Ok(Some(Self::Bare(Etag { version, is_of_bytes: false })));
        }

        let mut tags = Vec::new();
        for item in &items {
            let strong = item.strip_prefix("W/").unwrap_or(item);
            let quoted = strong.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
            match (quoted, Etag::parse(quoted.unwrap_or(strong))) {
                (_, Some(tag)) => tags.push(tag),
                (Some(""), _) => return Err(empty(&format!("an ETag in the header {name}"))),
                // Whoever writes `"*"` means `*`. As a foreign tag, it would let a write replace a lock.
                (Some(foreign), _) if foreign != "*" && !foreign.contains('"') => {}
                _ => {
                    return Err(Error::invalid(format!(
                        "{name}: {item:?} is not a version or an ETag; send ETags in their quotes, \
                         or only * without quotes"
                    )));
                }
            }
        }
        Ok(Some(Self::Listed(tags)))
    }

    fn listed(&self) -> &[Etag] {
        match self {
            Self::Any => &[],
            Self::Listed(tags) => tags,
            Self::Bare(tag) => std::slice::from_ref(tag),
        }
    }

    /// Returns true if a tag names any representation of this version. None means an absent key.
    fn match_version(&self, current: Option<Version>) -> bool {
        match self {
            Self::Any => current.is_some(),
            tags => tags.listed().iter().any(|tag| Some(tag.version) == current),
        }
    }
}

pub(super) fn with_etag(response: Response<Body>, etag: Option<Etag>) -> Response<Body> {
    match etag {
        Some(etag) => with_header(response, ETAG, &etag.to_string()),
        None => response,
    }
}
