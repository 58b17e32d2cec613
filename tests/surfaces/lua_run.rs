//! Tests ordinary Lua programs under `plimsoll run`: modules, files as people save them, and output
//! that cannot be written.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::support::program::{Ran, ended, finish, plimsoll};

/// A folder with files, in which commands run.
pub struct Place(TempDir);

impl Place {
    pub fn new(files: &[(&str, &str)]) -> Self {
        let place = Self(TempDir::new().unwrap());
        files.iter().for_each(|(name, text)| place.write(name, text.as_bytes()));
        place
    }

    pub fn write(&self, name: &str, bytes: &[u8]) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = plimsoll(&self.0, arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub fn run(&self, arguments: &[&str]) -> Ran {
        self.run_with(arguments, b"")
    }

    pub fn run_with(&self, arguments: &[&str], stdin: &[u8]) -> Ran {
        finish(&mut self.command(arguments), stdin)
    }
}

#[track_caller]
pub fn assert_printed(ran: &Ran, stdout: &str) {
    assert_eq!((ran.code, &*ran.stdout, &*ran.stderr), (0, stdout, ""));
}

/// `app:records` is in a file: each of its calls has to wait.
const RECORDS: &str = "local records = require('store').get('app:records')\n";

#[test]
fn module_uses_stores_while_it_is_loaded() {
    let place = Place::new(&[
        ("main.lua", "print(require('outer'), require('outer') == package.loaded.outer)"),
        ("outer.lua", "local inner = require('lib.inner') return 'outer ' .. inner.name"),
        (
            "lib/inner.lua",
            "local records = assert(require('store').get('app:records'))
             records:set('name', 'inner')
             KV.namespace('n'):put('k', 'v')
             time.sleep(0.01)
             return {name = assert(records:get('name')) .. KV.namespace('n'):get('k')}",
        ),
    ]);
    assert_printed(&place.run(&["run", "main.lua"]), "outer innerv\ttrue\n");
}

/// Each expression calls a store where Lua can't suspend a script, or where it can in Lua 5.4 only.
const CALLERS: &[(&str, &str, &str)] = &[
    ("dofile", "dofile('part.lua')", "one"),
    ("loadfile", "loadfile('part.lua')()", "one"),
    (
        "load",
        "load(function() local s = source source = nil return s and records:get('1') and s end)()",
        "7",
    ),
    ("pcall", "select(2, pcall(records.get, records, '1'))", "one"),
    ("xpcall handler", "select(2, xpcall(error, function() return records:get('1') end))", "one"),
    (
        "sort",
        "sorted({'3', '1', '2'}, function(a, b) return records:get(a) < records:get(b) end)",
        "1 3 2",
    ),
    ("gsub", "(('1-2'):gsub('%d', function(key) return records:get(key) end))", "one-two"),
    (
        "gsub table",
        "(('1-2'):gsub('%d', setmetatable({}, {__index = function(_, key) return records:get(key) end})))",
        "one-two",
    ),
    (
        "tostring",
        "tostring(setmetatable({}, {__tostring = function() return records:get('1') end}))",
        "one",
    ),
    (
        "format",
        "('%s'):format(setmetatable({}, {__tostring = function() return records:get('1') end}))",
        "one",
    ),
    (
        "index",
        "setmetatable({}, {__index = function(_, key) return records:get(key) end})['2']",
        "two",
    ),
    (
        "concat",
        "setmetatable({}, {__concat = function() return records:get('1') end}) .. ''",
        "one",
    ),
    (
        "unpack",
        "table.unpack(setmetatable({}, {__index = function(_, key) return records:get(tostring(key)) end}), 1, 1)",
        "one",
    ),
    (
        "iterator",
        "joined(function(_, key) key = (key or 0) + 1 return records:get(tostring(key)) and key end)",
        "1 2 3",
    ),
    (
        "pairs",
        "joined(pairs(setmetatable({}, {__pairs = function() return next, {[records:get('1')] = true} end})))",
        "one",
    ),
    ("coroutine", "coroutine.wrap(function() return records:get('1') end)()", "one"),
    (
        "coroutine in sort",
        "sorted({2, 1}, coroutine.wrap(function(a, b) while true do records:get('1') a, b = coroutine.yield(a < b) end end))",
        "1 2",
    ),
    ("close", "closed(function() return records:get('1') end)", "one"),
    (
        "write",
        "records:set('4', 'four') and (('4'):gsub('4', function(key) records:set(key, 'new') end)) and records:get('4')",
        "new",
    ),
];

#[test]
fn store_is_called_from_every_function_of_lua() {
    let mut script = RECORDS.to_owned()
        + "source = 'return 7'
           function sorted(list, is_less) table.sort(list, is_less) return table.concat(list, ' ') end
           function joined(...) local all = {} for key in ... do all[#all + 1] = key end return table.concat(all, ' ') end
           function closed(f) local result do local _ <close> = setmetatable({}, {__close = function() result = f() end}) end return result end
           for key, value in pairs {one = '1', two = '2', ['u3'] = '3'} do records:set(value, key) end\n";
    script = script.replace("local records", "records");
    let mut expected = String::new();
    for (name, expression, result) in CALLERS {
        script += &format!("print('{name}', {expression})\n");
        expected += &format!("{name}\t{result}\n");
    }
    let place =
        Place::new(&[("main.lua", &script), ("part.lua", "return (assert(records:get('1')))")]);
    // 'u3' sorts behind 'one' and 'two'.
    let expected = expected.replace("sort\t1 3 2", "sort\t1 2 3");
    assert_printed(&place.run(&["run", "main.lua"]), &expected);
}

#[test]
fn script_is_read_from_standard_input() {
    let place = Place::new(&[("near.lua", "return 'module'")]);
    let source = b"print(require('near'), arg[0], ...)";
    assert_printed(&place.run_with(&["run", "-", "one", "-x"], source), "module\t-\tone\t-x\n");
    assert_printed(&place.run_with(&["run", "--sandbox", "-", "one"], b"print(...)"), "one\n");
    let ran = place.run_with(&["run", "-"], b"\nerror('no')");
    assert!(ran.stderr.starts_with("error: stdin:2: no\n"), "{ran:?}");
}

#[test]
fn script_is_read_as_editors_save_it() {
    let place = Place::new(&[("main.lua", "print(require('part'))")]);
    for mark in ["", "\u{feff}"] {
        for first in ["", "#!/usr/bin/env -S plimsoll run\n"] {
            for newline in ["\n", "\r\n"] {
                let part =
                    format!("{mark}{first}local x = 1\nreturn x, 'm'").replace('\n', newline);
                place.write("part.lua", part.as_bytes());
                let text = format!("{mark}{first}local x = [[a\nb]]\nprint(#x)\n");
                let text = text.replace('\n', newline);
                place.write("s.lua", text.as_bytes());
                assert_printed(&place.run(&["run", "s.lua"]), "3\n");
                assert_printed(&place.run(&["run", "--sandbox", "s.lua"]), "3\n");
                assert_printed(&place.run_with(&["run", "-"], text.as_bytes()), "3\n");
                assert_printed(&place.run(&["run", "main.lua"]), "1\n");
                let typed = format!("{mark}{first}1 + 1\nexit\nnever()\n").replace('\n', newline);
                assert_printed(&place.run_with(&["repl"], typed.as_bytes()), "2\n");
            }
        }
    }
}

#[test]
fn unreadable_script_is_rejected_with_its_cause() {
    let utf16: Vec<u8> = "\u{feff}print(1)".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let place = Place::new(&[
        ("folder/x.lua", ""),
        ("requires.lua", "require('utf16')"),
        ("does.lua", "dofile('utf16.lua')"),
        ("loads.lua", "assert(loadfile('old.luac'))"),
        ("space.lua", "local text = '\u{201c}'\nlocal x =\u{a0}1"),
        ("quote.lua", "print(\u{201c}hi\u{201d})"),
    ]);
    place.write("utf16.lua", &utf16);
    place.write("old.luac", b"\x1bLua\x51\0\x01\x04");
    for (script, cause) in [
        ("utf16.lua", "UTF-16"),
        ("old.luac", "compiled by Lua 5.1"),
        ("folder", "is a folder"),
        ("requires.lua", "UTF-16"),
        ("does.lua", "utf16.lua: the script is UTF-16"),
        ("loads.lua", "old.luac: the script was compiled by Lua 5.1"),
        ("missing.lua", "missing.lua could not be read"),
        (
            "space.lua",
            "space.lua:2: unexpected symbol near '<\\194>': Lua accepts '\\u{a0}' (U+00A0)",
        ),
        ("quote.lua", "Lua accepts '\u{201c}' (U+201C) only in strings"),
    ] {
        let ran = place.run(&["run", script]);
        assert!(ran.code != 0 && ran.stderr.contains(cause), "{script}: {ran:?}");
    }
    let ran = place.run_with(&["repl"], &utf16);
    assert!(ran.code == 1 && ran.stderr.contains("UTF-16"), "{ran:?}");
}

#[test]
fn chunk_compiled_by_lua_5_4_runs() {
    let place = Place::new(&[(
        "compile.lua",
        "local file = io.open('c.luac', 'wb')
         file:write(string.dump(load('print(\"compiled\", ...)')))
         file:close()",
    )]);
    assert_printed(&place.run(&["run", "compile.lua"]), "");
    assert_printed(&place.run(&["run", "c.luac", "x"]), "compiled\tx\n");
}

#[cfg(target_os = "linux")]
#[test]
fn lost_output_is_an_error() {
    let place = Place::new(&[]);
    for (source, code) in [
        ("print('a line')", 4),
        ("io.write('a line')", 4),
        ("io.stdout:write('a line'):flush()", 4),
        ("io.write(('x'):rep(100000)) io.flush()", 4),
        ("io.stdout:setvbuf('no') io.write('a line')", 4),
        ("io.write('a line') os.exit()", 4),
        ("io.write('a line') os.exit(7)", 7),
        ("io.write('a line') error('no')", 1),
        ("io.write('a line') io.stdout:close()", 4),
        ("local x = 1", 0),
        ("io.stderr:write('elsewhere')", 0),
    ] {
        place.write("s.lua", source.as_bytes());
        let mut command = place.command(&["run", "s.lua"]);
        command.stdout(fs::File::options().write(true).open("/dev/full").unwrap());
        let ran = ended(command.spawn().unwrap());
        assert_eq!(ran.code, code, "{source}: {ran:?}");
        let is_reported = ran.stderr.contains("standard output could not be written");
        assert_eq!(is_reported, code != 0, "{source}: {ran:?}");
    }
    for arguments in [&["run", "--sandbox", "p.lua"][..], &["repl"]] {
        place.write("p.lua", b"print('a line')");
        let mut command = place.command(arguments);
        command.stdout(fs::File::options().write(true).open("/dev/full").unwrap());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(b"1 + 1\n").unwrap();
        let ran = ended(child);
        assert_eq!(ran.code, 4, "{arguments:?}: {ran:?}");
    }
}

#[cfg(unix)]
#[test]
fn endless_output_ends_quietly_with_its_reader() {
    let place = Place::new(&[]);
    for source in [
        "while true do print('y') end",
        "while true do io.write('y\\n') end",
        "while true do io.stdout:write('y\\n') end",
        "while true do pcall(print, 'y') end",
    ] {
        place.write("s.lua", source.as_bytes());
        for arguments in [&["run", "s.lua"][..], &["run", "--sandbox", "--time", "60s", "s.lua"]] {
            if arguments.len() > 2 && !source.contains("print") {
                continue;
            }
            let started = Instant::now();
            let mut child = place.command(arguments).spawn().unwrap();
            let mut line = String::new();
            let mut reader = BufReader::new(child.stdout.take().unwrap());
            reader.read_line(&mut line).unwrap();
            drop(reader);
            let ran = ended(child);
            assert_eq!((&*line, ran.code, &*ran.stderr), ("y\n", 0, ""), "{source}");
            assert!(started.elapsed() < Duration::from_secs(50), "{source}");
        }
    }
}

#[test]
fn functions_of_io_report_errors_as_in_lua() {
    let script = r##"
        print(pcall(function() io.write({}) end))
        print(pcall(function() io.stdout:write("", print) end))
        print(select("#", io.write("")), io.write("") == io.stdout)
        local name = os.tmpname()
        local file = io.open(name, "w")
        print(file:write("a", 1, 2.5) == file, file:close())
        print(pcall(function() file:write("x") end))
        print(io.open(name):read("a"), os.remove(name))
        print(io.open(".", "r"):write("x"))
        print(nil, nil)
        print()
    "##;
    let place = Place::new(&[("s.lua", script)]);
    assert_printed(
        &place.run(&["run", "s.lua"]),
        "false\ts.lua:2: bad argument #1 to 'write' (string expected, got table)\n\
         false\ts.lua:3: bad argument #2 to 'write' (string expected, got function)\n\
         1\ttrue\n\
         true\ttrue\n\
         false\ts.lua:8: attempt to use a closed file\n\
         a12.5\ttrue\n\
         nil\tBad file descriptor\t9\n\
         nil\tnil\n\
         \n",
    );
}

#[test]
fn session_ends_at_exit_and_quit() {
    let place = Place::new(&[]);
    for word in ["exit", "quit", "exit()", "quit()", "exit;", " quit () ", "\\q", ".exit", ":q"] {
        let typed = format!("1\n{word}\nnever()\n");
        assert_printed(&place.run_with(&["repl"], typed.as_bytes()), "1\n");
    }
    assert_eq!(place.run_with(&["repl"], b"exit(3)\n").code, 3);
    assert_eq!(place.run_with(&["repl"], b"nothing()\nexit\n").code, 1);
    assert_printed(&place.run_with(&["repl"], b"exit = 5\nexit\n"), "5\n");
    assert_printed(
        &place.run_with(&["repl"], b"function quit() return 'mine' end\nquit()\n"),
        "\"mine\"\n",
    );
}

#[test]
fn debug_library_is_there_but_not_in_a_sandbox() {
    let place = Place::new(&[(
        "s.lua",
        "local ok, trace = xpcall(function() error('no') end, debug and debug.traceback or print)
         print(ok, trace and trace:match('^[^\\n]*'))",
    )]);
    assert_printed(&place.run(&["run", "s.lua"]), "false\ts.lua:1: no\n");
    place.write("t.lua", b"print(debug, package, io)");
    assert_printed(&place.run(&["run", "--sandbox", "t.lua"]), "nil\tnil\tnil\n");
}

#[test]
fn finalizers_use_stores_when_the_script_ends() {
    let place = Place::new(&[
        (
            "cache.lua",
            "local records = require('store').get('app:records')
             return setmetatable({}, {__gc = function() records:set('module', 1) end})",
        ),
        (
            "s.lua",
            "require('cache')
             function save() require('store').get('app:records'):set('global', json.encode({1})) end
             local save = save
             next = 5
             object = setmetatable({}, {__gc = function() save() end})",
        ),
    ]);
    assert_printed(&place.run(&["run", "s.lua"]), "");
    assert_printed(&place.run(&["get", "app:records", "global"]), "[1]\n");
    assert_printed(&place.run(&["get", "app:records", "module"]), "1\n");
    let typed =
        "x = setmetatable({}, {__gc = function() store.get('app:records'):set('repl', 2) end})";
    assert_printed(&place.run_with(&["repl"], typed.as_bytes()), "");
    assert_printed(&place.run(&["get", "app:records", "repl"]), "2\n");
}

#[test]
fn closing_standard_output_is_not_an_error() {
    let place = Place::new(&[("s.lua", "io.write('x') print(io.stdout:close())")]);
    assert_printed(&place.run(&["run", "s.lua"]), "xnil\tcannot close standard file\n");
}

#[test]
fn missing_module_is_named_first() {
    let place = Place::new(&[("s.lua", "require('nope')")]);
    let ran = place.run(&["run", "s.lua"]);
    assert_eq!(ran.code, 1);
    assert!(ran.stderr.starts_with("error: module 'nope' not found:\n"), "{ran:?}");
}

#[cfg(unix)]
#[test]
fn started_program_ends_quietly_with_the_reader_of_its_output() {
    let place = Place::new(&[("s.lua", "os.execute('yes | head -n 1')")]);
    assert_printed(&place.run(&["run", "s.lua"]), "y\n");
}
