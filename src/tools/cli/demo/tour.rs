//! The guided tour of the demo: runs `tour.lua` step by step. Each step prints an explanation, its code and
//! the output.
//!
//! A step starts with a line `-- # TITLE` and ends before the next such line. The comment lines after the
//! title are the explanation, and the other lines are the code. The steps share their globals, so the tour is
//! also an ordinary script. If an `assert` of the tour fails, the demo ends.

use super::{DemoResult, text};
use crate::api::lua::mlua::{self, Function, Lua, LuaString, MultiValue, Value, Variadic};
use crate::api::lua::{install, run_script};
use crate::stores::engine::Plimsoll;

/// One step of the demo's Lua tutorial, `tour.lua`.
#[derive(Debug, PartialEq, Eq)]
struct Step<'a> {
    title: &'a str,
    comment: Vec<&'a str>,
    code: Vec<&'a str>,
    /// Line number in `tour.lua` at which the code starts, from 1.
    line: usize,
}

/// Runs all steps of the tour.
pub(super) async fn run(engine: &Plimsoll) -> DemoResult<()> {
    // Each step prints its explanation and its code, and then runs the code.
    let lua = Lua::new();
    prepare(&lua, engine).map_err(|error| error.to_string())?;
    let steps = parse_steps(TOUR_SCRIPT);
    for (position, step) in steps.iter().enumerate() {
        text::title(&format!("{}. {}", position + 1, step.title));
        text::paragraph(&step.comment.join(" "));
        step.code.iter().for_each(|line| text::code(line));
        // Blank lines before the code make error messages show the line numbers of `tour.lua`.
        let source = "\n".repeat(step.line - 1) + &step.code.join("\n");
        let chunk = lua.load(source).set_name("@tour.lua").into_function();
        let chunk = chunk.map_err(|error| error.to_string())?;
        run_script(&lua, chunk, MultiValue::new()).await?;
        text::gap();
    }
    Ok(())
}

/// Installs the engine's Lua modules, and replaces `print` by a version with colored output.
fn prepare(lua: &Lua, engine: &Plimsoll) -> mlua::Result<()> {
    install(lua, engine)?;
    let tostring: Function = lua.globals().get("tostring")?;
    let print = lua.create_function(move |_, values: Variadic<Value>| {
        let texts = values.iter().map(|value| tostring.call::<LuaString>(value));
        let texts: Vec<_> = texts
            .map(|text| Ok(String::from_utf8_lossy(&text?.as_bytes()).into_owned()))
            .collect::<mlua::Result<_>>()?;
        text::result(&texts.join("  "));
        Ok(())
    })?;
    lua.globals().set("print", print)
}

fn parse_steps(tour: &str) -> Vec<Step<'_>> {
    // A line `-- # TITLE` starts a step. The comment after it explains the step, and the rest is the code.
    let mut steps: Vec<Step<'_>> = Vec::new();
    for (position, line) in tour.lines().enumerate() {
        if let Some(title) = line.strip_prefix("-- # ") {
            steps.push(Step { title, comment: Vec::new(), code: Vec::new(), line: position + 1 });
            continue;
        }
        let Some(step) = steps.last_mut() else { continue };
        match line.strip_prefix("--") {
            Some(text) if step.code.is_empty() => step.comment.push(text.trim_start()),
            _ if step.code.is_empty() && line.is_empty() => {}
            _ => {
                if step.code.is_empty() {
                    step.line = position + 1;
                }
                step.code.push(line);
            }
        }
    }
    for step in &mut steps {
        while step.code.last().is_some_and(|line| line.is_empty()) {
            step.code.pop();
        }
    }
    steps
}

const TOUR_SCRIPT: &str = include_str!("tour.lua");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tour_step_has_text_and_code() {
        let steps = parse_steps(TOUR_SCRIPT);
        assert!(steps.len() >= 8, "{}", steps.len());
        for step in steps {
            assert!(!step.comment.is_empty() && !step.code.is_empty(), "{step:?}");
            assert_eq!(TOUR_SCRIPT.lines().nth(step.line - 1), step.code.first().copied());
        }
    }
}
