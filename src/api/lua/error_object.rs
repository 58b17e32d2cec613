//! Error objects for Lua.
//!
//! An error object is a userdata with the methods `kind`, `message`, `retryable`, `details` and
//! `stack`. [`error_value`] creates one from an engine error, and [`script_error`] from the
//! arguments of `errors.new`. Scripts can return an error object, throw it with `error`, catch it
//! with `pcall`, print it and concatenate it.
//!
//! `errors.wrap` adds a context and changes nothing else. The context appears only in `tostring`
//! and `stack()`, so a test of the kind or the message gives the same result before and after
//! wrapping.
//!
//! A script may use any Lua value as kind or details. Such a value is kept as a user value of the
//! userdata, where the garbage collector sees it. A handle in the Rust part would keep a reference
//! cycle alive forever.

use mlua::{AnyUserData, Lua, MetaMethod, Table, UserDataFields, Value as LuaValue};

use super::memory;
use super::stack::Stack;
use super::value::{as_lua_value, type_of};
use crate::core::types::error::{Details, Error, ErrorKind};

/// Contents of the userdata that represents an error in Lua.
#[derive(Clone)]
struct ErrorObject {
    origin: Origin,
    /// Messages that `errors.wrap` has added, oldest first.
    contexts: Vec<Context>,
    stack: Stack,
}

#[derive(Clone)]
enum Origin {
    Engine(Error),
    /// Error that a script created with `errors.new`.
    Script {
        message: Vec<u8>,
        retryable: Option<bool>,
    },
}

#[derive(Clone)]
struct Context {
    message: Vec<u8>,
    stack: Stack,
}

impl ErrorObject {
    fn into_userdata(self, lua: &Lua) -> mlua::Result<AnyUserData> {
        register(lua)?;
        let bytes = self.bytes();
        let userdata = lua.create_any_userdata(self)?;
        memory::count_towards_limit(lua, &userdata, bytes)?;
        Ok(userdata)
    }

    /// Returns the approximate heap memory of the error object in bytes.
    fn bytes(&self) -> usize {
        let message = match &self.origin {
            Origin::Engine(error) => error.message().len() + ENGINE_ERROR_BYTES,
            Origin::Script { message, .. } => message.len(),
        };
        let contexts = self
            .contexts
            .iter()
            .map(|context| size_of::<Context>() + context.message.len() + context.stack.bytes());
        message + self.stack.bytes() + contexts.sum::<usize>()
    }
}

/// Estimated size of an engine error without its message, in bytes.
const ENGINE_ERROR_BYTES: usize = 512;

/// Userdata slot (Lua calls it a user value) that stores the kind of a script's error.
const KIND_SLOT: usize = 1;
/// Userdata slot that stores the details table of a script's error.
const DETAILS_SLOT: usize = 2;

/// Converts an engine error into a Lua error object, with the current Lua stack.
///
/// # Errors
/// Returns an error if Lua is out of memory.
pub fn error_value(lua: &Lua, error: Error) -> mlua::Result<LuaValue> {
    let origin = Origin::Engine(error);
    let object = ErrorObject { origin, contexts: Vec::new(), stack: Stack::capture(lua) };
    Ok(LuaValue::UserData(object.into_userdata(lua)?))
}

/// Creates an error object on behalf of a script, with the current Lua stack.
pub(super) fn script_error(
    lua: &Lua,
    message: Vec<u8>,
    kind: LuaValue,
    retryable: Option<bool>,
    details: Option<Table>,
) -> mlua::Result<AnyUserData> {
    let origin = Origin::Script { message, retryable };
    let object = ErrorObject { origin, contexts: Vec::new(), stack: Stack::capture(lua) };
    let userdata = object.into_userdata(lua)?;
    // Attach the Lua values to the userdata, so that the garbage collector can trace them.
    userdata.set_nth_user_value(KIND_SLOT, canonical_kind(lua, kind)?)?;
    userdata.set_nth_user_value(DETAILS_SLOT, details)?;
    Ok(userdata)
}

/// Returns a copy of an error object whose text starts with an additional message, as `errors.wrap`
/// does. If `error` is another Lua value, it is first converted into an error object.
pub(super) fn with_context(
    lua: &Lua,
    error: LuaValue,
    message: Vec<u8>,
) -> mlua::Result<AnyUserData> {
    let original = to_error_object(lua, error)?;
    let mut copy = original.borrow::<ErrorObject>()?.clone();
    copy.contexts.push(Context { message, stack: Stack::capture(lua) });
    let wrapped = copy.into_userdata(lua)?;

    // The kind and the details are attached to the userdata, so `clone` has not copied them.
    for slot in [KIND_SLOT, DETAILS_SLOT] {
        wrapped.set_nth_user_value(slot, original.nth_user_value::<LuaValue>(slot)?)?;
    }
    Ok(wrapped)
}

/// Returns an error object unchanged, and turns any other value into the message of a new one.
fn to_error_object(lua: &Lua, value: LuaValue) -> mlua::Result<AnyUserData> {
    match value {
        LuaValue::UserData(error) if error.is::<ErrorObject>() => Ok(error),
        value => {
            let message = text_of(lua, &value)?;
            let unknown_kind = LuaValue::Nil;
            script_error(lua, message, unknown_kind, None, None)
        }
    }
}

/// Returns true if `error` is an error object of the wanted kind.
pub(super) fn has_kind(lua: &Lua, (error, wanted): (LuaValue, LuaValue)) -> mlua::Result<bool> {
    match error {
        LuaValue::UserData(error) if error.is::<ErrorObject>() => {
            Ok(kind(lua, &error)? == canonical_kind(lua, wanted)?)
        }
        _ => Ok(false),
    }
}

/// Returns the Lua stack where an error object was created, or nil for any other value.
pub(super) fn creation_stack(lua: &Lua, error: &LuaValue) -> mlua::Result<LuaValue> {
    match borrow(error) {
        Some(object) => Ok(LuaValue::Table(object.stack.to_lua(lua)?)),
        None => Ok(LuaValue::Nil),
    }
}

/// Returns the engine error inside a Lua error object, even after `errors.wrap`. Returns None for an
/// error that a script created, and for any other value.
#[must_use]
pub fn engine_error(value: &LuaValue) -> Option<Error> {
    let object = borrow(value)?;
    match &object.origin {
        Origin::Engine(error) => Some(error.clone()),
        Origin::Script { .. } => None,
    }
}

/// Formats a script's error for display. An error object yields its message and stack, any other
/// value the result of `tostring`.
#[must_use]
pub fn describe(value: &LuaValue) -> String {
    match value.as_userdata() {
        Some(userdata) if is_error(value) => {
            String::from_utf8_lossy(&stack_text(userdata).unwrap_or_default()).into_owned()
        }
        _ => value.to_string().unwrap_or_else(|_| value.type_name().to_owned()),
    }
}

/// Like [`describe`], but calls no metamethod.
#[cfg(feature = "lua")]
pub(super) fn describe_without_metamethods(value: &LuaValue) -> String {
    match value {
        LuaValue::Table(_) => "the error is a table".to_owned(),
        value => describe(value),
    }
}

/// Returns true if the value is a Lua error object.
#[must_use]
pub fn is_error(value: &LuaValue) -> bool {
    value.as_userdata().is_some_and(AnyUserData::is::<ErrorObject>)
}

fn borrow(value: &LuaValue) -> Option<mlua::UserDataRef<ErrorObject>> {
    value.as_userdata()?.borrow::<ErrorObject>().ok()
}

/// Registers the userdata type of error objects, once for each Lua state. A host may need an error
/// object before it has any modules, for an engine that does not open.
pub(super) fn register(lua: &Lua) -> mlua::Result<()> {
    struct Registered;
    if lua.app_data_ref::<Registered>().is_some() {
        return Ok(());
    }
    lua.register_userdata_type::<ErrorObject>(|registry| {
        registry.add_meta_field(MetaMethod::Type, "error");
        registry.add_meta_field_with(MetaMethod::Index, methods);
        registry.add_meta_field_with(MetaMethod::ToString, |lua| {
            lua.create_function(|lua, this: AnyUserData| lua.create_string(text(&this)?))
        });
        registry.add_meta_field_with(MetaMethod::Concat, |lua| {
            lua.create_function(|lua, (left, right): (LuaValue, LuaValue)| {
                let mut joined = text_of(lua, &left)?;
                joined.extend(text_of(lua, &right)?);
                lua.create_string(joined)
            })
        });
    })?;
    lua.set_app_data(Registered);
    Ok(())
}

fn methods(lua: &Lua) -> mlua::Result<Table> {
    let methods = lua.create_table()?;
    methods.raw_set("kind", lua.create_function(|lua, this: AnyUserData| kind(lua, &this))?)?;
    methods.raw_set(
        "message",
        lua.create_function(|lua, this: AnyUserData| {
            let this = this.borrow::<ErrorObject>()?;
            match &this.origin {
                Origin::Engine(error) => lua.create_string(error.message()),
                Origin::Script { message, .. } => lua.create_string(message),
            }
        })?,
    )?;
    methods.raw_set(
        "retryable",
        lua.create_function(|_, this: AnyUserData| {
            Ok(match &this.borrow::<ErrorObject>()?.origin {
                Origin::Engine(error) => Some(error.retryable()),
                Origin::Script { retryable, .. } => *retryable,
            })
        })?,
    )?;
    methods
        .raw_set("details", lua.create_function(|lua, this: AnyUserData| details(lua, &this))?)?;
    methods.raw_set(
        "stack",
        lua.create_function(|lua, this: AnyUserData| lua.create_string(stack_text(&this)?))?,
    )?;
    Ok(methods)
}

fn kind(lua: &Lua, this: &AnyUserData) -> mlua::Result<LuaValue> {
    match &this.borrow::<ErrorObject>()?.origin {
        Origin::Engine(error) => Ok(LuaValue::String(lua.create_string(error.kind().as_str())?)),
        Origin::Script { .. } => this.nth_user_value(KIND_SLOT),
    }
}

fn details(lua: &Lua, this: &AnyUserData) -> mlua::Result<LuaValue> {
    match &this.borrow::<ErrorObject>()?.origin {
        Origin::Engine(error) => details_to_lua(lua, error.details()),
        Origin::Script { .. } => this.nth_user_value(DETAILS_SLOT),
    }
}

fn details_to_lua(lua: &Lua, details: &Details) -> mlua::Result<LuaValue> {
    if details.is_empty() {
        return Ok(LuaValue::Nil);
    }
    let pairs = details.iter().map(|(name, value)| (&**name, as_lua_value(value)));
    Ok(LuaValue::Table(lua.create_table_from(pairs)?))
}

/// Formats an error object for `tostring`, as `context: kind: message`. The contexts are the
/// messages from `errors.wrap`, newest first.
fn text(this: &AnyUserData) -> mlua::Result<Vec<u8>> {
    let object = this.borrow::<ErrorObject>()?;
    let mut text = Vec::new();
    for context in object.contexts.iter().rev() {
        text.extend_from_slice(&context.message);
        text.extend_from_slice(b": ");
    }
    match &object.origin {
        Origin::Engine(error) => text.extend_from_slice(error.to_string().as_bytes()),
        Origin::Script { message, .. } => {
            // A script may use any Lua value as the kind, but only a string is printed.
            if let LuaValue::String(kind) = this.nth_user_value(KIND_SLOT)? {
                text.extend_from_slice(&kind.as_bytes());
            }
            let needs_separator = !text.is_empty() && !text.ends_with(b": ");
            if needs_separator {
                text.extend_from_slice(b": ");
            }
            text.extend_from_slice(message);
        }
    }
    Ok(text)
}

/// Returns the result of `stack()`: the text of the error, the stack where it was created, and the
/// stack where each context was added.
fn stack_text(this: &AnyUserData) -> mlua::Result<Vec<u8>> {
    let mut text = text(this)?;
    let object = this.borrow::<ErrorObject>()?;
    text.extend_from_slice(b"\nstack traceback:");
    object.stack.write(&mut text);
    for context in &object.contexts {
        text.extend_from_slice(b"\nwrapped with \"");
        text.extend_from_slice(&context.message);
        text.extend_from_slice(b"\" at:");
        context.stack.write(&mut text);
    }
    Ok(text)
}

/// Returns the text of an error object, a string or a number. For any other value, returns its
/// type, because `__tostring` can't be called here.
fn text_of(lua: &Lua, value: &LuaValue) -> mlua::Result<Vec<u8>> {
    match value {
        LuaValue::UserData(this) if this.is::<ErrorObject>() => text(this),
        value => match lua.coerce_string(value.clone())? {
            Some(string) => Ok(string.as_bytes().to_vec()),
            None => Ok(type_of(value).into_bytes()),
        },
    }
}

/// Normalizes an error kind that a script passed, so that all spellings of an [`ErrorKind`] compare
/// equal. Nil means the unknown kind. A custom kind stays unchanged.
fn canonical_kind(lua: &Lua, kind: LuaValue) -> mlua::Result<LuaValue> {
    let builtin_kind = match &kind {
        LuaValue::Nil => Some(ErrorKind::Unknown),
        LuaValue::String(name) => find_builtin_kind(&name.as_bytes()),
        _ => None,
    };
    match builtin_kind {
        Some(builtin_kind) => Ok(LuaValue::String(lua.create_string(builtin_kind.as_str())?)),
        None => Ok(kind),
    }
}

/// Looks up an [`ErrorKind`] by its string or by the name of its Lua constant.
fn find_builtin_kind(name: &[u8]) -> Option<ErrorKind> {
    ErrorKind::ALL.into_iter().find(|kind| {
        let constant_name = kind.constant();
        name == kind.as_str().as_bytes() || name == constant_name.as_bytes()
    })
}
