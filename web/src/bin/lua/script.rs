//! Runs one script in a new Lua state, and converts its result or its error.

use std::sync::Arc;

use plimsoll::error::{Error, ErrorKind, Result};
use plimsoll::lua::mlua::chunk::ChunkMode;
use plimsoll::lua::mlua::{self, Function, Lua, MultiValue, ObjectLike, Value};
use plimsoll::lua::{self, Interrupt};
use plimsoll_web::fields::{Arguments, Results};
use plimsoll_web::kv;

use crate::host::ScriptHost;
use crate::js;

/// Memory limit of one script. Without a limit, a script could use up the memory of the module,
/// which would end the whole engine.
const MEMORY_BYTES_MAX: usize = 1 << 30;

/// Arguments of JavaScript's `run`.
pub struct Script {
    source: Vec<u8>,
    /// Name of the script in error messages.
    name: String,
    /// JSON object with the arguments of the script, its modules and its random seed.
    settings: Vec<u8>,
    /// True if the script must be stoppable while it computes. That makes it slower.
    is_stoppable: bool,
}

/// How a script has ended.
pub enum Ending {
    /// The first result of the script, as JSON.
    Returned(Vec<u8>),
    /// The kind of the error, and its message followed by the Lua stack.
    Failed { kind: String, text: String },
}

impl Script {
    pub fn from_arguments(arguments: &mut Arguments) -> Self {
        Self {
            source: arguments.bytes(),
            name: arguments.optional_text().unwrap_or_default(),
            settings: arguments.bytes(),
            is_stoppable: arguments.optional_number() == Some(1.0),
        }
    }

    /// Runs the script to its end. Returns an error if it could not start, or was stopped.
    pub async fn run(self, script_id: u32) -> Result<Ending> {
        let lua = Lua::new();
        let interrupt = self.install_interrupt(&lua).map_err(to_internal)?;
        let source = lua::source_text(&self.source)?;
        let (main, to_json) = self.prepare(&lua, source, script_id).map_err(to_invalid)?;

        let ending = async {
            match lua::call_stoppable(&lua, main).await {
                Ok(results) => Ending::from_results(results, &to_json),
                Err(thrown) => Ok(Ending::from_error(&thrown)),
            }
        };
        interrupt.run(ending).await?.map_err(to_internal)
    }

    fn install_interrupt(&self, lua: &Lua) -> mlua::Result<Interrupt> {
        if !self.is_stoppable {
            return Ok(Interrupt::default());
        }
        // JavaScript knows the reason, and replaces this error.
        let stopped = || Error::new(ErrorKind::Canceled, "the script was stopped");
        let interrupt = Interrupt::install(lua)?;
        interrupt.stop_when(move || js::has_to_stop().then(stopped));
        Ok(interrupt)
    }

    /// Installs the modules. Returns the script with its arguments bound, and the function that
    /// converts its result.
    fn prepare(
        &self,
        lua: &Lua,
        source: &[u8],
        script_id: u32,
    ) -> mlua::Result<(Function, Function)> {
        lua::install_with_host(lua, Arc::new(ScriptHost { script_id }))?;
        lua::install_kv(lua, &kv::namespaces())?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;

        let chunk = lua.load(source).set_name(format!("@{}", self.name)).set_mode(ChunkMode::Text);
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=[plimsoll]");
        let monotonic_ms = lua.create_function(|_, ()| Ok(js::monotonic_ms()))?;
        prelude.call((chunk.into_function()?, lua.create_string(&self.settings)?, monotonic_ms))
    }
}

impl Ending {
    fn from_results(mut results: MultiValue, to_json: &Function) -> mlua::Result<Self> {
        let first = results.pop_front().unwrap_or_default();
        let second = results.pop_front().unwrap_or_default();
        // By Lua's convention, a function returns an error as `nil, err`.
        if first.is_nil() && !second.is_nil() {
            return Ok(Self::from_error(&second));
        }
        Ok(match to_json.call::<(bool, Value)>(first)? {
            (true, Value::String(json)) => Self::Returned(json.as_bytes().to_vec()),
            (_, error) => Self::from_error(&error),
        })
    }

    fn from_error(error: &Value) -> Self {
        let error_object = error.as_userdata().filter(|_| lua::is_error(error));
        let kind = error_object.and_then(|object| object.call_method("kind", ()).ok());
        Self::Failed { kind: kind.unwrap_or_default(), text: lua::describe(error) }
    }

    /// Writes three fields: the result, and the kind and the text of the error.
    pub fn write_to(self, results: &mut Results) {
        let fields = match self {
            Self::Returned(json) => [Some(json), None, None],
            Self::Failed { kind, text } => [None, Some(kind.into()), Some(text.into())],
        };
        fields.into_iter().for_each(|field| results.push(field));
    }
}

/// Converts an error in the preparation of a script, such as a syntax error or an invalid argument.
fn to_invalid(error: mlua::Error) -> Error {
    let text = match error {
        mlua::Error::SyntaxError { message, .. } | mlua::Error::RuntimeError(message) => message,
        error => error.to_string(),
    };
    // The stack would show only the code that prepares the script.
    let message = text.split("\nstack traceback:").next().unwrap_or_default();
    Error::invalid(message.trim_start_matches("Invalid: "))
}

fn to_internal(error: mlua::Error) -> Error {
    Error::internal(error.to_string())
}
