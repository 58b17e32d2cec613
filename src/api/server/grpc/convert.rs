//! Conversions between the types of the engine and the messages of the service.
//!
//! The conversions of values are for clients in Rust. The server itself uses [`wire`](super::wire).

use std::collections::BTreeSet;

use crate::api::server::caller::{WriteFields, revision_of};
use crate::api::server::proto::{
    self, operation, operation_result,
    value::{Kind, Scalar},
};
use crate::core::types::entry::{Change, Entry, Event, EventKind, Operation, OperationResult};
use crate::core::types::error::{Error, Result};
use crate::core::types::value::{Table, TableKey, Value};
use crate::stores::store::Info;

impl From<&Value> for proto::Value {
    fn from(value: &Value) -> Self {
        match value {
            Value::Boolean(boolean) => Scalar::Boolean(*boolean).into(),
            Value::Integer(integer) => Scalar::Integer(*integer).into(),
            Value::Float(float) => Scalar::Float(*float).into(),
            Value::String(bytes) => Scalar::Bytes(bytes.clone()).into(),
            Value::Bytes(bytes) => {
                let kind = if value.has_shape() { Kind::Bytes } else { Kind::Implied };
                Self { kind: kind.into(), ..Scalar::Bytes(bytes.clone()).into() }
            }
            Value::Table(table) => Self {
                scalar: None,
                items: table.array().iter().map(Self::from).collect(),
                keys: table.non_array_pairs().map(|(key, _)| encode_key(key).into()).collect(),
                values: table.non_array_pairs().map(|(_, value)| value.into()).collect(),
                nulls: table.nulls().map(|key| encode_key(key).into()).collect(),
                kind: kind_of(table.is_list(), table.implies_list(), table.null_count() > 0).into(),
            },
        }
    }
}

impl From<Scalar> for proto::Value {
    fn from(scalar: Scalar) -> Self {
        Self { scalar: Some(scalar), ..Self::default() }
    }
}

/// Returns the kind of a table. It is implied for most tables, and then takes no room.
pub(super) const fn kind_of(is_list: bool, implies_list: bool, has_nulls: bool) -> Kind {
    match is_list {
        _ if is_list == implies_list && !has_nulls => Kind::Implied,
        true => Kind::List,
        false => Kind::Map,
    }
}

fn encode_key(key: &TableKey) -> Scalar {
    match key {
        TableKey::Boolean(boolean) => Scalar::Boolean(*boolean),
        TableKey::Integer(integer) => Scalar::Integer(*integer),
        TableKey::Float(float) => Scalar::Float(*float),
        TableKey::String(bytes) => Scalar::Bytes(bytes.clone()),
    }
}

impl TryFrom<proto::Value> for Value {
    type Error = Error;

    fn try_from(mut value: proto::Value) -> Result<Self> {
        let Some(scalar) = value.scalar.take() else { return decode_table(value).map(Self::Table) };
        if [&value.items, &value.keys, &value.values].iter().any(|field| !field.is_empty()) {
            return Err(Error::invalid("a value has a scalar and the fields of a table; use one"));
        }
        Ok(match scalar {
            Scalar::Boolean(boolean) => Self::Boolean(boolean),
            Scalar::Integer(integer) => Self::Integer(integer),
            Scalar::Float(float) => Self::Float(float),
            Scalar::Bytes(bytes) if value.kind() == Kind::Bytes => Self::Bytes(bytes),
            Scalar::Bytes(bytes) => Self::String(bytes),
        })
    }
}

fn decode_table(value: proto::Value) -> Result<Table> {
    let kind = value.kind();
    let proto::Value { items, keys, values, nulls, .. } = value;
    if keys.len() != values.len() {
        let (keys, values) = (keys.len(), values.len());
        return Err(Error::invalid(format!("a table has {keys} keys, but {values} values")));
    }
    let expected_len = items.len() + keys.len();
    let mut table = Table::new();
    for item in items {
        table.push(Value::try_from(item)?);
    }
    for (key, value) in keys.into_iter().zip(values) {
        table.insert(decode_key(key)?, Value::try_from(value)?);
    }
    if table.len() != expected_len {
        return Err(Error::invalid("a table has the same key twice"));
    }

    let mut length = 0;
    let nulls = nulls.into_iter().map(decode_key).collect::<Result<BTreeSet<_>>>()?;
    for key in nulls {
        while table.get(length + 1).is_some() || table.is_null(length + 1) {
            length += 1;
        }
        let fits = kind != Kind::List || key == TableKey::Integer(length + 1);
        if fits && table.get(key.clone()).is_none() {
            table.insert_null(key);
        }
    }
    if matches!(kind, Kind::List | Kind::Map) {
        table.set_is_list(kind == Kind::List);
    }
    Ok(table)
}

fn decode_key(key: proto::Value) -> Result<TableKey> {
    TableKey::from_value(key.try_into()?)
        .ok_or_else(|| Error::invalid("a table or NaN can't be the key of a table"))
}

impl TryFrom<proto::Operation> for Operation {
    type Error = Error;

    fn try_from(mut operation: proto::Operation) -> Result<Self> {
        let value = operation.value.take().map(Value::try_from).transpose()?;
        to_operation(&operation, value)
    }
}

/// Converts an operation whose value was decoded separately.
pub(super) fn to_operation(
    operation: &proto::Operation,
    value: Option<Value>,
) -> Result<Operation> {
    let fields = WriteFields {
        key: &operation.key,
        value,
        ttl_seconds: operation.ttl_seconds,
        only_if_absent: operation.only_if_absent,
        if_version: operation.if_version.as_deref(),
    };
    match operation.kind() {
        operation::Kind::Put => fields.into_put(),
        operation::Kind::Delete => fields.into_delete(),
        operation::Kind::Check => fields.into_check(),
        operation::Kind::Unspecified => {
            Err(Error::invalid("an operation needs the kind PUT, DELETE or CHECK"))
        }
    }
}

impl From<&Entry> for proto::Entry {
    fn from(entry: &Entry) -> Self {
        let proto::PutResponse { version, revision, expires_at_ms } = entry.into();
        let value = Some((&entry.value).into());
        Self { key: entry.key.to_string(), value, version, revision, expires_at_ms }
    }
}

impl From<&Entry> for proto::PutResponse {
    fn from(entry: &Entry) -> Self {
        Self {
            version: entry.version.to_string(),
            revision: revision_of(entry.version),
            expires_at_ms: entry.expires_at.map(|time| time.0),
        }
    }
}

impl From<&OperationResult> for proto::OperationResult {
    fn from(result: &OperationResult) -> Self {
        let result = match *result {
            OperationResult::Put(ref entry) => Some(operation_result::Result::Put(entry.into())),
            OperationResult::Deleted(deleted) => {
                Some(operation_result::Result::Delete(proto::DeleteResponse { deleted }))
            }
            OperationResult::Checked => None,
        };
        Self { result }
    }
}

impl From<&Change> for proto::Change {
    fn from(change: &Change) -> Self {
        let events = change.events.iter().map(Into::into).collect();
        Self { version: change.revision.to_string(), events }
    }
}

impl From<&Event> for proto::Event {
    fn from(event: &Event) -> Self {
        Self { entry: event.entry.as_ref().map(Into::into), ..event_without_entry(event) }
    }
}

pub(super) fn event_without_entry(event: &Event) -> proto::Event {
    let kind = match event.kind {
        EventKind::Put => proto::event::Kind::Put,
        EventKind::Delete => proto::event::Kind::Delete,
        EventKind::Expire => proto::event::Kind::Expire,
    };
    proto::Event { kind: kind.into(), key: event.key.to_string(), entry: None }
}

impl From<Info> for proto::InfoResponse {
    fn from(info: Info) -> Self {
        Self {
            id: info.id,
            backend: info.backend.as_str().to_owned(),
            consistency: info.consistency.as_str().to_owned(),
            durable: info.durable,
            list: info.list,
            versioned: info.versioned,
            conditional_put: info.conditional_put,
            ttl: info.ttl,
            transact: info.transact,
            watch: info.watch,
        }
    }
}
