//! Computes the result of an append, without building the new text.
//!
//! A text matters only if it is a prefix of some value in the history. Each such prefix has a
//! number, and all other texts count as [`UNSEEN`].

use std::collections::BTreeMap;
use std::sync::Arc;

use super::names::{UNSEEN, ValueId};
use crate::core::types::value::Value;

/// Number of the empty text, which an absent key holds.
const EMPTY: ValueId = UNSEEN - 1;

#[derive(Default)]
pub(super) struct Texts {
    values: Vec<Arc<Value>>,
    /// For each prefix and next byte, the longer prefix. A whole value keeps its own number.
    extensions: BTreeMap<(ValueId, u8), ValueId>,
}

impl Texts {
    /// Numbers the prefixes of the values. The number of a value is its index.
    pub fn new(values: &[Arc<Value>]) -> Self {
        let mut texts: Vec<_> = (0..).zip(values.iter().map(|value| bytes_of(value))).collect();
        // A text must get its own number before a longer text numbers it as a prefix.
        texts.sort_by_key(|(_, text)| text.len());

        let mut extensions = BTreeMap::new();
        for (id, text) in texts {
            let Some((last, start)) = text.split_last() else { continue };
            let mut prefix = EMPTY;
            for byte in start {
                let unused_id = (values.len() + extensions.len()) as ValueId;
                prefix = *extensions.entry((prefix, *byte)).or_insert(unused_id);
            }
            extensions.insert((prefix, *last), id);
        }
        Self { values: values.to_vec(), extensions }
    }

    /// Returns the value of a key after an append. None stands for an absent key.
    pub fn append(
        &self,
        old: Option<ValueId>,
        suffix: ValueId,
        steps_taken: &mut usize,
    ) -> Option<ValueId> {
        let mut text = old.unwrap_or(EMPTY);
        for byte in bytes_of(&self.values[suffix as usize]) {
            *steps_taken += 1;
            let Some(longer) = self.extensions.get(&(text, *byte)) else { return Some(UNSEEN) };
            text = *longer;
        }
        (text != EMPTY).then_some(text)
    }
}

fn bytes_of(value: &Value) -> &[u8] {
    value.as_str().unwrap_or_default().as_bytes()
}
