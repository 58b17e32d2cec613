//! Parser for the input of a session: an expression, statements, or the start of either.
//!
//! Lua itself decides which one it is. Source that compiles after the word `return` is an expression, and the
//! session shows its values. Source that compiles unchanged consists of statements. If Lua reports an
//! unexpected end of the source, the chunk needs more lines.

use super::help;
use super::variables::possible_locals;
use crate::api::lua::mlua::chunk::ChunkMode;
use crate::api::lua::mlua::{Error, Function, Lua, Table};

/// Result of compiling the Lua source that the user has entered so far.
#[derive(Debug)]
pub enum Chunk {
    /// The compiled source, and the names of the locals that it may declare.
    ///
    /// To keep its locals for later inputs, the function returns [`LOCALS_MARK`] and a closure that
    /// returns their values. Without locals, it returns the results of the source.
    Complete(Function, Vec<String>),
    /// The source needs more lines. Contains the syntax error to report if the input ends here.
    Incomplete(String),
    /// An invalid chunk, with Lua's message.
    Invalid(String),
    /// A request for help, in place of Lua.
    Help,
}

/// Parses a chunk.
///
/// The source must include the newline of each line. Lua then reports an error for a quoted string without an
/// end, instead of waiting for more lines.
pub fn parse(lua: &Lua, variables: &Table, source: &[u8]) -> Chunk {
    if help::is_requested(variables, source) {
        return Chunk::Help;
    }

    // Try the source as an expression. Like the `lua` command, accept a leading `=`.
    let expression = source.strip_prefix(b"=").unwrap_or(source);
    let expression_error = match compile(lua, variables, [b"return ", expression].concat()) {
        Ok(function) => return Chunk::Complete(function, Vec::new()),
        Err(error) => error,
    };

    // Try the source as statements.
    let statement_error = match compile(lua, variables, source.to_vec()) {
        Ok(function) => {
            let exporting = compile_exporting_locals(lua, variables, source);
            return exporting.unwrap_or(Chunk::Complete(function, Vec::new()));
        }
        Err(error) => error,
    };

    if statement_error.ended_early {
        return Chunk::Incomplete(statement_error.message);
    }
    if expression_error.ended_early {
        return Chunk::Incomplete(expression_error.message);
    }
    // Report the statement error, unless only the expression got past the first token.
    let is_expression =
        statement_error.is_at_first_token(source) && !expression_error.is_at_first_token(source);
    Chunk::Invalid(if is_expression { expression_error.message } else { statement_error.message })
}

/// Compiles statements with an added `return` that exports their locals to later inputs.
///
/// Returns None if the source declares no locals, or already ends with a `return`.
fn compile_exporting_locals(lua: &Lua, variables: &Table, source: &[u8]) -> Option<Chunk> {
    let names = possible_locals(source);
    if names.is_empty() {
        return None;
    }
    let export = format!("\nreturn '{LOCALS_MARK}', function() return {} end", names.join(","));
    let function = compile(lua, variables, [source, export.as_bytes()].concat()).ok()?;
    Some(Chunk::Complete(function, names))
}

/// Error of the Lua compiler.
struct CompileError {
    message: String,
    ended_early: bool,
}

impl CompileError {
    /// Returns true if the compiler failed at the very first token of the source.
    fn is_at_first_token(&self, source: &[u8]) -> bool {
        let Some((_, token)) = self.message.rsplit_once(" near '") else { return false };
        source.trim_ascii_start().starts_with(token.trim_end_matches('\'').as_bytes())
    }
}

fn compile(lua: &Lua, variables: &Table, source: Vec<u8>) -> Result<Function, CompileError> {
    // Bytecode is not accepted, because Lua runs it without checks.
    let chunk = lua.load(source).set_name(CHUNK_NAME).set_mode(ChunkMode::Text);
    let chunk = chunk.set_environment(variables.clone());
    chunk.into_function().map_err(|error| match error {
        Error::SyntaxError { message, incomplete_input } => {
            CompileError { message, ended_early: incomplete_input }
        }
        error => CompileError { message: error.to_string(), ended_early: false },
    })
}

/// Marker that a chunk returns first, to signal that it exports its locals instead of results.
pub const LOCALS_MARK: &str = "plimsoll.locals";

/// Name of a chunk in error messages.
const CHUNK_NAME: &str = "=repl";

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lua: &Lua, source: &[u8]) -> Chunk {
        super::parse(lua, &lua.globals(), source)
    }

    fn kind(source: &str) -> &'static str {
        match parse(&Lua::new(), source.as_bytes()) {
            Chunk::Complete(..) => "complete",
            Chunk::Incomplete(_) => "incomplete",
            Chunk::Invalid(_) => "invalid",
            Chunk::Help => "help",
        }
    }

    #[test]
    fn lua_input_is_classified_as_complete_incomplete_or_invalid() {
        for source in ["", "1", "= 1", "x = 1", "-- a remark", "return 1, 2", "f()", "local x = 1"]
        {
            assert_eq!(kind(source), "complete", "{source}");
        }
        for source in [
            "for i = 1, 2 do",
            "f(",
            "1 +",
            "x =",
            "{1,",
            "if x then",
            "[[a",
            "--[[ a",
            "\"abc\\\n",
        ] {
            assert_eq!(kind(source), "incomplete", "{source}");
        }
        for source in ["1 2", "end", "for in", "\"abc\n", "x = = 1", "\x1bLua"] {
            assert_eq!(kind(source), "invalid", "{source}");
        }
        assert_eq!(kind("help\n"), "help");
    }

    #[test]
    fn expression_is_compiled_as_a_return_statement() {
        let lua = Lua::new();
        let chunk = parse(&lua, b"1 + 2 -- three");
        let Chunk::Complete(function, _) = chunk else { panic!("it is complete") };
        assert_eq!(function.call::<i64>(()).unwrap(), 3);
    }

    #[test]
    fn syntax_error_is_from_the_parse_that_got_further() {
        for (source, expected) in [
            // As a statement, this fails at `{`. As an expression, it gets as far as `b`.
            ("{a b}", "repl:1: '}' expected near 'b'"),
            // The remaining sources get at least as far as statements.
            ("for i in 3", "repl:1: 'do' expected near <eof>"),
            ("x = )", "repl:1: unexpected symbol near ')'"),
            ("local 1", "repl:1: <name> expected near '1'"),
            ("\n)", "repl:2: unexpected symbol near ')'"),
        ] {
            match parse(&Lua::new(), source.as_bytes()) {
                Chunk::Invalid(message) | Chunk::Incomplete(message) => {
                    assert_eq!(message, expected, "{source}");
                }
                Chunk::Complete(..) | Chunk::Help => panic!("{source} is no syntax error"),
            }
        }
    }
}
