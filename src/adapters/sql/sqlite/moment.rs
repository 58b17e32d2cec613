//! Reads the rows of an SQLite table at one moment, with a single statement.

use std::borrow::Cow;
use std::sync::Arc;

use rusqlite::types::{Value as SqlValue, ValueRef};
use rusqlite::{Connection, OptionalExtension as _};

use super::failure::Failure;
use super::reader::{null_payload_error, to_deadline, to_key};
use super::statements::TableInfo;
use super::{SqliteTable, jsonb};
use crate::adapters::sql::Versions;
use crate::adapters::sql::moment::{Moment, MomentBuilder, Selection};
use crate::adapters::sql::payload::{self, JsonColumn};
use crate::adapters::sql::row::with_location;
use crate::adapters::sql::versions::empty_counter;
use crate::core::types::error::Result;
use crate::core::types::value::Value;

impl SqliteTable {
    pub(in crate::adapters::sql) async fn moment(&self, selection: Selection) -> Result<Moment> {
        let table = Arc::clone(&self.info);
        let versions = self.versions.clone();
        let read = move |connection: &_| read(connection, &table, versions.as_ref(), &selection);
        self.explain_schema_change(self.database.readers.read_blocking(read).await).await
    }
}

fn read(
    connection: &Connection,
    table: &TableInfo,
    versions: Option<&Versions>,
    Selection { range, rights, omits_values, time }: &Selection,
) -> Result<Moment, Failure> {
    let names = &table.names;
    let now = table.clock.at(*time).time_override_ms();
    // SQLite sorts every text before every BLOB, so an empty BLOB is above all keys.
    let end = range.end.clone().map_or(SqlValue::Blob(Vec::new()), SqlValue::Text);
    let mut statement = connection.prepare_cached(&table.statements.list)?;
    let mut rows = statement.query((now, range.included_start(), end, omits_values))?;
    let mut moment = MomentBuilder::new();
    while let Some(row) = rows.next()? {
        let key = to_key(table, row.get_ref(0)?).filter(|key| rights.may_read(key.as_str()));
        let Some(key) = key else { continue };
        let payload = to_json(connection, row.get_ref(1)?)
            .map_err(|error| with_location(error, &key, names, names.payload.as_str()))?;
        let deadline = to_deadline(row.get_ref(2)?)
            .map_err(|error| with_location(error, &key, names, names.expire.as_str()))?;
        moment.push(&key, &payload, deadline, row.get(4)?)?;
    }

    // The counter only grows, so a later value covers all rows too.
    let read_counter = |versions: &Versions| {
        let counter = connection.query_row(&versions.select_counter(), [], |row| row.try_into());
        Ok::<(i64, i64), Failure>(counter.optional()?.ok_or_else(empty_counter)?)
    };
    let counter = versions.map(read_counter).transpose()?;
    Ok(moment.finish(names, JsonColumn::Text, counter)?)
}

/// Returns a payload of any storage class as text, which other databases can hold too.
fn to_json<'a>(connection: &Connection, payload: ValueRef<'a>) -> Result<Cow<'a, [u8]>> {
    Ok(match payload {
        ValueRef::Blob(bytes) => jsonb::to_json(connection, bytes),
        ValueRef::Text(bytes) => Cow::Borrowed(bytes),
        ValueRef::Integer(integer) => payload::encode(&Value::Integer(integer))?.into(),
        ValueRef::Real(float) => payload::encode(&Value::Float(float))?.into(),
        ValueRef::Null => return Err(null_payload_error()),
    })
}
