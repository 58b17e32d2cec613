//! The media types that a client accepts (RFC 9110, section 12.5.1).

use hyper::HeaderMap;
use hyper::header::ACCEPT;

use super::input::list;

/// Media ranges of the header `Accept` in lower case, each with its weight in thousandths.
pub(super) struct Accept(Vec<(String, u16)>);

/// How much a client wants a media type. Of two types with the same weight, a named one ranks higher
/// than one that a wildcard covers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Preference {
    weight: u16,
    pub is_named: bool,
}

impl Accept {
    /// Reads the header, and skips malformed ranges. Without any range, the client accepts all types.
    pub fn of(headers: &HeaderMap) -> Self {
        let ranges: Vec<_> = list(headers, &ACCEPT).iter().filter_map(|it| parse(it)).collect();
        Self(if ranges.is_empty() { vec![("*/*".to_owned(), 1000)] } else { ranges })
    }

    /// Returns None if the client does not accept the type. The most specific range decides.
    pub fn preference(&self, media_type: &str) -> Option<Preference> {
        let (family, _) = media_type.split_once('/')?;
        let weight_of = |range: &str| {
            let matching = self.0.iter().filter(|(other, _)| other == range);
            Some(Preference {
                weight: matching.map(|it| it.1).max()?,
                is_named: range == media_type,
            })
        };
        let ranges = [media_type, &format!("{family}/*"), "*/*"];
        ranges.into_iter().find_map(weight_of).filter(|preference| preference.weight > 0)
    }
}

/// Parses an item such as `text/plain; charset=utf-8; q=0.5`. Only the parameter `q` counts.
fn parse(item: &str) -> Option<(String, u16)> {
    let item = item.to_ascii_lowercase();
    let mut parts = item.split(';').map(str::trim);
    let range = parts.next().filter(|range| range.contains('/'))?;
    let weight: f32 = parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1").parse().ok()?;
    (0.0..=1.0).contains(&weight).then(|| (range.to_owned(), (weight * 1000.0).round() as u16))
}
