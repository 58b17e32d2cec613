//! Questions about the stores that a node has, and their answers.

use super::{Decoded, read_list, write_list};
use crate::core::types::codec::{Reader, Writer};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreKind {
    Raft,
    Durable,
    Volatile,
    /// A memory store or an SQL store, which a client of the cluster can't reach.
    Unreplicated,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoresQuery {
    /// Asks for the configured stores, and for those with entries in this namespace. Counts nothing.
    Named(String),
    /// Asks for a page of the stores of a kind that have entries, after this namespace.
    Counted(StoreKind, String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreRow {
    /// Id in the configuration, or empty.
    pub id: String,
    pub kind: StoreKind,
    /// Name of the store's data: its data namespace, or the table of a durable SQL store. Otherwise empty.
    pub namespace: String,
    pub entries: u64,
}

impl StoreKind {
    pub const REPLICATED: [Self; 3] = [Self::Raft, Self::Durable, Self::Volatile];

    fn decode_from(reader: &mut Reader) -> Decoded<Self> {
        let all = [Self::Raft, Self::Durable, Self::Volatile, Self::Unreplicated];
        let kind = all.get(usize::from(reader.byte("a kind of store")?));
        kind.copied().ok_or_else(|| reader.expected("a kind of store"))
    }
}

impl StoresQuery {
    pub(super) fn encode_into(&self, writer: &mut Writer) {
        let (kind, namespace) = match self {
            Self::Named(namespace) => (None, namespace),
            Self::Counted(kind, after) => (Some(*kind), after),
        };
        writer.optional_with(kind, |writer, kind| writer.byte(kind as u8));
        writer.bytes(namespace.as_bytes());
    }

    pub(super) fn decode_from(reader: &mut Reader) -> Decoded<Self> {
        let kind = reader.optional_with("a flag", StoreKind::decode_from)?;
        let namespace = reader.text("a namespace")?;
        Ok(match kind {
            Some(kind) => Self::Counted(kind, namespace),
            None => Self::Named(namespace),
        })
    }
}

pub(super) fn write_rows(writer: &mut Writer, rows: &[StoreRow]) {
    write_list(writer, rows, |writer, row| {
        writer.bytes(row.id.as_bytes());
        writer.byte(row.kind as u8);
        writer.bytes(row.namespace.as_bytes());
        writer.unsigned(row.entries);
    });
}

pub(super) fn read_rows(reader: &mut Reader) -> Decoded<Vec<StoreRow>> {
    read_list(reader, 4, "the number of stores", |reader| {
        Ok(StoreRow {
            id: reader.text("an id")?,
            kind: StoreKind::decode_from(reader)?,
            namespace: reader.text("a namespace")?,
            entries: reader.unsigned("the number of entries")?,
        })
    })
}
