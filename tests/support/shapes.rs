//! Changes the shapes of values.

use plimsoll::value::{Table, TableKey, Value};

/// Copies a value as a program does that knows no shapes.
pub fn without_shape(value: &Value) -> Value {
    let Some(table) = value.as_table() else {
        return value.as_bytes().map_or_else(|| value.clone(), Into::into);
    };
    let members = table.members().filter_map(|(key, member)| Some((key, without_shape(member?))));
    Table::from_iter(members).into()
}

/// Returns a table with one more key, which is null.
pub fn with_null(key: impl Into<TableKey>, table: Value) -> Value {
    let mut table = table.as_table().unwrap().clone();
    table.insert_null(key);
    table.into()
}
