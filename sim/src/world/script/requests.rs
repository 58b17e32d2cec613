//! Parses the lines for gets, listings, watches, sessions and the writes of a session.

use plimsoll::check::history;
use plimsoll::entry::{self, Condition, Key, ListQuery, PutOptions, Ttl, Version};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::Increment;
use plimsoll::raft::MemberChange;

use super::parse_number;

/// Request of a script's client.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Put(i64, Option<Ttl>),
    Read,
    Change(Vec<MemberChange>),
    /// A get or a listing.
    Query(Keyspace, history::Request),
    Watch(Keyspace),
    /// The command that advances log time and removes expired entries.
    Advance,
    /// Opens a session for the client with this number.
    OpenSession(u8),
    /// Opens this many sessions, which no client uses.
    OpenIdleSessions(u16),
    Write(SessionWrite),
}

/// One arrival of a write that belongs to a session.
#[derive(Clone, Debug)]
pub(crate) struct SessionWrite {
    pub client: u8,
    pub seq: u64,
    /// Lowest sequence number that the client may still retry.
    pub low: u64,
    pub keyspace: Keyspace,
    /// Steps of the write. In their conditions, epoch 1 stands for the cluster's first epoch, 2 for the next, and so on.
    pub steps: Vec<entry::Operation>,
    /// True if the write first removes expired entries, as in a full store.
    pub makes_room: bool,
    pub is_response_lost: bool,
}

/// Parses the words after the node. Returns None if they describe another kind of line.
pub(super) fn parse(words: &[&str]) -> Result<Option<Operation>, String> {
    Ok(Some(match words {
        ["gets", key] => {
            let (keyspace, key) = parse_key(key)?;
            Operation::Query(keyspace, history::Request::Entry(key))
        }
        ["lists", keyspace, "limit", limit, rest @ ..] if matches!(rest, [] | ["after", _]) => {
            let cursor = rest.last().copied().unwrap_or_default();
            let query = ListQuery::new().limit(parse_number(limit)?).after(cursor);
            Operation::Query(parse_keyspace(keyspace)?, history::Request::list(query))
        }
        ["watches", keyspace] => Operation::Watch(parse_keyspace(keyspace)?),
        ["advances", "log", "time"] => Operation::Advance,
        ["opens", "a", "session", "for", client] => Operation::OpenSession(parse_client(client)?),
        ["opens", count, "sessions"] => Operation::OpenIdleSessions(parse_number(count)?),
        ["receives", "write", seq, "of", client, "oldest", low, rest @ ..] => {
            let answered_steps = rest.strip_suffix(&["response", "lost"]);
            let rest = answered_steps.unwrap_or(rest);
            let steps_after_room = rest.strip_prefix(&["make", "room", "and"]);
            let steps =
                steps_after_room.unwrap_or(rest).split(|word| *word == "and").map(parse_step);
            let (keyspaces, steps): (Vec<_>, _) = steps.collect::<Result<_, _>>()?;
            if keyspaces.iter().any(|keyspace| *keyspace != keyspaces[0]) {
                return Err("a write has several keyspaces; use only one".to_owned());
            }
            if keyspaces.len() > 1 && rest.contains(&"increment") {
                return Err("a transaction has an increment; make it a write of its own".to_owned());
            }
            Operation::Write(SessionWrite {
                client: parse_client(client)?,
                seq: parse_number(seq)?,
                low: parse_number(low)?,
                keyspace: keyspaces[0].clone(),
                steps,
                makes_room: steps_after_room.is_some(),
                is_response_lost: answered_steps.is_some(),
            })
        }
        _ => return Ok(None),
    }))
}

fn parse_step(words: &[&str]) -> Result<(Keyspace, entry::Operation), String> {
    let unknown = || {
        let forms = "put KEY VALUE [ttl MS], delete KEY or check KEY, and then optionally if absent \
            or if version EPOCH-REVISION; or use increment KEY NUMBER [ttl MS] [keeping the deadline]";
        format!("unknown step {:?}; use {forms}", words.join(" "))
    };
    let (action, condition) = match words {
        // A command carries an increment as a put with a reserved condition.
        ["increment", ..] => match words.strip_suffix(&["keeping", "the", "deadline"]) {
            Some(action) => (action, Increment::condition(true)),
            None => (words, Increment::condition(false)),
        },
        [action @ .., "if", "absent"] => (action, Condition::Absent),
        [action @ .., "if", "version", version] => {
            let (epoch, revision) = version.split_once('-').ok_or_else(unknown)?;
            let (epoch, revision) = (parse_number(epoch)?, parse_number(revision)?);
            (action, Condition::Version(Version::Numbered { epoch, revision }))
        }
        action => (action, Condition::None),
    };
    let [verb, key, arguments @ ..] = action else { return Err(unknown()) };
    let (keyspace, key) = parse_key(key)?;
    let step = match (*verb, arguments, condition) {
        ("put" | "increment", [value] | [value, "ttl", _], _) => {
            let ttl_ms = parse_number(arguments.get(2).unwrap_or(&"0"))?;
            let ttl = Ttl::from_ms(ttl_ms).map_err(|error| error.to_string())?;
            let value = parse_number::<i64>(value)?.into();
            entry::Operation::Put { key, value, options: PutOptions { ttl, condition } }
        }
        ("delete", [], Condition::None) => entry::Operation::Delete { key, if_version: None },
        ("delete", [], Condition::Version(version)) => {
            entry::Operation::Delete { key, if_version: Some(version) }
        }
        ("check", [], Condition::Absent | Condition::Version(_)) => {
            entry::Operation::Check { key, condition }
        }
        _ => return Err(unknown()),
    };
    Ok((keyspace, step))
}

fn parse_key(word: &str) -> Result<(Keyspace, Key), String> {
    let invalid = || format!("invalid key {word:?}; use KEYSPACE/KEY");
    let (keyspace, key) = word.split_once('/').ok_or_else(invalid)?;
    Ok((parse_keyspace(keyspace)?, Key::new(key).map_err(|error| error.to_string())?))
}

fn parse_keyspace(word: &str) -> Result<Keyspace, String> {
    Keyspace::new(word).map_err(|error| error.to_string())
}

fn parse_client(word: &str) -> Result<u8, String> {
    let number = word.strip_prefix('c').and_then(|number| number.parse().ok());
    number.ok_or_else(|| format!("invalid client {word:?}; use c0 to c255"))
}
