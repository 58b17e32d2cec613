//! A store or a namespace of `KV`, as the source or the target of entries.

use bytes::Bytes;

use crate::adapters::json;
use crate::core::kv_api::{Cursor, Expiry, Namespace, Namespaces, PutOptions, Query, Record};
use crate::core::types::clock::{Clock as _, UnixMillis};
use crate::core::types::entry::{
    self, Condition, Entry, Key, ListQuery, Operation, OperationResult, Ttl,
};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX, TRANSACTION_OPERATIONS_MAX};
use crate::core::types::value::{Encoded, Value};
use crate::network::protocol::StoreKind;
use crate::stores::config::Config;
use crate::stores::engine::Plimsoll;
use crate::stores::store::{Backend, RawWallClock, Scan, StoreHandle};
use crate::tools::cli::args::{LocationArgs, Target};
use crate::tools::cli::open_store::{OpenStore, check_cluster, open_store};
use crate::tools::cli::{kv, namespaces, open, output};

/// Resources that the command closes at its end.
pub(super) struct Opened<'a> {
    location: &'a LocationArgs,
    pub engine: Plimsoll,
    namespaces: Option<Namespaces>,
    /// With `--cluster`, each store has its own connection to the cluster.
    stores: Vec<OpenStore>,
}

impl<'a> Opened<'a> {
    pub async fn new(location: &'a LocationArgs, endpoints: &[&Target]) -> Result<Self> {
        let has_namespace = endpoints.iter().any(|it| it.namespace().is_some());
        let has_store = endpoints.iter().any(|it| it.namespace().is_none());
        // `--cluster` applies only to stores. `KV` namespaces always come from the local engine.
        let uses_cluster = has_store && !location.cluster.addresses().is_empty();
        if uses_cluster {
            check_cluster(location)?;
        } else {
            kv::warn_of_cluster(location);
        }
        let engine = match uses_cluster && !has_namespace {
            // All endpoints are in the cluster, so this engine needs no stores.
            true => Plimsoll::open(Config::builder().build()?).await?,
            false => open(&location.config).await?,
        };
        for namespace in endpoints.iter().filter_map(|it| it.namespace()) {
            kv::check_unambiguous(&engine, namespace)?;
        }
        let namespaces = if has_namespace { Some(namespaces(&engine)?) } else { None };
        Ok(Self { location, engine, namespaces, stores: Vec::new() })
    }

    pub async fn open_endpoint(&mut self, name: &Target) -> Result<Endpoint> {
        let id = match name {
            Target::Store(id) => id,
            Target::KvNamespace(name) => {
                let namespaces = self.namespaces.as_ref().expect("KV is open for a namespace");
                return Ok(Endpoint::Namespace(namespaces.namespace(name).await?));
            }
        };
        let opened = match self.location.cluster.addresses().is_empty() {
            true => OpenStore::open_in(self.engine.clone(), id).await?,
            false => OpenStore::open(self.location, id).await?,
        };
        // Such a copy would undo the writes that others make meanwhile.
        if opened.place.is_some() && self.stores.iter().any(|it| it.place == opened.place) {
            return Err(Error::invalid(format!(
                "{id} is another name of the source, which can't be copied to itself"
            )));
        }
        let store = opened.store.clone();
        self.stores.push(opened);
        Ok(Endpoint::Store(store))
    }

    /// Returns the target under the name of its replica, if the source is the other replica of its CRDT namespace.
    pub async fn twin_of_source(&self) -> Result<Option<Endpoint>> {
        let [source, target] = &self.stores[..] else { return Ok(None) };
        let (Some((from, namespace)), Some((to, same))) = (&source.place, &target.place) else {
            return Ok(None);
        };
        if namespace != same || [from, to].contains(&&StoreKind::Raft) {
            return Ok(None);
        }
        if *to == StoreKind::Volatile && source.engine.node_status().await?.1 {
            return Err(Error::invalid(format!(
                "the entries of {}{namespace} would end with this command; start the node first",
                to.prefix()
            )));
        }
        // With the connection of the source, both are on one node, which knows at once what the other has.
        let name = format!("{}{namespace}", to.prefix());
        Ok(Some(Endpoint::Store(open_store(&source.engine, &name).await?)))
    }

    pub async fn close(self) {
        if let Some(namespaces) = self.namespaces {
            namespaces.close().await;
        }
        for opened in self.stores {
            opened.close().await;
        }
        self.engine.close().await;
    }
}

/// Source or target of a copy.
#[derive(Clone)]
pub(super) enum Endpoint {
    Store(StoreHandle),
    Namespace(Namespace),
}

/// Entries of a source, in the order of their keys.
pub(super) enum Pages {
    OfOneMoment(Box<dyn Scan>),
    /// Pages that are read one by one. `cursor` is None after the last one.
    Separate {
        source: Endpoint,
        prefix: Vec<u8>,
        cursor: Option<Vec<u8>>,
    },
}

impl Pages {
    /// Returns the next page, which may be empty, or None after the last one.
    pub async fn next(&mut self) -> Result<Option<Vec<Item>>> {
        match self {
            Self::OfOneMoment(scan) => {
                let Some(read) = scan.next().await? else { return Ok(None) };
                let items = read.found.into_iter().map(Item::from_entry);
                Ok(Some(items.collect()))
            }
            Self::Separate { source, prefix, cursor } => {
                let Some(after) = cursor else { return Ok(None) };
                let (items, next) = source.page(prefix, after).await?;
                *cursor = next;
                Ok(Some(items))
            }
        }
    }
}

/// Decides which entries have expired. The clock of this host may be ahead, so the target has to agree.
#[derive(Default)]
pub(super) struct TargetClock {
    /// Milliseconds by which the target is behind this host. None until an entry seems to have expired.
    behind_ms: Option<u64>,
}

impl TargetClock {
    pub async fn has_expired(&mut self, item: &Item, target: &Endpoint) -> Result<bool> {
        let now = RawWallClock.now();
        let Some(deadline) = item.expires_at.filter(|it| *it <= now) else { return Ok(false) };
        if let (None, Endpoint::Store(store)) = (self.behind_ms, target) {
            self.behind_ms =
                Some(now.0.saturating_sub(store.time_of_day().await?.unwrap_or(now).0));
        }
        Ok(deadline.after(self.behind_ms.unwrap_or(0)) <= now)
    }
}

/// Entry of a store or of a `KV` namespace.
pub(super) struct Item {
    pub key: Bytes,
    /// The entry's value. Values from a `KV` namespace are always strings.
    pub value: Value,
    /// JSON metadata, which only entries of `KV` namespaces can have.
    pub metadata: Option<Bytes>,
    pub expires_at: Option<UnixMillis>,
}

/// An entry that was converted for the destination of the copy, and is ready to be written.
pub(super) enum ConvertedEntry {
    ForStore { key: Key, value: Value, expires_at: Option<UnixMillis>, size: usize },
    ForNamespace { key: Bytes, value: Bytes, options: PutOptions, is_rounded: bool },
}

impl ConvertedEntry {
    /// Returns the bytes that the entry takes in a write.
    pub fn size(&self) -> usize {
        match self {
            Self::ForStore { size, .. } => *size,
            Self::ForNamespace { key, value, options, .. } => {
                key.len() + value.len() + options.metadata.as_ref().map_or(0, String::len)
            }
        }
    }
}

impl Endpoint {
    /// Warns if what is written to this endpoint ends with the command.
    pub async fn warn_if_in_memory(&self, engine: &Plimsoll) {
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

    /// Warns if a source has no entries at all, as a store with a misspelled name.
    pub async fn warn_if_empty(&self, name: &Target, location: &LocationArgs) {
        if self.page(b"", b"").await.is_ok_and(|(items, _)| items.is_empty()) {
            let options = location.command_line();
            output::warning(&format!(
                "{name} has no entries; `plimsoll stores{options}` lists the stores"
            ));
        }
    }

    /// Starts to read the entries after `cursor`.
    pub async fn pages(&self, prefix: &[u8], cursor: &[u8]) -> Result<Pages> {
        match self {
            Self::Store(store) if matches!(store.backend(), Backend::KvRaft | Backend::Sql) => {
                let query = ListQuery::new().prefix(prefix).after(cursor).limit(PAGE_ITEMS_MAX);
                store.scan(&query).await.map(Pages::OfOneMoment)
            }
            // CRDT stores and `KV` have no transactions to tear, and only this process has a memory store.
            _ => Ok(Pages::Separate {
                source: self.clone(),
                prefix: prefix.to_vec(),
                cursor: Some(cursor.to_vec()),
            }),
        }
    }

    /// Returns the page of entries after `cursor`, and the cursor of the next page, if any.
    pub async fn page(&self, prefix: &[u8], cursor: &[u8]) -> Result<(Vec<Item>, Option<Vec<u8>>)> {
        match self {
            Self::Store(store) => {
                let query = ListQuery::new().prefix(prefix).after(cursor).limit(PAGE_ITEMS_MAX);
                let read = store.read_page(&query).await?;
                let next = read.found.has_more.then(|| read.found.cursor.as_bytes().to_vec());
                let items = read.found.items.into_iter().map(Item::from_entry);
                Ok((items.collect(), next))
            }
            Self::Namespace(namespace) => {
                let cursor = Cursor::parse(cursor)?;
                let query = Query::new().prefix(prefix.to_vec()).cursor(cursor);
                let page = namespace.list(&query).await?;
                let (mut items, mut bytes) = (Vec::new(), 0);
                for row in &page.keys {
                    // The key may have been deleted or have expired since it was listed.
                    if let Some(record) = namespace.get(&row.name).await? {
                        bytes += record.value.len();
                        items.push(Item::from_record(&row.name, record));
                    }
                    if bytes >= PAGE_BYTES_MAX {
                        return Ok((items, Some(self.cursor_after(&row.name))));
                    }
                }
                Ok((items, page.cursor.map(|it| it.to_string().into_bytes())))
            }
        }
    }

    /// Returns the cursor from which a listing continues after a key.
    pub fn cursor_after(&self, key: &Bytes) -> Vec<u8> {
        match self {
            Self::Store(_) => key.to_vec(),
            Self::Namespace(_) => Cursor::after(key).to_string().into_bytes(),
        }
    }

    /// Returns the entry in the form in which this endpoint stores it, or an error if it can't.
    pub fn convert(&self, item: &Item) -> Result<ConvertedEntry> {
        match self {
            Self::Store(_) => {
                if item.metadata.is_some() {
                    return Err(Error::invalid("it has metadata, which a store can't hold"));
                }
                // Check that the value is within the limits of a store.
                let size = item.key.len() + Encoded::new(&item.value)?.len();
                let key = Key::from_bytes(&item.key)
                    .map_err(|error| error.context("only a namespace of KV can hold it"))?;
                Ok(ConvertedEntry::ForStore {
                    key,
                    value: item.value.clone(),
                    expires_at: item.expires_at,
                    size,
                })
            }
            Self::Namespace(namespace) => {
                let value = match &item.value {
                    Value::String(bytes) | Value::Bytes(bytes) => bytes.clone(),
                    value => plain_json(value)?,
                };
                let metadata = item.metadata.as_deref().map(text_of_metadata).transpose()?;
                let expiry = match item.expires_at {
                    Some(deadline) => Expiry::at_unix(deadline.as_seconds())?,
                    None => Expiry::NEVER,
                };
                let options = PutOptions { expiry, metadata };
                namespace.check_put(&item.key, &value, &options)?;
                let is_rounded = item.expires_at.is_some_and(|it| it.0 % 1_000 != 0);
                Ok(ConvertedEntry::ForNamespace {
                    key: item.key.clone(),
                    value,
                    options,
                    is_rounded,
                })
            }
        }
    }

    /// Reads the entry that is currently stored under the key of `converted`.
    pub async fn read(&self, converted: &ConvertedEntry) -> Result<Option<Item>> {
        match (self, converted) {
            (Self::Store(store), ConvertedEntry::ForStore { key, .. }) => {
                let read = store.read(key.as_str()).await?;
                Ok(read.found.map(Item::from_entry))
            }
            (Self::Namespace(namespace), ConvertedEntry::ForNamespace { key, .. }) => {
                Ok(namespace.get(key).await?.map(|record| Item::from_record(key, record)))
            }
            _ => unreachable!("the entry was converted for another kind of endpoint"),
        }
    }

    /// Returns how many entries `copy` writes at the same time.
    pub fn concurrent_copies(&self) -> usize {
        match self {
            // A CRDT store may refuse calls until the copy ends, and syncs concurrent writes together.
            Self::Store(store) if store.backend() == Backend::KvCrdt => 128,
            _ => 1,
        }
    }

    /// Returns how many entries one call of [`Endpoint::write`] takes.
    pub fn entries_per_write(&self) -> usize {
        match self {
            Self::Store(store) if store.info().is_ok_and(|it| it.transact) => {
                TRANSACTION_OPERATIONS_MAX
            }
            _ => 1,
        }
    }

    /// Writes entries with distinct keys. Returns how many got another deadline than their own.
    pub async fn write(&self, entries: &[ConvertedEntry]) -> Result<usize> {
        match (self, entries) {
            (Self::Store(store), _) => write_to_store(store, entries).await,
            (
                Self::Namespace(namespace),
                [ConvertedEntry::ForNamespace { key, value, options, is_rounded }],
            ) => {
                namespace.put(key, value.clone(), options.clone()).await?;
                Ok(usize::from(*is_rounded))
            }
            _ => unreachable!("a namespace takes one entry that was converted for it"),
        }
    }
}

async fn write_to_store(store: &StoreHandle, entries: &[ConvertedEntry]) -> Result<usize> {
    let (mut puts, mut deadlines) = (Vec::new(), Vec::new());
    for entry in entries {
        let ConvertedEntry::ForStore { key, value, expires_at, .. } = entry else {
            unreachable!("the entry was converted for another kind of endpoint");
        };
        let ttl = expires_at.map(|deadline| Ttl::until(deadline, RawWallClock.now()));
        let options = entry::PutOptions { ttl, condition: Condition::None };
        puts.push(Operation::Put { key: key.clone(), value: value.clone(), options });
        deadlines.push(*expires_at);
    }
    let results = match &puts[..] {
        [Operation::Put { key, value, options }] => {
            let put = store.put(key.as_str(), value.clone(), *options);
            vec![OperationResult::Put(put.await?)]
        }
        _ => store.transact(&puts).await?,
    };
    // A deadline that has passed during the write can't be kept.
    let now = RawWallClock.now();
    let differing = results.iter().zip(deadlines).filter(|(result, deadline)| {
        *deadline > Some(now)
            && matches!(result, OperationResult::Put(it) if it.expires_at != *deadline)
    });
    Ok(differing.count())
}

impl Item {
    fn from_entry(entry: Entry) -> Self {
        let key = Bytes::copy_from_slice(entry.key.as_str().as_bytes());
        Self { key, value: entry.value, metadata: None, expires_at: entry.expires_at }
    }

    fn from_record(key: &Bytes, record: Record) -> Self {
        let expires_at = record
            .expiration
            .map(|seconds| UnixMillis(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000)));
        let value = Value::String(record.value);
        Self { key: key.clone(), value, metadata: record.metadata, expires_at }
    }

    /// Returns true if value and metadata equal those of the written entry.
    pub fn equals(&self, written: &ConvertedEntry) -> bool {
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
fn plain_json(value: &Value) -> Result<Bytes> {
    let text = String::from_utf8(json::payload::encode(value)?);
    if let Some(text) = text.ok().filter(|text| !text.contains(r#"{"$plimsoll":""#)) {
        return Ok(text.into());
    }
    // Without its shape, the value may still have a plain form, such as a list with holes.
    Ok(json::to_text("value", value)?.into())
}

/// Returns the metadata of a record as text, or an error if the metadata is not valid JSON.
fn text_of_metadata(metadata: &[u8]) -> Result<String> {
    Ok(json::check(metadata).map_err(|error| error.context("its metadata"))?.to_owned())
}
