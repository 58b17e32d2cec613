//! Commands on one store, such as `get` and `put`.
//!
//! Each command opens the store, runs one operation, closes the engine and prints the result. If the user
//! names a namespace of `KV`, the command continues in the module `kv`. The module `delete` implements
//! `delete --prefix`.

use std::pin::pin;

use super::args::{
    DeleteArgs, EntryArgs, FormatArgs, GetArgs, InfoArgs, KeyArgs, ListArgs, PositionArgs, PutArgs,
    SetArgs, Target, ValueArgs, WatchArgs,
};
use super::input::value_bytes;
use super::open_store::OpenStore;
use super::output::Listing;
use super::{Exit, absent, delete, kv, output, stdout};
use crate::adapters::json;
use crate::adapters::sql::payload;
use crate::core::types::entry::{Condition, Entry, ListQuery, PutOptions, Read, Ttl, Version};
use crate::core::types::error::Error;
use crate::core::types::limits::{PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX, PAYLOAD_BYTES_MAX};
use crate::core::types::value::Value;
use crate::stores::store::WatchQuery;

/// Runs `plimsoll get`.
pub async fn get(args: GetArgs) -> Result<Exit, Error> {
    let key = args.common.key()?;
    let id = match &args.common.store {
        Target::KvNamespace(_) if args.position.is_wanted => return Err(no_position()),
        Target::KvNamespace(name) => return kv::get(name, &key, &args).await,
        Target::Store(id) => id,
    };
    let read = read_entry(id, &key, &args.common, &args.position).await?;
    let value = &read.found.value;
    if args.raw {
        output::raw_value(value);
    } else {
        output::value(value, &args.common.format);
    }
    Ok(Exit::Done)
}

/// Runs `plimsoll entry`.
pub async fn entry(EntryArgs { common: args, position }: EntryArgs) -> Result<Exit, Error> {
    let key = args.key()?;
    let id = match &args.store {
        Target::KvNamespace(_) if position.is_wanted => return Err(no_position()),
        Target::KvNamespace(name) => return kv::entry(name, &key, &args).await,
        Target::Store(id) => id,
    };
    let read = read_entry(id, &key, &args, &position).await?;
    output::entry(&read.found, read.position, &args.format);
    Ok(Exit::Done)
}

/// Reads an entry that must be present, and prints the position of the read if the user wants it.
async fn read_entry(
    id: &str,
    key: &[u8],
    args: &KeyArgs,
    position_args: &PositionArgs,
) -> Result<Read<Entry>, Error> {
    let opened = OpenStore::open(&args.location, id).await?;
    let Read { found, position } = opened.store.read(text_of(key)?).await?;
    opened.close().await;
    print_position(position_args, position)?;
    Ok(Read { found: found.ok_or_else(|| absent(key))?, position })
}

fn print_position(args: &PositionArgs, position: Option<Version>) -> Result<(), Error> {
    if args.is_wanted {
        output::line(&position.ok_or_else(no_position)?.to_string());
    }
    Ok(())
}

fn no_position() -> Error {
    Error::invalid(
        "--position: the store reports none; use a store with watches, on nodes of this release",
    )
}

/// Runs `plimsoll set`.
pub async fn set(args: SetArgs) -> Result<Exit, Error> {
    let key = args.common.key()?;
    warn_if_key_ends_with_cr(&key);
    let id = match &args.common.store {
        Target::KvNamespace(name) => return kv::put(name, &key, &args.common, &args.value).await,
        Target::Store(id) => id,
    };
    let (value, ttl) = parse_value(&args.value, &args.common.format)?;
    let opened = OpenStore::open(&args.common.location, id).await?;
    opened.warn_if_in_memory();
    let options = PutOptions { ttl, condition: Condition::None };
    opened.store.put(text_of(&key)?, value, options).await?;
    opened.close().await;
    // As in Lua, a successful `set` returns true.
    Ok(output::answer(true))
}

/// Runs `plimsoll put`.
pub async fn put(args: PutArgs) -> Result<Exit, Error> {
    let key = args.common.key()?;
    warn_if_key_ends_with_cr(&key);
    let id = match &args.common.store {
        Target::KvNamespace(_) if args.if_absent || args.if_version.is_some() => {
            return Err(kv::conditions_unsupported());
        }
        Target::KvNamespace(name) => return kv::put(name, &key, &args.common, &args.value).await,
        Target::Store(id) => id,
    };
    let (value, ttl) = parse_value(&args.value, &args.common.format)?;
    let condition = match (args.if_absent, &args.if_version) {
        (true, Some(_)) => {
            return Err(Error::invalid("--if-absent and --if-version exclude each other"));
        }
        (true, None) => Condition::Absent,
        (false, Some(version)) => Condition::Version(Version::parse(version)?),
        (false, None) => Condition::None,
    };
    let opened = OpenStore::open(&args.common.location, id).await?;
    opened.warn_if_in_memory();
    let options = PutOptions { ttl, condition };
    let entry = opened.store.put(text_of(&key)?, value, options).await?;
    opened.close().await;
    output::entry(&entry, None, &args.common.format);
    Ok(Exit::Done)
}

/// Runs `plimsoll has`.
pub async fn has(args: KeyArgs) -> Result<Exit, Error> {
    let key = args.key()?;
    let id = match &args.store {
        Target::KvNamespace(name) => return kv::has(name, &key, &args).await,
        Target::Store(id) => id,
    };
    let opened = OpenStore::open(&args.location, id).await?;
    let is_present = opened.store.has(text_of(&key)?).await?;
    opened.close().await;
    Ok(output::answer(is_present))
}

/// Runs `plimsoll delete`.
pub async fn delete(args: DeleteArgs) -> Result<Exit, Error> {
    if let Some(prefix) = args.prefix()? {
        return delete::delete_prefix(&args, prefix).await;
    }
    let key = args.key()?;
    let id = match &args.store {
        Target::KvNamespace(_) if args.if_version.is_some() => {
            return Err(kv::conditions_unsupported());
        }
        Target::KvNamespace(name) => return kv::delete(name, &key, &args).await,
        Target::Store(id) => id,
    };
    let if_version = args.if_version.as_deref().map(Version::parse).transpose()?;
    let opened = OpenStore::open(&args.location, id).await?;
    opened.warn_if_in_memory();
    let was_present = opened.store.delete(text_of(&key)?, if_version).await?;
    opened.close().await;
    Ok(output::answer(was_present))
}

/// Runs `plimsoll list`. It reads and prints page by page, because a store may be larger than the memory.
pub async fn list(args: ListArgs) -> Result<Exit, Error> {
    let id = match &args.store {
        Target::KvNamespace(_) if args.position.is_wanted => return Err(no_position()),
        Target::KvNamespace(name) => return kv::list(name, &args).await,
        Target::Store(id) => id,
    };
    let mut query = ListQuery::new().prefix(args.prefix()?).after(args.after.as_encoded_bytes());
    let mut left = args.entries_max(PAGE_ITEMS_DEFAULT);
    let opened = OpenStore::open(&args.location, id).await?;
    let mut listing = Listing::for_store(&args.format);
    // A watch after the position of the first page misses no change of any page.
    let mut first_position = None;
    loop {
        query = query.limit(left.min(PAGE_ITEMS_MAX));
        let Read { found: page, position } = opened.store.read_page(&query).await?;
        if first_position.is_none() {
            print_position(&args.position, position)?;
        }
        let position = *first_position.get_or_insert(position);
        listing.print_entries(&page.items);
        left -= page.items.len();
        if !page.has_more || left == 0 || stdout::has_failed() {
            listing.end_entries(&page.cursor, page.has_more, position);
            break;
        }
        query = query.after(page.cursor);
    }
    opened.close().await;
    Ok(Exit::Done)
}

/// Runs `plimsoll watch`.
pub async fn watch(args: WatchArgs) -> Result<Exit, Error> {
    let Target::Store(id) = &args.store else {
        return Err(Error::invalid("watch needs a store; a namespace of KV can't be watched"));
    };
    let after = args.after.as_deref().map(Version::parse).transpose()?;
    let opened = OpenStore::open(&args.location, id).await?;
    let query = WatchQuery { prefix: args.prefix.into_encoded_bytes(), after };
    let mut watch = opened.store.watch(&query).await?;
    output::progress("watching; Ctrl-C ends it");
    let mut pipe_closed = pin!(stdout::pipe_closed());
    let mut changes_left = args.count.unwrap_or(u64::MAX);
    while changes_left > 0 && !stdout::has_failed() {
        let next = tokio::select! {
            next = watch.next(None) => next?,
            // If the system provides no Ctrl-C handler, the user has to kill the process.
            Ok(()) = tokio::signal::ctrl_c() => None,
            () = &mut pipe_closed => None,
        };
        let Some(change) = next else { break };
        output::print_change(&change, &args.format);
        changes_left -= 1;
    }
    opened.close().await;
    Ok(Exit::Done)
}

/// Runs `plimsoll info`.
pub async fn info(args: InfoArgs) -> Result<Exit, Error> {
    let Target::Store(id) = &args.store else {
        return Err(Error::invalid("info needs a store; a namespace of KV has no info"));
    };
    let opened = OpenStore::open(&args.location, id).await?;
    let info = opened.store.info()?;
    opened.close().await;
    output::print_info(&info, &args.format);
    Ok(Exit::Done)
}

/// Warns about a key with a carriage return at its end. A script has probably read it from a Windows text
/// file.
pub fn warn_if_key_ends_with_cr(key: &[u8]) {
    if key.ends_with(b"\r") {
        output::warning(
            "the key ends with a carriage return, as each line of a file from Windows does",
        );
    }
}

/// Returns the key as text, or an error if it is not UTF-8. Only `KV` namespaces accept other keys.
pub fn text_of(key: &[u8]) -> Result<&str, Error> {
    std::str::from_utf8(key).map_err(|error| {
        Error::invalid(format!(
            "the key is not UTF-8 (bad byte at {}); only a namespace of KV has such keys",
            error.valid_up_to()
        ))
    })
}

/// Returns the value to write and its time to live.
fn parse_value(args: &ValueArgs, format: &FormatArgs) -> Result<(Value, Option<Ttl>), Error> {
    if args.expiration.is_some() || args.metadata.is_some() {
        return Err(Error::invalid(
            "--expiration and --metadata are for namespaces of KV: write kv:NAMESPACE for the store",
        ));
    }
    // JSON can be much longer than its value.
    let bytes = value_bytes(args, format, PAYLOAD_BYTES_MAX)?;
    let value = if format.json { value_of_json(&bytes)? } else { bytes.into() };
    let ttl = args.ttl.map(Ttl::from_seconds).transpose()?.flatten();
    Ok((value, ttl))
}

fn value_of_json(text: &[u8]) -> Result<Value, Error> {
    let in_value =
        |error: Error| Error::invalid(error.message().to_owned()).context("the value of --json");
    let value = payload::decode_input(text).map_err(in_value).map_err(|error| {
        let is_word = text.first().is_some_and(u8::is_ascii_alphabetic) && text != b"null";
        let advice = "; to store a string, leave out --json, or quote it: '\"hello\"'";
        if is_word { Error::invalid(format!("{}{advice}", error.message())) } else { error }
    })?;
    json::check_numbers(&String::from_utf8_lossy(text)).map_err(in_value)?;
    Ok(value)
}
