//! Names the kinds of Jepsen's histories that are not of registers.
//!
//! A file does not say which workload wrote it, so these names are guesses. They only word an error.

use serde_json::Value as Json;

use super::edn::name;

/// Each kind, with the words that occur in the names of its operations.
const KINDS: [(&str, &[&str]); 9] = [
    ("a bank history", &["transfer", "balance", "credit", "debit", "deposit", "withdraw"]),
    (
        "a queue history",
        &["enqueue", "dequeue", "drain", "push", "pop", "send", "poll", "subscribe", "assign"],
    ),
    ("a mutex history", &["acquire", "release", "lock", "unlock"]),
    ("a counter history", &["counter", "inc", "incr", "increment", "dec", "decr", "decrement"]),
    ("a set history", &["set", "insert", "remove"]),
    ("a set or counter history", &["add"]),
    ("a history of transactions", &["txn"]),
    ("a broadcast history", &["broadcast"]),
    ("a history of unique ids", &["generate"]),
];

/// Says that a history of this kind cannot be checked.
pub(super) fn refusal(kind: &str) -> String {
    format!(
        "this looks like {kind}; only registers can be checked, with read, write, cas, get, put and \
         append of text"
    )
}

/// Returns the kind of history that has an operation of this name.
pub(super) fn of_function(function: &str) -> Option<&'static str> {
    let has_word = |words: &[&str]| function.split(['-', '_']).any(|word| words.contains(&word));
    // A plain `set` is as likely to be the write of a register.
    KINDS.iter().find(|(_, words)| function != "set" && has_word(words)).map(|(kind, _)| *kind)
}

/// Returns the kind of history, if the value is a transaction such as `[[:r 1 nil] [:w 1 2]]`.
pub(super) fn of_transaction(value: &Json) -> Option<&'static str> {
    let mut kind = None;
    for operation in value.as_array()? {
        let [function, _, argument] = operation.as_array()?.as_slice() else { return None };
        kind = match name(function)? {
            "append" => Some("a list-append history"),
            "r" if argument.is_array() => Some("a list-append history"),
            "r" | "w" | "read" | "write" => {
                kind.or(Some("a history of transactions (rw-register)"))
            }
            _ => return None,
        };
    }
    kind
}

/// Returns the refusal of a history whose reads return collections like this one.
pub(super) fn of_reads(value: &Json) -> String {
    let (collection, kind) = match value {
        Json::Object(_) => ("maps", "a bank history"),
        _ => ("lists or sets", "a set or list history"),
    };
    format!("the reads return {collection}, but no call writes one: {}", refusal(kind))
}
