//! Tests `plimsoll run --sandbox` as a user runs it.

use std::fs;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::support::program;

/// Runs a script with options of `run`; exit code, standard output, standard error.
fn run(folder: &TempDir, options: &[&str], script: &str) -> (i32, String, String) {
    fs::write(folder.path().join("script.lua"), script).unwrap();
    let ran = program::run(folder, &[&["run"], options, &["script.lua", "one", "--two"]].concat());
    (ran.code, ran.stdout, ran.stderr)
}

#[test]
fn sandboxed_script_has_only_its_arguments_and_the_stores() {
    let folder = TempDir::new().unwrap();
    let script = "#!/usr/bin/env plimsoll
        local first, second = ...
        assert(arg[0] == 'script.lua' and arg[1] == first and arg[2] == second)
        local records = require('store').get('app:records')
        assert(records:set('k', {first, second}))
        print(records:get('k')[2], io, os.exit, load, KV)";
    let (code, stdout, stderr) = run(&folder, &["--sandbox"], script);
    assert_eq!((code, stdout.as_str()), (0, "--two\tnil\tnil\tnil\tnil\n"), "{stderr}");
}

#[test]
fn exceeded_sandbox_limit_is_printed_and_exits_with_one() {
    let folder = TempDir::new().unwrap();
    for (options, script, message) in [
        (
            &["--sandbox", "--time", "200ms"][..],
            "while true do pcall(function() while true do end end) end",
            "the script ran longer than its time limit of 200ms",
        ),
        (
            &["--sandbox", "--time", "200ms"],
            "time.sleep(60)",
            "the script ran longer than its time limit of 200ms",
        ),
        (
            &["--sandbox", "--memory", "8MiB"],
            "local t = {} while true do t[#t + 1] = {} end",
            "the script needed more memory than its limit of 8 MiB",
        ),
    ] {
        let timed_run = || {
            let started = Instant::now();
            (run(&folder, options, &format!("print('started') {script}")), started.elapsed())
        };
        // A stalled process can reach the time limit before the script's first statement.
        let first = timed_run();
        let ((_, printed, _), _) = &first;
        let ((code, stdout, stderr), took) = if printed.is_empty() { timed_run() } else { first };
        assert_eq!((code, stdout.as_str()), (1, "started\n"), "{script}: {stderr}");
        assert!(stderr.contains(message), "{script}: {stderr}");
        assert!(took < Duration::from_secs(10), "{script}");
    }
}

#[test]
fn a_failed_script_prints_its_message_and_stack() {
    let folder = TempDir::new().unwrap();
    let script = "local function f() error('boom') end\nf()";
    let (code, _, stderr) = run(&folder, &["--sandbox"], script);
    assert_eq!(code, 1);
    for part in ["script.lua:1: boom", "stack traceback", "script.lua:2"] {
        assert!(stderr.contains(part), "no {part:?} in {stderr}");
    }
}

#[test]
fn invalid_sandbox_limits_are_wrong_usage() {
    let folder = TempDir::new().unwrap();
    for (options, message) in [
        (&["--memory", "8MiB"][..], "--sandbox"),
        (&["--time", "5s"], "--sandbox"),
        (&["--sandbox", "--memory", "8MB"], "write a number of bytes, such as 64MiB"),
        (&["--sandbox", "--memory", "1000"], "the least is 1048576"),
        (&["--sandbox", "--time", "5"], "unit"),
        (&["--sandbox", "--time", "0"], "no time to run"),
    ] {
        let (code, stdout, stderr) = run(&folder, options, "print('ran')");
        assert_eq!((code, stdout.as_str()), (2, ""), "{options:?} {stderr}");
        assert!(stderr.contains(message), "{options:?} {stderr}");
    }
}

#[test]
fn page_ends_at_a_part_of_the_memory_limit() {
    let script = "local row = {} for i = 1, 4000 do row[i] = false end
        for _, id in ipairs {'cache', 'records', 'deployments', 'sessions'} do
          local store, count = require('store').get('app:' .. id), 0
          for i = 1, 12 do assert(store:set('k' .. i, row)) end
          for _ in store:items() do count = count + 1 end
          assert(count == 12 and #store:list().items < 6, id)
        end";
    let options = ["--sandbox", "--memory", "2MiB", "--time", "100s"];
    let (code, _, stderr) = run(&TempDir::new().unwrap(), &options, script);
    assert_eq!(code, 0, "{stderr}");
}

#[test]
fn watches_share_a_part_of_the_memory_limit() {
    // Only a watch that has read ahead still has a change that has left the history.
    let script = "for _, id in ipairs {'cache', 'deployments'} do
          local store, watches, kept = require('store').get('app:' .. id), {}, 0
          for i = 1, 40 do watches[i] = store:watch {prefix = 'k'} end
          assert(store:set('k', ('x'):rep(2e5)))
          for _ = 1, 20 do assert(store:set('other', ('x'):rep(1e6))) end
          for _, watch in ipairs(watches) do
            local change, err = watch:next(50)
            if change then kept = kept + 1 else assert(err:details().reason == 'compacted', err) end
          end
          assert(kept >= 5 and kept <= 20, id .. kept)
        end";
    let options = ["--sandbox", "--memory", "8MiB", "--time", "100s"];
    let (code, _, stderr) = run(&TempDir::new().unwrap(), &options, script);
    assert_eq!(code, 0, "{stderr}");
}

#[test]
fn update_keeps_the_nulls_and_kinds_of_tables_wherever_they_move() {
    let folder = TempDir::new().unwrap();
    for (stored, change, expected) in [
        ("{'a':[],'b':null,'c':[1,null,3]}", "d.n = 1", "{'a':[],'b':null,'c':[1,null,3],'n':1}"),
        ("[[],{},{'a':null}]", "d[1], d[2], d[3] = d[3], d[1], d[2]", "[{'a':null},[],{}]"),
        ("{'a':[{'x':null}],'b':[]}", "d.b[1] = table.remove(d.a)", "{'a':[],'b':[{'x':null}]}"),
        ("{'a':[1,null],'b':{'x':1,'y':null}}", "d.a, d.b = {}, {}", "{'a':[],'b':{}}"),
        ("{'a':1,'b':null}", "d = {a = 2, old = d}", "{'a':2,'b':null,'old':{'a':1,'b':null}}"),
        (
            "[{'a':1,'b':null}]",
            "d[1].a = 2 table.insert(d, 1, {a = 1})",
            "[{'a':1},{'a':2,'b':null}]",
        ),
        ("[{'b':null,'id':1}]", "d[1] = {id = 1, a = 2}", "[{'a':2,'b':null,'id':1}]"),
        ("[[{'b':null}],[]]", "d[2][1], d[1][1] = d[1][1], {a = 2}", "[[{'a':2}],[{'b':null}]]"),
        // The new table may be an edited copy or another item, so the update fails.
        ("[{'a':1,'b':null}]", "d[1] = {a = 2}", "[{'a':1,'b':null}]"),
    ] {
        program::run(
            &folder,
            &["set", "app:deployments", "k", &stored.replace('\'', "\""), "--json"],
        );
        let script = format!(
            "assert(require('store').get('app:deployments'):update('k', function(d) {change} return d end))"
        );
        let (_, _, stderr) = run(&folder, &["--sandbox", "--time", "100s"], &script);
        let json = program::run(&folder, &["get", "app:deployments", "k", "--json"]).stdout;
        assert_eq!(json.trim().replace('"', "'"), expected, "{stderr}");
    }
}
