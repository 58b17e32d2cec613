//! Records the shape of one table, without those of its inner tables, while a script has that table.
//!
//! A record is a short string, so that Lua can count and free it like any other. It has:
//! 1. The tag of a list or a map, and the greatest number of gaps that nulls may fill.
//! 2. The number of nulls, and their keys.
//! 3. For each *disguised* value, its key, the hash of its look, and whether it is recognized under other keys too.
//!
//! A disguised value looks like another one: marked bytes like text, and a whole float like an integer if the
//! language has one type of number.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::NullItems;
use crate::core::types::codec::Writer;
use crate::core::types::value::{Table, TableKey, Value};
use crate::core::types::value_types::shape::{SHAPE_LIST, SHAPE_MAP};
use crate::core::types::value_types::view::{Cursor, IS_VALID, Scalar};

/// Returns the record of a table, or None if the table hides nothing, except perhaps that it is a list.
pub(crate) fn record_shape(table: &Table, has_one_number_type: bool) -> Option<Bytes> {
    let is_disguised = |value: &Value| match value {
        Value::Bytes(_) => true,
        Value::Float(_) => has_one_number_type && look_of(value).is_some(),
        _ => false,
    };
    let others = table.non_array_pairs().map(|(_, value)| value);
    let has_disguised = table.array().iter().chain(others).any(is_disguised);
    let (is_list, null_count) = (table.is_list(), table.null_count());
    if !has_disguised && null_count == 0 && (is_list || !table.implies_list()) {
        return None;
    }

    let mut record = Writer::new();
    record.byte(if is_list { SHAPE_LIST } else { SHAPE_MAP });
    Scalar::Integer(NullItems::gaps_max(table) as i64).write(&mut record);
    record.count(null_count);
    table.nulls().for_each(|key| key.as_scalar().write(&mut record));
    if has_disguised {
        let values = || table.members().filter_map(|(key, value)| Some((key, value?)));
        let genuine = values().filter(|(_, value)| !is_disguised(value));
        let genuine_looks = BTreeSet::from_iter(genuine.filter_map(|(_, value)| look_of(value)));
        for (key, value) in values().filter(|(_, value)| is_disguised(value)) {
            let look = look_of(value).expect("a disguised value has a look");
            key.as_scalar().write(&mut record);
            Scalar::Integer(look).write(&mut record);
            // The items of a list move, but one that has a genuine twin can't be followed.
            record.byte((is_list && !genuine_looks.contains(&look)).into());
        }
    }
    Some(record.finish())
}

/// Gives a table its recorded shape back, as far as the changes of the script allow.
pub(crate) fn restore_shape(table: &mut Table, record: &Bytes) {
    let mut cursor = Cursor::new(record);
    let read_key = |cursor: &mut Cursor<'_>| TableKey::of_scalar(cursor.valid_scalar(), record);
    let read_integer = |cursor: &mut Cursor<'_>| match cursor.valid_scalar() {
        Scalar::Integer(integer) => integer,
        _ => unreachable!("{IS_VALID}"),
    };
    let is_list = cursor.byte("a tag").expect(IS_VALID) == SHAPE_LIST;
    let gaps_max = read_integer(&mut cursor) as usize;
    let nulls = BTreeSet::from_iter((0..cursor.valid_count()).map(|_| read_key(&mut cursor)));
    let (mut by_key, mut anywhere) = (BTreeMap::new(), BTreeSet::new());
    while !cursor.rest().is_empty() {
        let (key, look) = (read_key(&mut cursor), read_integer(&mut cursor));
        by_key.insert(key, look);
        anywhere.extend((cursor.byte("a flag") == Ok(1)).then_some(look));
    }

    let stored_form = |(key, value): (TableKey, Option<&Value>)| {
        let look = look_of(value?)?;
        if by_key.get(&key) != Some(&look) && !anywhere.contains(&look) {
            return None;
        }
        match value? {
            Value::String(bytes) => Some((key, Value::Bytes(bytes.clone()))),
            Value::Integer(integer) => Some((key, Value::Float(*integer as f64))),
            _ => None,
        }
    };
    if !by_key.is_empty() {
        for (key, value) in Vec::from_iter(table.members().filter_map(stored_form)) {
            table.insert(key, value);
        }
    }

    if is_list {
        NullItems { keys: nulls, gaps_max }.restore(table, true);
    } else {
        for key in nulls {
            if table.get(key.clone()).is_none() {
                table.insert_null(key);
            }
        }
    }
    table.set_is_list(is_list);
}

/// Returns a number for how a string or a whole number looks.
fn look_of(value: &Value) -> Option<i64> {
    match value {
        Value::String(bytes) | Value::Bytes(bytes) => Some(xxh3_64(bytes).cast_signed()),
        Value::Integer(integer) => Some(*integer),
        Value::Float(float) if let Some(TableKey::Integer(whole)) = TableKey::float(*float) => {
            Some(whole)
        }
        _ => None,
    }
}
