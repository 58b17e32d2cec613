//! `plimsoll stores`: lists the configured stores, and all others that have entries.

use std::collections::BTreeMap;

use super::args::StoresArgs;
use super::open_store::open_engine;
use super::{Exit, output};
use crate::core::types::entry::ListQuery;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::PAGE_ITEMS_MAX;
use crate::network::protocol::{StoreKind, StoreRow, StoresQuery};
use crate::stores::config::EntryKind;
use crate::stores::engine::{Plimsoll, configured_stores};

/// Runs `plimsoll stores`.
pub async fn stores(args: StoresArgs) -> Result<Exit> {
    let addresses = args.location.cluster.addresses();
    let engine = open_engine(&args.location, &addresses).await?;
    let mut survey = Survey { engine: &engine, failure: None };
    let rows = survey.rows(!addresses.is_empty()).await;
    engine.close().await;

    let rows = rows?;
    let lines = rows.iter().map(|(row, entries)| {
        let kind = match (engine.config().entry(&row.id), row.kind) {
            (Some(entry), _) => entry.kind().name(),
            (None, StoreKind::Raft) => "store.kv.raft",
            (None, _) => "store.kv.crdt",
        };
        let namespace = format!("{}{}", row.kind.prefix(), row.namespace);
        let name = if row.id.is_empty() { namespace.clone() } else { row.id.clone() };
        (name, kind, *entries, (row.kind != StoreKind::Unreplicated).then_some(namespace))
    });
    if args.json {
        let objects = lines.map(|(name, kind, entries, namespace)| {
            serde_json::json!({"name": name, "kind": kind, "entries": entries, "namespace": namespace})
        });
        output::line(&serde_json::Value::from_iter(objects).to_string());
    } else {
        let cells = lines.map(|(name, kind, entries, namespace)| {
            let entries = entries.map_or("?".to_owned(), |it| it.to_string());
            vec![name, kind.to_owned(), entries, namespace.unwrap_or_default()]
        });
        output::table(&["NAME", "KIND", "ENTRIES", "NAMESPACE"], cells.collect());
    }
    if let Some(folder) =
        args.location.config.folder.data_folder.filter(|it| !it.join("_sys").exists())
    {
        output::warning(&format!("{} is not a data folder yet", folder.display()));
    }
    Ok(survey.failure.map_or(Exit::Done, |error| Exit::Reported(error.kind())))
}

struct Survey<'a> {
    engine: &'a Plimsoll,
    failure: Option<Error>,
}

impl Survey<'_> {
    /// Returns each store with its number of entries, if that is known.
    async fn rows(&mut self, is_cluster: bool) -> Result<Vec<(StoreRow, Option<u64>)>> {
        let (engine, config) = (self.engine, self.engine.config());
        let mut configured = configured_stores(config.entries());
        let permitted = Vec::from_iter(engine.store_ids());
        configured.retain(|row| permitted.contains(&row.id.as_str()));
        if is_cluster {
            configured = engine.stores(StoreKind::Raft, &StoresQuery::Named(String::new())).await?;
            configured.retain(|row| row.kind != StoreKind::Unreplicated);
        }

        // The counts of a node would reveal what a policy hides.
        let has_policy =
            config.entries().iter().any(|it| matches!(it.kind(), EntryKind::Policy(_)));
        let mut counted = BTreeMap::new();
        if config.cluster().is_some() && !has_policy {
            for kind in StoreKind::REPLICATED {
                counted.insert(kind, self.or_report(count_kind(engine, kind).await));
            }
        }

        let mut rows = Vec::new();
        for row in configured {
            let entries = match counted.get(&row.kind) {
                Some(counts) => counts.as_ref().map(|it| *it.get(&row.namespace).unwrap_or(&0)),
                None => self.or_report(count_by_listing(engine, &row.id).await),
            };
            rows.push((row, entries));
        }
        let configured = rows.len();
        for (kind, counts) in counted {
            for (namespace, entries) in counts.into_iter().flatten() {
                if !rows[..configured]
                    .iter()
                    .any(|(it, _)| it.kind == kind && it.namespace == namespace)
                {
                    let row = StoreRow { id: String::new(), kind, namespace, entries };
                    rows.push((row, Some(entries)));
                }
            }
        }
        Ok(rows)
    }

    /// One store that fails must not hide the others.
    fn or_report<T>(&mut self, result: Result<T>) -> Option<T> {
        if let Err(error) = &result
            && self.failure.replace(error.clone()).as_ref() != Some(error)
        {
            output::error(error);
        }
        result.ok()
    }
}

async fn count_kind(engine: &Plimsoll, kind: StoreKind) -> Result<BTreeMap<String, u64>> {
    let mut counts = BTreeMap::new();
    loop {
        let after = counts.keys().next_back().cloned().unwrap_or_default();
        let page = engine.stores(kind, &StoresQuery::Counted(kind, after)).await?;
        let is_last = page.len() < PAGE_ITEMS_MAX;
        counts.extend(page.into_iter().map(|row| (row.namespace, row.entries)));
        if is_last {
            return Ok(counts);
        }
    }
}

async fn count_by_listing(engine: &Plimsoll, id: &str) -> Result<u64> {
    let (store, mut count) = (engine.store(id).await?, 0);
    let mut query = ListQuery::new().limit(PAGE_ITEMS_MAX).without_values();
    loop {
        let page = store.list(&query).await.map_err(|error| error.context(id))?;
        count += page.items.len() as u64;
        if !page.has_more {
            return Ok(count);
        }
        query = query.after(page.cursor);
    }
}
