//! Computes the result of an increment, as the number of a value.

use std::collections::BTreeMap;

use super::names::ValueId;

pub(super) struct Counts {
    /// For each value, its integer if it is one. Sums that no call has seen follow the history's values.
    integers: Vec<Option<i64>>,
    ids: BTreeMap<i64, ValueId>,
}

impl Counts {
    pub fn new(integers: &[Option<i64>]) -> Self {
        let ids = (0..).zip(integers).filter_map(|(id, integer)| Some(((*integer)?, id)));
        Self { integers: integers.to_vec(), ids: ids.collect() }
    }

    /// Returns None if `old` is not an integer, or if the sum overflows.
    pub fn add(&mut self, old: ValueId, by: ValueId) -> Option<ValueId> {
        let sum = sum_of(&self.integers, old, by)?;
        Some(*self.ids.entry(sum).or_insert_with(|| {
            self.integers.push(Some(sum));
            (self.integers.len() - 1) as ValueId
        }))
    }
}

pub(super) fn sum_of(integers: &[Option<i64>], old: ValueId, by: ValueId) -> Option<i64> {
    integers[old as usize]?.checked_add(integers[by as usize]?)
}
