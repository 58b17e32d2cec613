//! Gives the memory of deleted entries back to the system.
//!
//! glibc does that by itself only at the end of its heap, so one live block keeps all below it.

use std::sync::atomic::{AtomicU64, Ordering};

/// Size by which the data has to shrink to be worth a walk through the heap, in bytes.
const WORTH_TRIMMING_BYTES: u64 = 16 << 20;

/// A trim is repeated twice, after this many looks each, because a log and its snapshot let go of values later.
const LOOKS_BETWEEN_TRIMS: u64 = 30;

#[derive(Default)]
pub(crate) struct HeapTrimmer {
    /// Greatest size of the data since it has last shrunk, in bytes.
    peak: AtomicU64,
    looks_left: AtomicU64,
}

impl HeapTrimmer {
    /// Trims the heap in the background whenever the data has shrunk by a quarter. Calls `defragment` before.
    pub fn observe(&self, bytes: u64, defragment: impl FnOnce()) {
        let peak = self.peak.load(Ordering::Relaxed).max(bytes);
        let has_shrunk = peak - bytes >= WORTH_TRIMMING_BYTES.max(peak / 4);
        self.peak.store(if has_shrunk { bytes } else { peak }, Ordering::Relaxed);
        let looks_left = match has_shrunk {
            true => 2 * LOOKS_BETWEEN_TRIMS + 1,
            false => self.looks_left.load(Ordering::Relaxed).saturating_sub(1),
        };
        self.looks_left.store(looks_left, Ordering::Relaxed);
        let is_due = looks_left % LOOKS_BETWEEN_TRIMS == 1;
        if is_due {
            defragment();
        }
        #[cfg(all(target_os = "linux", target_env = "gnu", not(madsim)))]
        if is_due {
            #[expect(unsafe_code, reason = "the function has no preconditions")]
            let trim = || _ = unsafe { libc::malloc_trim(0) };
            match tokio::runtime::Handle::try_current() {
                Ok(runtime) => drop(runtime.spawn_blocking(trim)),
                Err(_) => trim(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::{Action, Command, QualifiedKey, StateMachine, Write};
    use crate::core::types::entry::Condition;
    use crate::core::types::value::Encoded;

    #[test]
    fn data_that_has_shrunk_causes_three_trims() {
        let (trimmer, mut trims) = (HeapTrimmer::default(), 0);
        for (mebibytes, expected) in [(100, 0), (80, 0), (70, 3), (70, 3), (10, 6), (0, 6)] {
            for _ in 0..100 {
                trimmer.observe(mebibytes << 20, || trims += 1);
            }
            assert_eq!(trims, expected, "{mebibytes} MiB");
        }
    }

    #[test]
    fn defragmented_machine_is_the_same() {
        let mut machine = StateMachine::new(1);
        for index in 2..30 {
            let key = QualifiedKey::from_checked(&format!("app\0é{}", index / 2));
            let value = Encoded::new(&"x".into()).unwrap();
            let write = match index % 2 {
                0 => Write::Put { key, value, ttl: None, condition: Condition::None },
                _ => Write::Delete { key, if_version: None },
            };
            let command = Command::new(Action::Write { write, make_room: false });
            assert!(machine.apply(index, machine.log_time(), &command).change.is_some());
        }
        let before = machine.clone();
        machine.defragment();
        assert_eq!(machine, before);
    }

    #[cfg(deliberate_bugs)]
    #[test]
    fn every_mutant_is_caught() {
        let tests = [data_that_has_shrunk_causes_three_trims, defragmented_machine_is_the_same];
        for mutant in crate::mutant::HEAP {
            crate::mutant::set(Some(mutant));
            let is_caught = tests.iter().any(|test| std::panic::catch_unwind(test).is_err());
            crate::mutant::set(None);
            assert!(is_caught, "{mutant}");
        }
    }
}
