//! The engine's state machine in a form that fits into the state of a model.
//!
//! `models/examples/own_protocol.rs` uses it to check a protocol of conditional writes.

use std::hash::{Hash, Hasher};

use plimsoll::clock::UnixMillis;
use plimsoll::entry::{Condition, Key, Version};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Command, KeyRef, QualifiedKey, StateMachine, Write};
use plimsoll::value::Encoded;

/// A `kv::StateMachine` that stores integers, and can be hashed. Cloning takes constant time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntegerStore {
    /// The state machine, for commands other than a put, such as transactions.
    pub machine: StateMachine,
}

impl IntegerStore {
    /// Returns the value and the version of a key, or None if the key is absent or has expired.
    ///
    /// # Panics
    /// Panics if the key is invalid, or if its value is not an integer.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<(i64, Version)> {
        let (keyspace, key) = parse_key(key);
        let record = self.machine.get(KeyRef::new(&keyspace, &key), self.machine.log_time())?;
        Some((record.value.decode().as_integer().expect("the value is an integer"), record.version))
    }

    /// Writes a key if the condition holds. Returns true if the key was written.
    ///
    /// # Panics
    /// Panics if the key is invalid.
    pub fn put(&mut self, key: &str, value: i64, condition: Condition) -> bool {
        let (keyspace, key) = parse_key(key);
        let key = QualifiedKey::new(&keyspace, &key);
        let value = Encoded::new(&value.into()).expect("an integer is small");
        let write = Write::Put { key, value, ttl: None, condition };
        let command = Command::new(Action::Write { write, make_room: false });

        // Zeros suffice: only sessions use the log index, and an old timestamp leaves log time unchanged.
        let (log_index, timestamp) = (0, UnixMillis(0));
        self.machine.apply(log_index, timestamp, &command).change.is_some()
    }
}

impl Default for IntegerStore {
    fn default() -> Self {
        let epoch = 1;
        Self { machine: StateMachine::new(epoch) }
    }
}

impl Hash for IntegerStore {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.machine.digest().hash(hasher);
    }
}

fn parse_key(key: &str) -> (Keyspace, Key) {
    (Keyspace::new("model").expect("the name is valid"), Key::new(key).expect("the key is valid"))
}
