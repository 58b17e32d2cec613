//! The encoding of shapes: what a document of JSON, Python or JavaScript has beyond a value of Lua.
//!
//! Lua has no null, one type for lists and maps, and one for text and bytes. Each of its values *implies* a document:
//! - A table with exactly the keys 1 to n is a list. Any other table is a map, also the empty one.
//! - A string is text if it is UTF-8.
//!
//! A shape lists the places where a document differs from that. The document `{"tags": [], "owner": null}` is
//! encoded as the value `{ tags = {} }`, and a map in which `tags` is a list and `owner` is null.

use bytes::Bytes;

use super::view::{Cursor, IS_VALID, Scalar};

pub(crate) const SHAPE_NULL: u8 = 1;
pub(crate) const SHAPE_BYTES: u8 = 2;
pub(crate) const SHAPE_LIST: u8 = 3;
pub(crate) const SHAPE_MAP: u8 = 4;

/// The valid encodings of a value without its shape, and of that shape.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SplitEncoding {
    /// It is within the limits.
    pub value: Bytes,
    /// Empty if the shape is implied. It may have any size, because another program can write an SQL row.
    pub shape: Bytes,
}

/// A shape in a valid encoding.
#[derive(Clone, Copy)]
pub(crate) enum ShapeView<'a> {
    Implied,
    Null,
    Bytes,
    List(Parts<'a>),
    Map(Parts<'a>),
}

/// The shapes of the items or members in a valid encoding.
#[derive(Clone, Copy, Default)]
pub(crate) struct Parts<'a> {
    pub count: usize,
    /// Bytes from the first key on.
    bytes: &'a [u8],
}

#[cfg(feature = "store")]
impl SplitEncoding {
    /// Returns the size of both encodings in bytes.
    pub const fn size(&self) -> usize {
        self.value.len() + self.shape.len()
    }
}

impl<'a> ShapeView<'a> {
    /// Reads a valid encoding. An implied shape has no bytes.
    pub fn new(encoding: &'a [u8]) -> Self {
        if encoding.is_empty() { Self::Implied } else { Self::read(&mut Cursor::new(encoding)) }
    }

    /// Returns whether a table with this shape is a list, and the shapes of its members.
    #[cfg(feature = "store")]
    pub fn of_table(self, table: super::view::TableView<'_>) -> (bool, Parts<'a>) {
        match self {
            Self::List(parts) => (true, parts),
            Self::Map(parts) => (false, parts),
            _ => (table.implies_list(), Parts::default()),
        }
    }

    fn read(cursor: &mut Cursor<'a>) -> Self {
        let with_parts = match cursor.byte("a shape").expect(IS_VALID) {
            SHAPE_NULL => return Self::Null,
            SHAPE_BYTES => return Self::Bytes,
            SHAPE_LIST => Self::List,
            _ => Self::Map,
        };
        let count = cursor.valid_count();
        let bytes = cursor.rest();
        for _ in 0..count {
            cursor.valid_scalar();
            Self::read(cursor);
        }
        with_parts(Parts { count, bytes })
    }
}

impl<'a> Parts<'a> {
    /// Returns the keys with their shapes, sorted by key.
    pub fn iter(self) -> impl Iterator<Item = (Scalar<'a>, ShapeView<'a>)> {
        let mut cursor = Cursor::new(self.bytes);
        (0..self.count).map(move |_| {
            let key = cursor.valid_scalar();
            (key, ShapeView::read(&mut cursor))
        })
    }
}
