//! Conversion between Python objects and values.
//!
//! **Invariant:** an object that `from_python` accepts comes back equal from `to_python`, and with the same types.
//! Only a tuple becomes a list, a `bytearray` becomes `bytes`, and a subclass becomes its base class.

use plimsoll::error::{Error, Result};
use plimsoll::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use plimsoll::value::{Table, TableKey, Value};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{
    PyBool, PyByteArray, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple,
};

use crate::daemon::protect_thread;
use crate::results::raise;

/// Maximum number of characters of a location in an error message.
const PATH_CHARS_MAX: usize = 80;

/// Converts an object, or returns `INVALID` with the location of the part that can't be stored.
pub fn from_python(object: &Bound<'_, PyAny>) -> Result<Value> {
    if object.is_none() {
        return Err(Error::invalid(
            "None can't be the whole value; delete the key, or put None into a list or dict",
        ));
    }
    let mut reader = Reader { path: Vec::new(), bytes: 0 };
    reader.read(object).map_err(|error| {
        let steps: String = reader.path.iter().map(|key| format!("[{key:?}]")).collect();
        let shown: String = steps.chars().take(PATH_CHARS_MAX).collect();
        error.context(format_args!("value{shown}{}", if shown == steps { "" } else { "..." }))
    })
}

struct Reader {
    /// Subscripts that lead to the current object. After an error, they lead to its cause.
    path: Vec<TableKey>,
    /// Lower bound for the encoded size so far. It stops a small object that contains the same list many times over.
    bytes: usize,
}

impl Reader {
    fn count(&mut self, bytes: usize) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes <= VALUE_BYTES_MAX {
            return Ok(());
        }
        let message = format!("the value is larger than the limit of {VALUE_BYTES_MAX} bytes");
        Err(Error::invalid(message).with_detail("limit", VALUE_BYTES_MAX))
    }

    fn read(&mut self, object: &Bound<'_, PyAny>) -> Result<Value> {
        let value = if let Ok(text) = object.cast::<PyString>() {
            let text = text.to_str().map_err(|_| {
                Error::invalid("a str with a lone surrogate can't be stored; encode it as bytes")
            })?;
            self.count(text.len())?;
            text.into()
        } else if let Ok(boolean) = object.cast::<PyBool>() {
            boolean.is_true().into()
        } else if object.is_instance_of::<PyInt>() {
            let integer = object.extract().map_err(|_| {
                Error::invalid("an int beyond 64 bits can't be stored; convert it to a str")
            })?;
            Value::Integer(integer)
        } else if let Ok(float) = object.cast::<PyFloat>() {
            float.value().into()
        } else if let Ok(bytes) = object.cast::<PyBytes>() {
            self.count(bytes.as_bytes().len())?;
            Value::Bytes(bytes.as_bytes().to_vec().into())
        } else if let Ok(bytes) = object.cast::<PyByteArray>() {
            self.count(bytes.len())?;
            Value::Bytes(bytes.to_vec().into())
        } else {
            return self.read_container(object);
        };
        Ok(value)
    }

    fn read_container(&mut self, object: &Bound<'_, PyAny>) -> Result<Value> {
        if let Ok(list) = object.cast::<PyList>() {
            self.read_list(list.iter())
        } else if let Ok(tuple) = object.cast::<PyTuple>() {
            self.read_list(tuple.iter())
        } else if let Ok(dict) = object.cast::<PyDict>() {
            self.check_depth()?;
            let mut table = Table::new();
            for (key, member) in dict {
                let key = self.read_key(&key)?;
                if table.get(key.clone()).is_some() || table.is_null(key.clone()) {
                    return Err(Error::invalid(format!("the key {key:?} occurs twice")));
                }
                self.read_part(key.clone(), key, &member, &mut table)?;
            }
            table.set_is_list(false);
            Ok(table.into())
        } else {
            Err(Error::invalid(format!(
                "the type {} can't be stored; use dict, list, str, bytes, int, float, bool or None",
                type_name(object)
            )))
        }
    }

    fn read_list<'py>(&mut self, items: impl Iterator<Item = Bound<'py, PyAny>>) -> Result<Value> {
        self.check_depth()?;
        let mut table = Table::new();
        for (index, item) in (0..).zip(items) {
            let (subscript, key) = (TableKey::Integer(index), TableKey::Integer(index + 1));
            self.read_part(subscript, key, &item, &mut table)?;
        }
        table.set_is_list(true);
        Ok(table.into())
    }

    /// Adds an item or member, which has `subscript` in Python and `key` in the table.
    fn read_part(
        &mut self,
        subscript: TableKey,
        key: TableKey,
        object: &Bound<'_, PyAny>,
        table: &mut Table,
    ) -> Result<()> {
        self.count(1)?;
        if object.is_none() {
            table.insert_null(key);
            return Ok(());
        }
        self.path.push(subscript);
        let value = self.read(object)?;
        self.path.pop();
        table.insert(key, value);
        Ok(())
    }

    fn read_key(&mut self, object: &Bound<'_, PyAny>) -> Result<TableKey> {
        let is_scalar = !object.is_none() && !object.is_instance_of::<PyTuple>();
        let key = match is_scalar.then(|| self.read(object)).transpose()? {
            Some(Value::Boolean(boolean)) => Some(TableKey::Boolean(boolean)),
            Some(Value::Integer(integer)) => Some(TableKey::Integer(integer)),
            Some(Value::Float(float)) => TableKey::float(float),
            Some(Value::String(text)) => Some(TableKey::String(text)),
            // A key has no shape, so bytes that are UTF-8 would come back as text.
            Some(Value::Bytes(bytes)) if str::from_utf8(&bytes).is_err() => {
                Some(TableKey::String(bytes))
            }
            _ => None,
        };
        key.ok_or_else(|| {
            Error::invalid(format!(
                "this {} can't be a key of a dict; use a str",
                type_name(object)
            ))
        })
    }

    fn check_depth(&self) -> Result<()> {
        if self.path.len() < VALUE_DEPTH_MAX {
            return Ok(());
        }
        let message = format!("nested deeper than {VALUE_DEPTH_MAX} levels, or contains itself");
        Err(Error::invalid(message).with_detail("limit", VALUE_DEPTH_MAX))
    }
}

fn type_name(object: &Bound<'_, PyAny>) -> String {
    object.get_type().name().map(|name| name.to_string()).unwrap_or_default()
}

/// Converts a value of a store, whose depth is within the limit.
pub fn to_python(py: Python<'_>, value: &Value) -> PyResult<Py<PyAny>> {
    match value {
        Value::Boolean(boolean) => boolean.into_py_any(py),
        Value::Integer(integer) => integer.into_py_any(py),
        Value::Float(float) => float.into_py_any(py),
        Value::Bytes(bytes) => PyBytes::new(py, bytes).into_py_any(py),
        Value::String(bytes) => string_to_python(py, bytes),
        Value::Table(table) => table_to_python(py, table),
    }
}

fn string_to_python(py: Python<'_>, bytes: &[u8]) -> PyResult<Py<PyAny>> {
    match str::from_utf8(bytes) {
        Ok(text) => text.into_py_any(py),
        Err(_) => PyBytes::new(py, bytes).into_py_any(py),
    }
}

fn table_to_python(py: Python<'_>, table: &Table) -> PyResult<Py<PyAny>> {
    let part = |value: Option<&Value>| value.map_or(Ok(py.None()), |value| to_python(py, value));
    if table.is_list() {
        let length = table.len() + table.nulls().count();
        let items = (1..=length as i64).map(|position| part(table.get(position)));
        return items.collect::<PyResult<Vec<_>>>()?.into_py_any(py);
    }

    let dict = PyDict::new(py);
    for (key, member) in table.members() {
        let subscript = match key {
            TableKey::Boolean(boolean) => boolean.into_py_any(py),
            TableKey::Integer(integer) => integer.into_py_any(py),
            TableKey::Float(float) => float.into_py_any(py),
            TableKey::String(bytes) => string_to_python(py, &bytes),
        };
        dict.set_item(subscript?, part(member)?)?;
    }
    if dict.len() < table.len() + table.nulls().count() {
        return Err(raise(&Error::invalid(
            "the value has both a boolean and the equal number as keys, which a dict can't hold",
        )));
    }
    dict.into_py_any(py)
}

/// Duration that Python gives as a number of seconds or as a `timedelta`.
#[derive(Clone, Copy)]
pub struct Seconds(pub f64);

impl FromPyObject<'_, '_> for Seconds {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        protect_thread();
        let of_timedelta =
            |error| object.call_method0("total_seconds").map_err(|_| error)?.extract();
        object.extract().or_else(of_timedelta).map(Self)
    }
}
