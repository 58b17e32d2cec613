//! Commands on namespaces of `KV`, which the command line calls `kv:NAMESPACE`.

use super::args::{DeleteArgs, GetArgs, KeyArgs, ListArgs, LocationArgs, ValueArgs, is_set};
use super::input::value_bytes;
use super::output::Listing;
use super::{Exit, absent, namespaces, open, output, stdout};
use crate::adapters::json;
use crate::core::kv_api::{Cursor, Expiry, Namespace, Namespaces, PutOptions, Query};
use crate::core::types::error::Error;
use crate::core::types::limits::{KV_PAGE_KEYS_DEFAULT, KV_PAGE_KEYS_MAX, KV_VALUE_BYTES_MAX};
use crate::stores::engine::Plimsoll;
use crate::stores::store::{Backend, StoreHandle};

/// Checks that `kv:NAMESPACE` is not also the id of a store in the configuration.
///
/// # Errors
/// `INVALID` if the name is ambiguous.
pub fn check_unambiguous(engine: &Plimsoll, namespace: &[u8]) -> Result<(), Error> {
    let id = format!("kv:{}", String::from_utf8_lossy(namespace));
    if engine.config().entry(&id).is_none_or(|entry| !entry.kind().is_store()) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "{id} is a store of the configuration and a namespace of KV; rename the namespace kv in \
         the configuration, because kv: on the command line means KV"
    )))
}

/// Warns if `KV` is kept in a store in memory, because writes are then lost when the process ends.
pub async fn warn_if_in_memory(engine: &Plimsoll) {
    let Some(entry) = engine.config().kv() else { return };
    let store = engine.store(entry.store().as_str()).await;
    if store.is_ok_and(|store| is_in_memory(&store)) {
        let id = entry.store();
        output::warning(&format!(
            "KV is kept in {id}, which is in memory: writes are lost when this command ends"
        ));
    }
}

/// Warns that `--cluster` is ignored. The loading of the configuration does so for the variable.
pub fn warn_of_cluster(location: &LocationArgs) {
    if !location.cluster.addresses().is_empty() && !is_set("PLIMSOLL_CLUSTER") {
        output::warning(
            "--cluster has no effect on a namespace of KV, so this command uses local data",
        );
    }
}

/// Returns true if the data of a store is lost when this process ends.
pub fn is_in_memory(store: &StoreHandle) -> bool {
    store.backend() == Backend::Memory
}

/// An open `KV` namespace, together with the engine that must be closed after use.
pub struct OpenNamespace {
    engine: Plimsoll,
    namespaces: Namespaces,
    pub namespace: Namespace,
}

impl OpenNamespace {
    pub async fn open(location: &LocationArgs, name: &[u8]) -> Result<Self, Error> {
        warn_of_cluster(location);
        let engine = open(&location.config).await?;
        check_unambiguous(&engine, name)?;
        let namespaces = namespaces(&engine)?;
        let namespace = namespaces.namespace(name).await?;
        Ok(Self { engine, namespaces, namespace })
    }

    pub async fn close(self) {
        self.namespaces.close().await;
        self.engine.close().await;
    }
}

/// Runs `plimsoll get kv:NAMESPACE`.
pub async fn get(namespace: &[u8], key: &[u8], args: &GetArgs) -> Result<Exit, Error> {
    let opened = OpenNamespace::open(&args.common.location, namespace).await?;
    let record = opened.namespace.get(key).await?;
    opened.close().await;
    let record = record.ok_or_else(|| absent(key))?;
    if args.common.format.json {
        // A value that is not valid JSON becomes a JSON string, as in the output of `entry --json`.
        let text = json::compact(&record.value);
        output::line(&text.unwrap_or_else(|_| output::json_of_bytes(&record.value)));
    } else if args.raw {
        stdout::write(&record.value);
    } else {
        output::bytes(&record.value);
    }
    Ok(Exit::Done)
}

/// Runs `plimsoll entry kv:NAMESPACE`.
pub async fn entry(namespace: &[u8], key: &[u8], args: &KeyArgs) -> Result<Exit, Error> {
    let opened = OpenNamespace::open(&args.location, namespace).await?;
    let record = opened.namespace.get(key).await?;
    opened.close().await;
    output::record(key, &record.ok_or_else(|| absent(key))?, &args.format);
    Ok(Exit::Done)
}

/// Runs `plimsoll has kv:NAMESPACE`.
pub async fn has(namespace: &[u8], key: &[u8], args: &KeyArgs) -> Result<Exit, Error> {
    let opened = OpenNamespace::open(&args.location, namespace).await?;
    let record = opened.namespace.get(key).await?;
    opened.close().await;
    Ok(output::answer(record.is_some()))
}

/// Runs `plimsoll put kv:NAMESPACE` and `plimsoll set kv:NAMESPACE`.
pub async fn put(
    namespace: &[u8],
    key: &[u8],
    common: &KeyArgs,
    args: &ValueArgs,
) -> Result<Exit, Error> {
    let options = put_options(args)?;
    let value = value_bytes(args, &common.format, KV_VALUE_BYTES_MAX)?;
    if common.format.json {
        json::check(&value).map_err(|error| error.context("the value of --json"))?;
    }
    let opened = OpenNamespace::open(&common.location, namespace).await?;
    warn_if_in_memory(&opened.engine).await;
    opened.namespace.put(key, value, options).await?;
    opened.close().await;
    Ok(Exit::Done)
}

/// Runs `plimsoll delete kv:NAMESPACE`.
pub async fn delete(namespace: &[u8], key: &[u8], args: &DeleteArgs) -> Result<Exit, Error> {
    let opened = OpenNamespace::open(&args.location, namespace).await?;
    opened.namespace.delete(key).await?;
    opened.close().await;
    Ok(Exit::Done)
}

/// Runs `plimsoll list kv:NAMESPACE`, which reads and prints page by page.
pub async fn list(namespace: &[u8], args: &ListArgs) -> Result<Exit, Error> {
    let mut cursor = Cursor::parse(args.after.as_encoded_bytes())
        .map_err(|_| Error::invalid(CURSOR_EXPECTED))?;
    let prefix = args.prefix()?;
    let mut left = args.entries_max(KV_PAGE_KEYS_DEFAULT);
    let opened = OpenNamespace::open(&args.location, namespace).await?;
    let mut listing = Listing::for_namespace(&args.format);
    loop {
        let limit = left.min(KV_PAGE_KEYS_MAX) as f64;
        let query = Query::new().prefix(prefix.clone()).cursor(cursor).limit(limit)?;
        let page = opened.namespace.list(&query).await?;
        listing.print_names(&page.keys);
        left -= page.keys.len();
        cursor = page.cursor;
        if cursor.is_none() || left == 0 || stdout::has_failed() {
            break;
        }
    }
    listing.end_names(cursor.map(|cursor| cursor.to_string()).as_deref());
    opened.close().await;
    Ok(Exit::Done)
}

/// Returns the error for a conditional write, which `KV` does not support.
pub fn conditions_unsupported() -> Error {
    Error::invalid(
        "KV has no conditional writes: leave --if-absent and --if-version out, or use a store",
    )
}

const CURSOR_EXPECTED: &str =
    "--after takes the cursor of a page in a namespace of KV, not a key; --all lists everything";

fn put_options(args: &ValueArgs) -> Result<PutOptions, Error> {
    if let Some(text) = &args.metadata {
        let json = json::check(text.as_bytes()).map_err(|error| error.context("--metadata"))?;
        if !json.trim_start().starts_with(['{', '[']) {
            return Err(Error::invalid("--metadata must be a JSON object or array"));
        }
    }
    let expiry = Expiry::of(args.expiration, args.ttl)?;
    Ok(PutOptions { expiry, metadata: args.metadata.clone() })
}
