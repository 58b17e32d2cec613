//! Builds the tree of a packed table.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Contents, Form, Table};
use crate::core::types::value_types::shape::{SHAPE_BYTES, SHAPE_LIST, SHAPE_NULL, SplitEncoding};
use crate::core::types::value_types::view::{Cursor, IS_VALID};
use crate::core::types::value_types::{TableKey, Value};

impl Table {
    /// Decodes a whole table. Its strings share the bytes of the encoding.
    pub(super) fn unpack(SplitEncoding { value, shape }: &SplitEncoding) -> Self {
        let mut cursor = Cursor::new(value);
        assert!(cursor.enter_table(), "only a table is packed");
        let mut table = Self::read(&mut cursor, value);
        if let Some((tag, parts)) = shape.split_first() {
            table.read_shape(*tag, &mut Cursor::new(parts), shape);
        }
        table
    }

    /// Decodes the table whose tag the cursor has read.
    fn read(cursor: &mut Cursor<'_>, encoding: &Bytes) -> Self {
        let read_value = |cursor: &mut Cursor<'_>| match cursor.enter_table() {
            true => Value::Table(Self::read(cursor, encoding)),
            false => Value::of_scalar(cursor.valid_scalar(), encoding),
        };
        let array = (0..cursor.valid_count()).map(|_| read_value(cursor)).collect();
        let mut map = BTreeMap::new();
        for _ in 0..cursor.valid_count() {
            let key = TableKey::of_scalar(cursor.valid_scalar(), encoding);
            map.insert(key, read_value(cursor));
        }
        Self(Form::Plain(Contents { array, map }))
    }

    /// Gives the table the shape whose `tag` the cursor has read.
    fn read_shape(&mut self, tag: u8, cursor: &mut Cursor<'_>, encoding: &Bytes) {
        for _ in 0..cursor.valid_count() {
            let key = TableKey::of_scalar(cursor.valid_scalar(), encoding);
            match (cursor.byte("a shape").expect(IS_VALID), self.contents_mut().get_mut(&key)) {
                (SHAPE_NULL, _) => self.insert_null(key),
                (SHAPE_BYTES, Some(member)) => member.mark_as_bytes(),
                (tag, Some(Value::Table(inner))) => inner.read_shape(tag, cursor, encoding),
                _ => unreachable!("{IS_VALID}"),
            }
        }
        self.set_is_list(tag == SHAPE_LIST);
    }
}
