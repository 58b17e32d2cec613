//! Values as programs without shapes know them.

use plimsoll::value::{Table, Value};

/// Copies a value as a program does that knows no shapes.
pub fn without_shape(value: &Value) -> Value {
    let Some(table) = value.as_table() else {
        return value.as_bytes().map_or_else(|| value.clone(), Into::into);
    };
    let members = table.members().filter_map(|(key, member)| Some((key, without_shape(member?))));
    Table::from_iter(members).into()
}
