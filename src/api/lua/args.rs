//! Parses the arguments of the store functions.
//!
//! A function raises an error if its first argument is not a store, or if an ID or key is not a
//! string. All other invalid arguments are returned as `INVALID` errors. A released handle is
//! reported before the other arguments are checked. Options are read without metamethods, and an
//! unknown option is an error, because a misspelled condition must not be ignored.

use mlua::{Either, LuaString, UserDataRef, Value as LuaValue};

use super::call_error::CallError;
use super::home::{Home, Owned};
use super::memory::CallMemory;
use super::value::{self, ReadLimits, type_of};
use crate::core::types::entry::{Condition, Key, ListQuery, Operation, PutOptions, Ttl, Version};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{KEY_BYTES_MAX, PAGE_ITEMS_MAX};
use crate::core::types::value::Value;
use crate::stores::store::{StoreHandle, WatchQuery};

/// The `self` argument of a Lua method: an object of type `T`, or another value by mistake.
pub(super) type SelfArgument<T> = Either<UserDataRef<Owned<T>>, LuaValue>;

/// The `self` argument of a store's Lua method. A handle with the default home is a plain
/// `StoreHandle`, which a host can borrow.
pub(super) type StoreArgument = Either<UserDataRef<StoreHandle>, SelfArgument<StoreHandle>>;

/// Returns the object in the `self` argument of a Lua method, or an error if it has another type.
pub(super) fn self_argument<'a, T: Clone + 'static>(
    this: &'a SelfArgument<T>,
    type_name: &str,
) -> Result<(T, &'a Home), CallError> {
    match this {
        Either::Left(owned) => {
            let (object, home) = owned.get()?;
            Ok((object.clone(), home))
        }
        Either::Right(other) => Err(CallError::Raised(Error::invalid(format!(
            "this is a method of a {type_name}, but was called on {}: call it as {type_name}:method(...)",
            type_of(other)
        )))),
    }
}

/// Returns the store handle on which a script called a method, even if it is released.
pub(super) fn any_store_handle(this: &StoreArgument) -> Result<(StoreHandle, &Home), CallError> {
    match this {
        Either::Left(handle) => Ok((StoreHandle::clone(handle), Home::DEFAULT)),
        Either::Right(this) => self_argument(this, "store"),
    }
}

/// Returns the store handle on which a script called a method, or an error if it is released.
pub(super) fn store_handle(this: &StoreArgument) -> Result<(StoreHandle, &Home), CallError> {
    let (handle, home) = any_store_handle(this)?;
    handle.check_released()?;
    Ok((handle, home))
}

/// Parses a key or an ID as UTF-8. `name` identifies the argument in error messages.
pub(super) fn string(name: &str, argument: &LuaValue) -> Result<String, CallError> {
    let LuaValue::String(string) = argument else {
        return Err(CallError::Raised(Error::invalid(format!(
            "the {name} must be a string, not {}",
            type_of(argument)
        ))));
    };
    match std::str::from_utf8(&string.as_bytes()) {
        Ok(string) => Ok(string.to_owned()),
        Err(error) => Err(Error::invalid(format!(
            "the {name} is not UTF-8: bad byte at {}",
            error.valid_up_to()
        ))
        .into()),
    }
}

pub(super) fn store_value(
    argument: &LuaValue,
    memory: &mut CallMemory<'_>,
) -> Result<Value, CallError> {
    value::from_lua("value", argument, ReadLimits::FOR_STORE, memory)
}

/// Parses a time to live in seconds. Nil and 0 mean that the entry does not expire.
pub(super) fn ttl(argument: &LuaValue) -> Result<Option<Ttl>> {
    match argument {
        LuaValue::Nil => Ok(None),
        argument => Ttl::from_seconds(number("ttl", argument)?),
    }
}

/// Parses the options of `put`.
pub(super) fn put_options(argument: &LuaValue) -> Result<PutOptions, CallError> {
    let options = WriteOptions::parse(argument, &["ttl", "only_if_absent", "if_version"])?;
    Ok(options.put_options()?)
}

/// Parses the options of `delete`. Returns the required version, if any.
pub(super) fn delete_options(argument: &LuaValue) -> Result<Option<Version>, CallError> {
    Ok(WriteOptions::parse(argument, &["if_version"])?.if_version)
}

/// Parses the options of `list`.
pub(super) fn list_query(argument: &LuaValue) -> Result<ListQuery, CallError> {
    let mut query = ListQuery::new();
    for_each_option(argument, |name, value| {
        match name {
            "prefix" => query.prefix = bytes(name, value)?,
            "after" => query.after = bytes(name, value)?,
            "limit" => query = std::mem::take(&mut query).limit(limit(value)?),
            _ => return Ok(OptionName::Unknown),
        }
        Ok(OptionName::Known)
    })?;
    Ok(query)
}

/// Parses the options of `watch`.
pub(super) fn watch_query(argument: &LuaValue) -> Result<WatchQuery, CallError> {
    let mut query = WatchQuery::default();
    for_each_option(argument, |name, value| {
        match name {
            "prefix" => {
                query.prefix = bytes(name, value)?;
                // Bound the memory of an oversized prefix. One byte over the limit still matches no key.
                query.prefix.truncate(KEY_BYTES_MAX + 1);
            }
            "after" => query.after = Some(version(name, value)?),
            _ => return Ok(OptionName::Unknown),
        }
        Ok(OptionName::Known)
    })?;
    Ok(query)
}

/// Parses the operations of `transact`. An error has the position of its operation, counted from 1,
/// in `details.index`.
pub(super) fn operations(
    argument: &LuaValue,
    memory: &mut CallMemory<'_>,
) -> Result<Vec<Operation>, CallError> {
    let LuaValue::Table(list) = argument else {
        let what = type_of(argument);
        return Err(Error::invalid(format!("the operations must be an array, not {what}")).into());
    };
    let length = list.raw_len();
    let mut operations = Vec::new();
    for index in 1..=length {
        let item: LuaValue = list.raw_get(index)?;
        operations.push(operation(&item, memory).map_err(|error| match error {
            CallError::Failed(error) => CallError::Failed(at_operation(error, index)),
            CallError::Raised(error) => CallError::Raised(at_operation(error, index)),
            lua @ CallError::Lua(_) => lua,
        })?);
    }
    let is_array = list.pairs::<LuaValue, LuaValue>().count() == length;
    if !is_array {
        return Err(Error::invalid("the operations must be an array without other keys").into());
    }
    Ok(operations)
}

/// Parses a timeout in seconds. Nil means no timeout.
pub(super) fn timeout(argument: &LuaValue) -> Result<Option<std::time::Duration>> {
    if argument.is_nil() {
        return Ok(None);
    }
    seconds("timeout", argument).map(Some)
}

/// Parses a duration in seconds.
pub(super) fn seconds(name: &str, argument: &LuaValue) -> Result<std::time::Duration> {
    let seconds = number(name, argument)?;
    std::time::Duration::try_from_secs_f64(seconds).map_err(|_| {
        Error::invalid(format!("{name} must be 0 or a positive number of seconds, not {seconds}"))
    })
}

/// Conditions and time to live of a `put`, or of one operation in a transaction.
#[derive(Default)]
struct WriteOptions {
    ttl: Option<Ttl>,
    only_if_absent: bool,
    if_version: Option<Version>,
}

impl WriteOptions {
    /// Parses the options of a write from a Lua table. A field outside `allowed_fields` is an error.
    fn parse(table: &LuaValue, allowed_fields: &[&str]) -> Result<Self, CallError> {
        let mut options = Self::default();
        for_each_option(table, |name, value| {
            if !allowed_fields.contains(&name) {
                return Ok(OptionName::Unknown);
            }
            match name {
                "ttl" => options.ttl = ttl(value)?,
                "only_if_absent" | "absent" => options.only_if_absent = boolean(name, value)?,
                "if_version" => options.if_version = Some(version(name, value)?),
                // The caller parses `op`, `key` and `value`.
                _ => {}
            }
            Ok(OptionName::Known)
        })?;
        Ok(options)
    }

    fn condition(&self) -> Result<Condition> {
        match (self.only_if_absent, self.if_version) {
            (false, None) => Ok(Condition::None),
            (true, None) => Ok(Condition::Absent),
            (false, Some(version)) => Ok(Condition::Version(version)),
            (true, Some(_)) => Err(Error::invalid(
                "absence and if_version can't both be required: an absent key has no version",
            )),
        }
    }

    fn put_options(&self) -> Result<PutOptions> {
        Ok(PutOptions { ttl: self.ttl, condition: self.condition()? })
    }
}

/// Whether a parser recognized the name of an option.
pub(super) enum OptionName {
    Known,
    Unknown,
}

/// Calls `read` with each option. An unknown name is an error.
pub(super) fn for_each_option(
    argument: &LuaValue,
    mut read: impl FnMut(&str, &LuaValue) -> Result<OptionName, CallError>,
) -> Result<(), CallError> {
    let table = match argument {
        LuaValue::Nil => return Ok(()),
        LuaValue::Table(table) => table,
        other => {
            let what = type_of(other);
            return Err(Error::invalid(format!("the options must be a table, not {what}")).into());
        }
    };
    for pair in table.pairs::<LuaValue, LuaValue>() {
        let (name, value) = pair?;
        let option = match &name {
            LuaValue::String(name) => read(&name.to_string_lossy(), &value)?,
            _ => OptionName::Unknown,
        };
        if matches!(option, OptionName::Unknown) {
            let name = match &name {
                LuaValue::String(name) => name.to_string_lossy(),
                LuaValue::Integer(name) => name.to_string(),
                name => type_of(name),
            };
            return Err(Error::invalid(format!("unknown option {name:?}")).into());
        }
    }
    Ok(())
}

/// Rejects a condition after the arguments of `set`. Any other surplus argument is ignored, as usual in Lua.
pub(super) fn no_condition(surplus: &LuaValue) -> Result<(), CallError> {
    let LuaValue::Table(options) = surplus else { return Ok(()) };
    for name in ["if_version", "only_if_absent"] {
        if options.raw_get::<bool>(name)? {
            return Err(Error::invalid(format!("set has no option {name}; use put")).into());
        }
    }
    Ok(())
}

fn operation(item: &LuaValue, memory: &mut CallMemory<'_>) -> Result<Operation, CallError> {
    let LuaValue::Table(fields) = item else {
        let what = type_of(item);
        return Err(Error::invalid(format!("an operation must be a table, not {what}")).into());
    };
    let kind: LuaValue = fields.raw_get("op")?;
    let kind = kind.as_string().map(LuaString::to_string_lossy).unwrap_or_default();
    let allowed_fields: &[&str] = match &*kind {
        "put" => &["op", "key", "value", "ttl", "only_if_absent", "if_version"],
        "delete" => &["op", "key", "if_version"],
        "check" => &["op", "key", "if_version", "absent"],
        _ => {
            return Err(Error::invalid("op must be \"put\", \"delete\" or \"check\"").into());
        }
    };
    let key = Key::new(&string("key", &fields.raw_get("key")?)?)?;
    memory.add(size_of::<Operation>() + key.as_str().len())?;
    let options = WriteOptions::parse(item, allowed_fields)?;
    Ok(match &*kind {
        "put" => Operation::Put {
            key,
            value: store_value(&fields.raw_get("value")?, memory)?,
            options: options.put_options()?,
        },
        "delete" => Operation::Delete { key, if_version: options.if_version },
        _ => match options.condition()? {
            Condition::None => {
                return Err(Error::invalid("a check needs if_version or absent = true").into());
            }
            condition => Operation::Check { key, condition },
        },
    })
}

fn at_operation(error: Error, index: usize) -> Error {
    error.context(format_args!("operation {index}")).with_detail("index", index)
}

fn limit(value: &LuaValue) -> Result<usize> {
    let number = number("limit", value)?;
    if number.is_nan() || number < 0.0 || (number.fract() != 0.0 && number.is_finite()) {
        return Err(Error::invalid(format!(
            "limit must be 0 or a positive whole number, not {number}"
        )));
    }
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked above")]
    let limit = number.min(PAGE_ITEMS_MAX as f64) as usize;
    Ok(limit)
}

fn version(name: &str, value: &LuaValue) -> Result<Version> {
    match value {
        LuaValue::String(text) => {
            Version::parse(&text.to_string_lossy()).map_err(|error| error.context(name))
        }
        other => Err(wrong_type(name, "a string", other)),
    }
}

pub(super) fn bytes(name: &str, value: &LuaValue) -> Result<Vec<u8>> {
    match value {
        LuaValue::String(text) => Ok(text.as_bytes().to_vec()),
        other => Err(wrong_type(name, "a string", other)),
    }
}

pub(super) fn boolean(name: &str, value: &LuaValue) -> Result<bool> {
    match value {
        LuaValue::Boolean(boolean) => Ok(*boolean),
        other => Err(wrong_type(name, "a boolean", other)),
    }
}

pub(super) fn number(name: &str, value: &LuaValue) -> Result<f64> {
    match value {
        #[expect(clippy::cast_precision_loss, reason = "far beyond every limit")]
        LuaValue::Integer(integer) => Ok(*integer as f64),
        LuaValue::Number(number) => Ok(*number),
        other => Err(wrong_type(name, "a number", other)),
    }
}

pub(super) fn wrong_type(name: &str, expected: &str, actual: &LuaValue) -> Error {
    Error::invalid(format!("{name} must be {expected}, not {}", type_of(actual)))
}
