//! Remembers what the first node reported for each log index, to compare later nodes with it.

/// Length to which the vector of values grows when the first value is inserted.
const INITIAL_LEN: usize = 1_024;

/// Remembers one value for each Raft log index, such as the entry's term. The first report of each
/// index wins.
#[derive(Debug)]
pub(super) struct FirstSeenByIndex<T> {
    values: Vec<Option<T>>,
}

impl<T> Default for FirstSeenByIndex<T> {
    fn default() -> Self {
        Self { values: Vec::new() }
    }
}

impl<T: Copy> FirstSeenByIndex<T> {
    /// Returns the value stored for a log index. If the index has no value yet, stores and
    /// returns `value`.
    pub fn get_or_insert(&mut self, log_index: u64, value: T) -> T {
        // If the vector is too short, grow it in large steps, so that we seldom have to resize it.
        let position = usize::try_from(log_index).expect("the log fits in memory");
        if self.values.len() <= position {
            let new_len = (position + 1).next_power_of_two().max(INITIAL_LEN);
            self.values.resize(new_len, None);
        }
        *self.values[position].get_or_insert(value)
    }

    pub fn forget_after(&mut self, log_index: u64) {
        let last_kept_position = usize::try_from(log_index).expect("the log fits in memory");
        self.values.truncate(last_kept_position + 1);
    }

    pub fn clear(&mut self) {
        self.values.clear();
    }
}
