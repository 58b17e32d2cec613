//! `plimsoll copy`: copies entries between stores and namespaces of `KV`.
//!
//! Entries are copied in the order of their keys, and those of a Raft or SQL store as they were at one moment.
//! The command reads back each entry that it has written, and stops if the entry differs. Copies keep the
//! deadline but get a new version, because a version identifies a single write.
//!
//! The command stops before an entry that the target can't store exactly: a key or value that a store does
//! not accept, metadata on the way into a store, or a value on the way into a namespace that JSON can't
//! represent. A string becomes the bytes of a `KV` value, and back. Any other value becomes JSON text, as in
//! `kv:put`.
//!
//! If a copy stops early, the user can continue from the cursor that the command printed last on standard
//! error. Each entry is written completely or not at all, and copying an entry twice does no harm.

use futures_util::future::join_all;

use super::endpoint::{ConvertedEntry, Endpoint, Item, Opened, TargetClock};
use super::entries;
use super::old_entries::{Move, waits_for_old_data};
use super::tokens::raise_tokens;
use crate::core::types::clock::{Clock, UnixMillis};
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::quote::shell_word;
use crate::core::types::value::Value;
use crate::stores::engine::Plimsoll;
use crate::stores::store::RawWallClock;
use crate::tools::cli::args::{CopyArgs, Target};
use crate::tools::cli::{Exit, output};

/// Runs `plimsoll copy`.
pub async fn copy(args: CopyArgs) -> Result<Exit> {
    let mut opened = Opened::new(&args.location, &[&args.from, &args.to]).await?;
    check_endpoints(&opened.engine, &args)?;
    let cursor = args.after.as_encoded_bytes().to_vec();
    let mut copy = Copy {
        source: opened.open_endpoint(&args.from).await?,
        target: opened.open_endpoint(&args.to).await?,
        clock: TargetClock::default(),
        is_dry_run: args.dry_run,
        progress: Progress { cursor, ..Progress::default() },
    };
    if !args.dry_run {
        copy.target.warn_if_in_memory(&opened.engine).await;
    }
    let mut moved = None;
    if let Some(twin) = opened.twin_of_source().await? {
        moved = Move::find(&args, &copy.source, &twin).await?;
        copy.target = twin;
    }
    let mut result = copy.run(args.prefix.as_encoded_bytes()).await;
    if let Some(moved) = moved.filter(|_| result.is_ok() && !args.dry_run) {
        result = moved.finish(&args).await;
        if result.is_err() {
            // No entry is left to copy, so the report must not offer to resume.
            copy.progress.cursor.clear();
        }
    }
    if result.is_ok() && copy.progress.cursor.is_empty() {
        copy.source.warn_if_empty(&args.from, &args.location).await;
    }
    opened.close().await;
    copy.report(&args, result)
}

/// Rejects a copy that would read its own writes.
fn check_endpoints(engine: &Plimsoll, args: &CopyArgs) -> Result<()> {
    // The configuration can bind `KV` to a store, which then contains all namespaces.
    let containing_store = |endpoint: &Target| match (endpoint, engine.config().kv()) {
        (Target::KvNamespace(_), Some(entry)) => Some(Target::Store(entry.store().to_string())),
        _ => None,
    };
    let (from, to) = (&args.from, &args.to);
    if from == to {
        return Err(Error::invalid(format!("{from} can't be copied to itself")));
    }
    if containing_store(from).as_ref() == Some(to) || containing_store(to).as_ref() == Some(from) {
        return Err(Error::invalid(format!(
            "{from} can't be copied to {to}: the store contains the namespace"
        )));
    }
    Ok(())
}

struct Copy {
    source: Endpoint,
    target: Endpoint,
    clock: TargetClock,
    is_dry_run: bool,
    progress: Progress,
}

/// What has become of one entry.
enum Copied {
    Written { replaces: bool },
    Expired,
}

/// Progress of a copy.
#[derive(Default)]
struct Progress {
    copied: usize,
    expiring: usize,
    expired: usize,
    replaced: usize,
    cursor: Vec<u8>,
    /// Cursor that skips the entry at which the copy failed, if the target cannot store that entry.
    skip_cursor: Option<Vec<u8>>,
}

impl Copy {
    async fn run(&mut self, prefix: &[u8]) -> Result<()> {
        if !self.is_dry_run {
            raise_tokens(&self.target, Some(&self.source)).await?;
        }
        let mut pages = self.source.pages(prefix, &self.progress.cursor).await?;
        let mut is_first_page = true;
        while let Some(items) = pages.next().await? {
            if !std::mem::take(&mut is_first_page) {
                output::progress(&self.progress.message(self.is_dry_run));
            }
            for items in items.chunks(self.target.concurrent_copies()) {
                self.copy_items(items).await?;
            }
        }
        Ok(())
    }

    /// Copies entries at the same time, and advances the cursor up to the first one that fails.
    async fn copy_items(&mut self, items: &[Item]) -> Result<()> {
        // Nothing is written behind an entry that the target can't store.
        let mut conversions = Vec::new();
        for item in items {
            let converted = match self.clock.has_expired(item, &self.target).await {
                Ok(true) => Ok(None),
                Ok(false) => self.target.convert(item).map(Some),
                Err(error) => Err(error),
            };
            let has_failed = converted.is_err();
            conversions.push(converted);
            if has_failed {
                break;
            }
        }
        let copies =
            items.iter().zip(conversions).map(async |(item, converted)| match converted? {
                Some(converted) => self.copy_item(item, &converted).await,
                None => Ok(Copied::Expired),
            });
        let results = join_all(copies).await;

        for (item, result) in items.iter().zip(results) {
            let cursor = self.source.cursor_after(&item.key);
            match result {
                Ok(Copied::Expired) => self.progress.expired += 1,
                Ok(Copied::Written { replaces }) => {
                    self.progress.copied += 1;
                    self.progress.expiring += usize::from(item.expires_at.is_some());
                    self.progress.replaced += usize::from(replaces);
                }
                Err(error) => {
                    // If the target can't store the entry, offer the user a cursor that skips the
                    // entry.
                    if error.kind() == ErrorKind::Invalid && !waits_for_old_data(&error) {
                        self.progress.skip_cursor = Some(cursor);
                    }
                    let key = Value::from(&item.key[..]);
                    return Err(error.context(format_args!("key {key:?}")));
                }
            }
            self.progress.cursor = cursor;
        }
        Ok(())
    }

    async fn copy_item(&self, item: &Item, converted: &ConvertedEntry) -> Result<Copied> {
        // A dry run also reads the entry, because this checks the key by the rules of the target.
        let replaces = self.read_target(converted).await?.is_some();
        if !self.is_dry_run {
            self.target.write(std::slice::from_ref(converted)).await?;
            self.verify(converted, item.expires_at).await?;
        }
        Ok(Copied::Written { replaces })
    }

    async fn read_target(&self, entry: &ConvertedEntry) -> Result<Option<Item>> {
        match self.target.read(entry).await {
            // A CRDT store whose setting `durable` has changed reports an absent key in this way.
            Err(error) if waits_for_old_data(&error) => Ok(None),
            found => found,
        }
    }

    /// Reads back an entry, and returns an error if it differs from the written one.
    async fn verify(&self, written: &ConvertedEntry, expires_at: Option<UnixMillis>) -> Result<()> {
        let Some(found) = self.read_target(written).await? else {
            // The entry may have expired since the write.
            return match expires_at {
                Some(deadline) if deadline <= RawWallClock.now() => Ok(()),
                _ => Err(copy_differs("the entry is missing")),
            };
        };
        if !found.equals(written) {
            return Err(copy_differs("the value differs"));
        }
        let differs = match (found.expires_at, expires_at) {
            (None, None) => false,
            (Some(found), Some(wanted)) => found.0.abs_diff(wanted.0) > CLOCKS_APART_MS_MAX,
            _ => true,
        };
        if differs { Err(copy_differs("the time to live differs")) } else { Ok(()) }
    }

    fn report(&self, args: &CopyArgs, result: Result<()>) -> Result<Exit> {
        let Progress { copied, expiring, expired, replaced, .. } = self.progress;
        let (from, to) = (&args.from, &args.to);
        if expired > 0 {
            output::warning(&format!(
                "skipped {} of {from} as expired by the clock of {to}",
                entries(expired)
            ));
        }
        if let Err(error) = result {
            output::progress(&self.progress.message(self.is_dry_run));
            // The caller prints the error with the failed key below this hint.
            if let Some(cursor) = &self.progress.skip_cursor {
                let cursor = shell_word(cursor);
                output::progress(&format!("to skip the key below, use --after {cursor}"));
            }
            return Err(error);
        }
        let counted =
            format!("({expiring} with a time to live, {replaced} replacing existing ones)");
        let entries = entries(copied);
        output::line(&match self.is_dry_run {
            true => format!("would copy {entries} from {from} to {to} {counted}"),
            false => format!("copied {entries} from {from} to {to} {counted}, verified"),
        });
        Ok(Exit::Done)
    }
}

impl Progress {
    fn message(&self, is_dry_run: bool) -> String {
        let verb = if is_dry_run { "checked" } else { "copied" };
        let so_far = format!("{verb} {} so far", self.copied);
        match &*self.cursor {
            b"" => so_far,
            cursor => format!("{so_far}; to resume, use --after {}", shell_word(cursor)),
        }
    }
}

fn copy_differs(what: &str) -> Error {
    Error::internal(format!(
        "the copy differs from the original: {what}; check whether another program writes to \
         the target"
    ))
}

/// Maximum difference between the deadlines of an entry and its copy, in milliseconds.
///
/// A leader of 0.1.3 may count from the write, and a namespace stores whole seconds.
const CLOCKS_APART_MS_MAX: u64 = 10_000;
