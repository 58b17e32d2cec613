//! Recognizes the events that concern something that is stuck.
//!
//! A check of progress fails long after its cause, when the latest events are about other things. So
//! the check names what is stuck, and the report shows the last event that concerned it.

use plimsoll::explain;

use super::timeline::Event;
use crate::names::{NodeName, parse_node};
use crate::promises::{LAST, WITNESS};
use crate::trace::Importance;

/// A check's request for the last event about something.
pub(super) struct LastEvent<'a> {
    /// Node among whose events to search, or None for all events.
    node: Option<u8>,
    /// Words in the text of an event, or the name of a part of a state. Empty for the node itself.
    subject: &'a str,
}

impl<'a> LastEvent<'a> {
    /// Returns the requests in the details of a violation.
    pub fn all_in(details: &'a str) -> Vec<Self> {
        details.lines().filter_map(Self::parse).collect()
    }

    fn parse(line: &'a str) -> Option<Self> {
        let (place, subject) = line.strip_prefix(WITNESS)?.strip_prefix(LAST)?.split_once(':')?;
        let node = place.strip_prefix(" at ").and_then(|name| parse_node(name).ok());
        Some(Self { node, subject: subject.trim() })
    }

    /// Returns the position of the wanted event, and what a report says about it.
    pub fn find(&self, events: &[Event], rows: &[explain::Event]) -> Option<(usize, String)> {
        let is_at_node = |event: &Event| self.node.is_none() || event.node == self.node;
        let lane = self.node.map(|node| NodeName(node).to_string());
        if self.subject.is_empty() {
            let is_telling =
                |event: &Event| is_at_node(event) && event.importance >= Importance::Normal;
            return Some((
                events.iter().rposition(is_telling)?,
                format!("the last event of {}", lane?),
            ));
        }

        // A change says more than a mention. It names its node, because a fault can change any node.
        for (position, row) in rows.iter().enumerate().rev() {
            for (changed_lane, name, value) in &row.changes {
                if name == self.subject && lane.as_ref().is_none_or(|lane| lane == changed_lane) {
                    let value = if value.is_empty() { "nothing" } else { value };
                    return Some((position, format!("the last change of `{name}`, to {value}")));
                }
            }
        }
        let position = (0..rows.len())
            .rfind(|at| is_at_node(&events[*at]) && has_words(&rows[*at].text, self.subject))?;
        Some((position, "the last such event".to_owned()))
    }
}

/// Returns true if the words occur as a whole: `watch 1` does not occur in `watch 12`.
fn has_words(text: &str, words: &str) -> bool {
    text.match_indices(words).any(|(start, _)| {
        let continues_word = text[..start].ends_with(char::is_alphanumeric);
        let goes_on = text[start + words.len()..].starts_with(char::is_alphanumeric);
        !continues_word && !goes_on
    })
}
