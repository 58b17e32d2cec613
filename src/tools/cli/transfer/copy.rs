//! `plimsoll copy`: copies entries between stores and namespaces of `KV`.
//!
//! Entries are copied in the order of their keys, page by page. The command reads back each entry that it has
//! written, and stops if the entry differs. Copies keep the deadline but get a new version, because a version
//! identifies a single write.
//!
//! The command stops before an entry that the target can't store exactly: a key or value that a store does
//! not accept, metadata on the way into a store, or a value on the way into a namespace that JSON can't
//! represent. A string becomes the bytes of a `KV` value, and back. Any other value becomes JSON text, as in
//! `kv:put`.
//!
//! If a copy stops early, the user can continue from the cursor that the command printed last on standard
//! error. Each entry is written completely or not at all, and copying an entry twice does no harm.

use bytes::Bytes;

use super::args::{CopyArgs, LocationArgs, Target};
use super::open_store::{OpenStore, check_cluster, open_store};
use super::{Exit, kv, namespaces, open, output};
use crate::adapters::json;
use crate::core::kv_api::{Cursor, Expiry, Namespace, Namespaces, PutOptions, Query, Record};
use crate::core::types::clock::{Clock, UnixMillis};
use crate::core::types::entry::{self, Condition, Entry, Key, ListQuery, Shapes, Ttl};
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::limits::PAGE_ITEMS_MAX;
use crate::core::types::quote::shell_word;
use crate::core::types::value::{Encoded, Shape, Value};
use crate::stores::config::Config;
use crate::stores::engine::Plimsoll;
use crate::stores::store::{RawWallClock, StoreHandle};

/// Runs `plimsoll copy`.
pub async fn copy(args: CopyArgs) -> Result<Exit> {
    let is_namespace = |endpoint: &Target| endpoint.namespace().is_some();
    let has_namespace = is_namespace(&args.from) || is_namespace(&args.to);
    let has_store = !is_namespace(&args.from) || !is_namespace(&args.to);
    // `--cluster` applies only to stores. `KV` namespaces always come from the local engine.
    let uses_cluster = has_store && !args.location.cluster.addresses().is_empty();
    if uses_cluster {
        check_cluster(&args.location)?;
    }
    let engine = match uses_cluster && !has_namespace {
        // Both endpoints are in the cluster, so this engine needs no stores.
        true => Plimsoll::open(Config::builder().build()?).await?,
        false => open(&args.location.config).await?,
    };
    check_endpoints(&engine, &args)?;
    // A copy between two stores does not need the file of `KV`.
    let namespaces = if has_namespace { Some(namespaces(&engine)?) } else { None };
    let mut opened =
        Opened { location: &args.location, engine, namespaces, cluster_stores: Vec::new() };
    let cursor = args.after.as_encoded_bytes().to_vec();
    let mut copy = Copy {
        source: opened.open_endpoint(&args.from).await?,
        target: opened.open_endpoint(&args.to).await?,
        clock: RawWallClock,
        is_dry_run: args.dry_run,
        progress: Progress { cursor, ..Progress::default() },
    };
    if !args.dry_run {
        copy.target.warn_if_in_memory(&opened.engine).await;
    }
    let result = copy.run(args.prefix.as_encoded_bytes()).await;
    opened.close().await;
    copy.report(&args, result)
}

/// Resources that the command closes after the copy.
struct Opened<'a> {
    location: &'a LocationArgs,
    engine: Plimsoll,
    namespaces: Option<Namespaces>,
    /// Stores opened with `--cluster`. Each has its own connection to the cluster.
    cluster_stores: Vec<OpenStore>,
}

impl Opened<'_> {
    async fn open_endpoint(&mut self, name: &Target) -> Result<Endpoint> {
        let id = match name {
            Target::Store(id) => id,
            Target::KvNamespace(name) => {
                let namespaces = self.namespaces.as_ref().expect("KV is open for a namespace");
                return Ok(Endpoint::Namespace(namespaces.namespace(name).await?));
            }
        };
        let is_local = self.location.cluster.addresses().is_empty();
        if is_local {
            return open_store(&self.engine, id).await.map(Endpoint::Store);
        }
        let opened = OpenStore::open(self.location, id).await?;
        let store = opened.store.clone();
        self.cluster_stores.push(opened);
        Ok(Endpoint::Store(store))
    }

    async fn close(self) {
        if let Some(namespaces) = self.namespaces {
            namespaces.close().await;
        }
        for opened in self.cluster_stores {
            opened.close().await;
        }
        self.engine.close().await;
    }
}

/// Rejects a copy that would read its own writes, and a `kv:NAME` that is also the id of a store.
fn check_endpoints(engine: &Plimsoll, args: &CopyArgs) -> Result<()> {
    // The configuration can bind `KV` to a store, which then contains all namespaces.
    let containing_store = |endpoint: &Target| match (endpoint, engine.config().kv()) {
        (Target::KvNamespace(_), Some(entry)) => Some(Target::Store(entry.store().to_string())),
        _ => None,
    };
    let (from, to) = (&args.from, &args.to);
    for namespace in [from, to].into_iter().filter_map(Target::namespace) {
        kv::check_unambiguous(engine, namespace)?;
    }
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

/// Source or target of a copy.
enum Endpoint {
    Store(StoreHandle),
    Namespace(Namespace),
}

/// Entry of a store or of a `KV` namespace.
struct Item {
    key: Bytes,
    /// The entry's value. Values from a `KV` namespace are always strings.
    value: Value,
    shape: Shape,
    /// JSON metadata, which only entries of `KV` namespaces can have.
    metadata: Option<Bytes>,
    expires_at: Option<UnixMillis>,
}

/// An entry that was converted for the destination of the copy, and is ready to be written.
enum ConvertedEntry {
    ForStore { key: Key, value: Value, shape: Shape },
    ForNamespace { key: Bytes, value: Bytes, options: PutOptions },
}

struct Copy {
    source: Endpoint,
    target: Endpoint,
    clock: RawWallClock,
    is_dry_run: bool,
    progress: Progress,
}

/// Progress of a copy.
#[derive(Default)]
struct Progress {
    copied: usize,
    expiring: usize,
    replaced: usize,
    cursor: Vec<u8>,
    /// Cursor that skips the entry at which the copy failed, if the target cannot store that entry.
    skip_cursor: Option<Vec<u8>>,
}

impl Copy {
    async fn run(&mut self, prefix: &[u8]) -> Result<()> {
        loop {
            let (items, has_more) = self.source.page(prefix, &self.progress.cursor).await?;
            for item in items {
                let copied = self.copy_item(&item).await;
                let cursor = self.source.cursor_after(&item.key);
                if let Err(error) = copied {
                    // If the target can't store the entry, offer the user a cursor that skips the
                    // entry.
                    if error.kind() == ErrorKind::Invalid {
                        self.progress.skip_cursor = Some(cursor);
                    }
                    let key = Value::from(&item.key[..]);
                    return Err(error.context(format_args!("key {key:?}")));
                }
                self.progress.cursor = cursor;
            }
            if !has_more {
                return Ok(());
            }
            output::progress(&self.progress.message(self.is_dry_run));
        }
    }

    async fn copy_item(&mut self, item: &Item) -> Result<()> {
        if item.expires_at.is_some_and(|deadline| deadline <= self.clock.now()) {
            return Ok(());
        }
        let converted = self.target.convert(item)?;
        // A dry run also reads the entry, because this checks the key by the rules of the target.
        let replaces = self.target.read(&converted).await?.is_some();
        if !self.is_dry_run {
            self.target.write(&converted, item.expires_at, self.clock.now()).await?;
            self.verify(&converted, item.expires_at).await?;
        }
        self.progress.copied += 1;
        self.progress.expiring += usize::from(item.expires_at.is_some());
        self.progress.replaced += usize::from(replaces);
        Ok(())
    }

    /// Reads back an entry, and returns an error if it differs from the written one.
    async fn verify(&self, written: &ConvertedEntry, expires_at: Option<UnixMillis>) -> Result<()> {
        let Some(found) = self.target.read(written).await? else {
            // The entry may have expired since the write.
            return match expires_at {
                Some(deadline) if deadline <= self.clock.now() => Ok(()),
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
        let Progress { copied, expiring, replaced, .. } = self.progress;
        let (from, to) = (&args.from, &args.to);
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
        let entries = if copied == 1 { "entry" } else { "entries" };
        output::line(&match self.is_dry_run {
            true => format!("would copy {copied} {entries} from {from} to {to} {counted}"),
            false => format!("copied {copied} {entries} from {from} to {to} {counted}, verified"),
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

impl Endpoint {
    async fn warn_if_in_memory(&self, engine: &Plimsoll) {
        match self {
            Self::Namespace(_) => kv::warn_if_in_memory(engine).await,
            Self::Store(store) if kv::is_in_memory(store) => {
                let id = store.id();
                output::warning(&format!(
                    "{id} is in memory: the copy is lost when this command ends"
                ));
            }
            Self::Store(_) => {}
        }
    }

    /// Returns the page of entries after `cursor`, and whether more pages follow.
    async fn page(&self, prefix: &[u8], cursor: &[u8]) -> Result<(Vec<Item>, bool)> {
        match self {
            Self::Store(store) => {
                let query = ListQuery::new().prefix(prefix).after(cursor).limit(PAGE_ITEMS_MAX);
                let read = store.read_page(&query).await?;
                let items =
                    read.found.items.into_iter().map(|it| Item::from_entry(it, &read.shapes));
                Ok((items.collect(), read.found.has_more))
            }
            Self::Namespace(namespace) => {
                let cursor = Cursor::parse(cursor)?;
                let query = Query::new().prefix(prefix.to_vec()).cursor(cursor);
                let page = namespace.list(&query).await?;
                let mut items = Vec::new();
                for row in &page.keys {
                    // The key may have been deleted or have expired since it was listed.
                    if let Some(record) = namespace.get(&row.name).await? {
                        items.push(Item::from_record(&row.name, record));
                    }
                }
                Ok((items, !page.is_complete()))
            }
        }
    }

    /// Returns the cursor from which a listing continues after a key.
    fn cursor_after(&self, key: &Bytes) -> Vec<u8> {
        match self {
            Self::Store(_) => key.to_vec(),
            Self::Namespace(_) => Cursor::after(key).to_string().into_bytes(),
        }
    }

    /// Returns the entry in the form in which this endpoint stores it, or an error if it can't.
    fn convert(&self, item: &Item) -> Result<ConvertedEntry> {
        match self {
            Self::Store(_) => {
                if item.metadata.is_some() {
                    return Err(Error::invalid("it has metadata, which a store can't hold"));
                }
                // Check that the value is within the limits of a store.
                Encoded::with_shape(&item.value, &item.shape)?;
                let key = Key::from_bytes(&item.key)
                    .map_err(|error| error.context("only a namespace of KV can hold it"))?;
                Ok(ConvertedEntry::ForStore {
                    key,
                    value: item.value.clone(),
                    shape: item.shape.clone(),
                })
            }
            Self::Namespace(namespace) => {
                let value = match &item.value {
                    Value::String(bytes) => bytes.clone(),
                    value => plain_json(value, &item.shape)?,
                };
                let metadata = item.metadata.as_deref().map(text_of_metadata).transpose()?;
                let expiry = match item.expires_at {
                    Some(deadline) => Expiry::at_unix(deadline.as_seconds())?,
                    None => Expiry::NEVER,
                };
                let options = PutOptions { expiry, metadata };
                namespace.check_put(&item.key, &value, &options)?;
                Ok(ConvertedEntry::ForNamespace { key: item.key.clone(), value, options })
            }
        }
    }

    /// Reads the entry that is currently stored under the key of `converted`.
    async fn read(&self, converted: &ConvertedEntry) -> Result<Option<Item>> {
        match (self, converted) {
            (Self::Store(store), ConvertedEntry::ForStore { key, .. }) => {
                let read = store.read(key.as_str()).await?;
                Ok(read.found.map(|entry| Item::from_entry(entry, &read.shapes)))
            }
            (Self::Namespace(namespace), ConvertedEntry::ForNamespace { key, .. }) => {
                Ok(namespace.get(key).await?.map(|record| Item::from_record(key, record)))
            }
            _ => unreachable!("the entry was converted for another kind of endpoint"),
        }
    }

    async fn write(
        &self,
        converted: &ConvertedEntry,
        expires_at: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Result<()> {
        match (self, converted) {
            (Self::Store(store), ConvertedEntry::ForStore { key, value, shape }) => {
                // At least 1 ms: with 0, the entry would never expire.
                let left_ms = expires_at.map(|deadline| deadline.0.saturating_sub(now.0).max(1));
                let ttl = match left_ms {
                    Some(left_ms) => Ttl::from_ms(left_ms)?,
                    None => None,
                };
                let options = entry::PutOptions { ttl, condition: Condition::None };
                store.put_shaped(key.as_str(), value.clone(), shape, options).await.map(drop)
            }
            (Self::Namespace(namespace), ConvertedEntry::ForNamespace { key, value, options }) => {
                // `options` already contains the expiry.
                namespace.put(key, value.clone(), options.clone()).await
            }
            _ => unreachable!("the entry was converted for another kind of endpoint"),
        }
    }
}

impl Item {
    fn from_entry(entry: Entry, shapes: &Shapes) -> Self {
        let shape = shapes.get(&entry.key).clone();
        let key = Bytes::copy_from_slice(entry.key.as_str().as_bytes());
        Self { key, value: entry.value, shape, metadata: None, expires_at: entry.expires_at }
    }

    fn from_record(key: &Bytes, record: Record) -> Self {
        let expires_at = record
            .expiration
            .map(|seconds| UnixMillis(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000)));
        let value = Value::String(record.value);
        Self {
            key: key.clone(),
            value,
            shape: Shape::Implied,
            metadata: record.metadata,
            expires_at,
        }
    }

    /// Returns true if value and metadata equal those of the written entry.
    fn equals(&self, written: &ConvertedEntry) -> bool {
        match written {
            ConvertedEntry::ForStore { value, .. } => self.value == *value,
            ConvertedEntry::ForNamespace { value, options, .. } => {
                // Compare parsed JSON, because the backend may reformat the metadata.
                let parse = |text: Option<&[u8]>| text.and_then(|text| json::parse(text).ok()?);
                let written_metadata = options.metadata.as_deref().map(str::as_bytes);
                self.value == Value::String(value.clone())
                    && parse(self.metadata.as_deref()) == parse(written_metadata)
            }
        }
    }
}

/// Returns a value as JSON without tagged objects, or an error if it has no such form.
fn plain_json(value: &Value, shape: &Shape) -> Result<Bytes> {
    if *shape != Shape::Implied {
        let text = String::from_utf8(json::payload::encode_shaped(value, shape)?);
        if let Some(text) = text.ok().filter(|text| !text.contains(r#"{"$plimsoll":""#)) {
            return Ok(text.into());
        }
    }
    Ok(json::to_text("value", value)?.into())
}

/// Returns the metadata of a record as text, or an error if the metadata is not valid JSON.
fn text_of_metadata(metadata: &[u8]) -> Result<String> {
    Ok(json::check(metadata).map_err(|error| error.context("its metadata"))?.to_owned())
}

fn copy_differs(what: &str) -> Error {
    Error::internal(format!(
        "the copy differs from the original: {what}; check whether another program writes to \
         the target"
    ))
}

/// Maximum difference between the deadlines of an entry and its copy, in milliseconds.
///
/// Source and target may use different clocks, and a namespace stores deadlines in whole seconds.
const CLOCKS_APART_MS_MAX: u64 = 10_000;
