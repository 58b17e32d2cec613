//! Remembers what the first node reported for each log index, to compare later nodes with it.

const INITIAL_LEN: usize = 1_024;

/// Stores the first value that any node reports for each log index, to compare other nodes with it.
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
    pub fn get_or_insert(&mut self, log_index: u64, value: T) -> T {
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
