//! Tests `plimsoll repl` as another program uses it: it reads chunks from standard input and prints
//! no prompt.

use std::fs;

use tempfile::TempDir;

use crate::support::program::{Ran, finish, plimsoll};

fn run_with(folder: &TempDir, arguments: &[&str], input: &[u8]) -> Ran {
    finish(plimsoll(folder, &["repl"]).args(arguments), input)
}

fn run(input: &str) -> Ran {
    run_with(&TempDir::new().unwrap(), &[], input.as_bytes())
}

#[test]
fn values_are_printed_without_prompt_and_the_exit_code_is_zero() {
    let ran = run("1 + 1, 'two'\n\
                   x = {b = 1, a = {true}}\n\
                   x\n\
                   -- a remark\n\
                   \n\
                   local kept = 1\n\
                   kept\n\
                   print('printed')\n\
                   return 3");
    let stdout = "2\n\"two\"\n{a = {true}, b = 1}\n1\nprinted\n3\n";
    assert_eq!((ran.code, &*ran.stdout, &*ran.stderr), (0, stdout, ""));
}

#[test]
fn chunk_can_span_several_lines() {
    let ran =
        run("for i = 1, 2 do\n  print(i)\nend\nsum = function(a, b)\n  return a +\n  b\nend\n\
                   sum(\n  1,\n  2\n)\n[[a\nb]]\n");
    assert_eq!((ran.code, &*ran.stdout), (0, "1\n2\n3\n\"a\\nb\"\n"), "{}", ran.stderr);
}

#[test]
fn stores_are_available_and_keep_entries_after_the_session() {
    let folder = TempDir::new().unwrap();
    let ran = run_with(
        &folder,
        &[],
        b"records = store.get('app:records')\n\
          records\n\
          records:set('user:1', {name = 'Ann', visits = 2})\n\
          records:entry('user:1')\n\
          KV.namespace('users')\n",
    );
    let stdout = "store.get(\"app:records\")\ntrue\n\
                  {key = \"user:1\", value = {name = \"Ann\", visits = 2}, version = \"0\"}\n\
                  KV.namespace(\"users\")\n";
    assert_eq!((ran.code, &*ran.stdout, &*ran.stderr), (0, stdout, ""));
    let ran = run_with(&folder, &[], b"store.get('app:records'):get('user:1').name");
    assert_eq!((ran.code, &*ran.stdout), (0, "\"Ann\"\n"), "{}", ran.stderr);
}

#[test]
fn returned_error_is_printed_with_its_details_and_exits_with_one() {
    let ran = run("cache = store.get('app:cache')\n\
                   cache:set('k', 1)\n\
                   cache:put('k', 2, {if_version = '0000000000000001-1'})\n\
                   cache:has('')\n\
                   errors.new('MINE', 'no error of this chunk')\n");
    let stderr = "error: Conflict: the key \"k\" has another version";
    assert!(ran.stderr.starts_with(stderr), "{}", ran.stderr);
    for line in [
        "\n  kind: Conflict\n",
        "\n  retryable: true\n",
        "\n  outcome: none\n",
        "\n  details: {version = \"",
    ] {
        assert!(ran.stderr.contains(line), "{line:?} in {}", ran.stderr);
    }
    assert!(ran.stderr.contains("error: Invalid: the key is empty\n"), "{}", ran.stderr);
    let stdout = "true\nfalse\nMINE: no error of this chunk\n  kind: MINE\n";
    assert_eq!((ran.code, &*ran.stdout), (1, stdout));
}

#[test]
fn failed_chunk_does_not_prevent_later_chunks() {
    for (input, stderr) in [
        ("error('no')", "error: repl:1: no\n"),
        ("x = )", "error: repl:1: unexpected symbol near ')'\n"),
        ("error({1})", "error: {1}\n"),
        ("nothing.at.all", "error: repl:1: attempt to index a nil value (global 'nothing')\n"),
        ("KV.namespace(7)", "error: Invalid: "),
        (
            "function f() error('deep') end f()",
            "error: repl:1: deep\nstack traceback:\n\t[C]: in function 'error'\n\t\
             repl:1: in function 'f'\n\trepl:1: in main chunk\n",
        ),
        ("\u{1b}Lua", "error: "),
    ] {
        let ran = run(&format!("{input}\n6 * 7\n"));
        assert_eq!((ran.code, &*ran.stdout), (1, "42\n"), "{input}");
        assert!(ran.stderr.starts_with(stderr), "{input}: {}", ran.stderr);
    }
}

#[test]
fn incomplete_last_chunk_fails() {
    let ran = run("6 * 7\nfor i = 1, 3 do\n");
    assert_eq!((ran.code, &*ran.stdout), (1, "42\n"));
    assert_eq!(ran.stderr, "error: repl:2: 'end' expected (to close 'for' at line 1) near <eof>\n");
}

#[test]
fn oversized_chunk_is_rejected_with_the_limit() {
    let long = format!("'{}'\n6 * 7\n", "x".repeat(plimsoll::limits::REPL_CHUNK_BYTES_MAX - 3));
    let ran = run(&long);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let ran = run(&format!("x{long}"));
    assert_eq!((ran.code, ran.stderr.contains("more than 262144 bytes")), (1, true));
    assert!(ran.stdout.ends_with("42\n"));
}

#[test]
fn the_underscore_is_the_last_value_or_error() {
    let ran = run("41\n_ + 1\nx = 5\n_\nstore.get('app:cache'):get('absent')\n_:kind()\nnil\n_");
    assert_eq!(ran.stdout, "41\n42\n42\n\"NotFound\"\nnil\n\"NotFound\"\n", "{}", ran.stderr);
}

#[test]
fn printed_output_and_results_keep_their_order() {
    let ran = run("io.write('a') io.write('b')\n'c'\nprint('d')\n'e'\n");
    assert_eq!(ran.stdout, "ab\"c\"\nd\n\"e\"\n", "{}", ran.stderr);
}

#[test]
fn the_exit_code_of_os_exit_is_kept() {
    let ran = run("print('first')\nos.exit(7)\nprint('never')\n");
    assert_eq!((ran.code, &*ran.stdout), (7, "first\n"));
}

#[test]
fn repl_accepts_the_configuration_and_actor_options_of_run() {
    let folder = TempDir::new().unwrap();
    let config = "version: '1.0'\nnamespace: app\nentries:\n  - name: notes\n    kind: store.memory\n  \
                  - name: ann\n    kind: security.policy\n    policy:\n      actions: '*'\n      \
                  resources: '*'\n      effect: allow\n      conditions:\n        \
                  - {field: actor.id, operator: eq, value: ann}\n";
    fs::write(folder.path().join("c.yaml"), config).unwrap();
    let chunk = b"store.get('app:notes')";
    let ran = run_with(&folder, &["--config", "c.yaml", "--actor", "ann"], chunk);
    assert_eq!((ran.code, &*ran.stdout), (0, "store.get(\"app:notes\")\n"), "{}", ran.stderr);
    let ran = run_with(&folder, &["--config", "c.yaml"], chunk);
    assert_eq!((ran.code, &*ran.stdout), (1, ""));
    assert!(ran.stderr.starts_with("error: PermissionDenied"), "{}", ran.stderr);
    assert_eq!(run_with(&folder, &["--config", "missing.yaml"], b"").code, 2);
}

#[test]
fn piped_input_is_not_saved_in_the_history() {
    let folder = TempDir::new().unwrap();
    run_with(&folder, &[], b"1\n");
    assert!(!folder.path().join(".plimsoll").exists());
}

#[test]
fn block_of_the_readme_runs_when_it_is_piped() {
    let readme = include_str!("../../README.md");
    let (_, block) = readme.split_once("```lua\n").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    let ran = run(&format!(
        "{block}\ncache:entry('user:123').expires_at and cache:get('user:123').visits"
    ));
    assert_eq!((ran.code, &*ran.stderr), (0, ""), "{ran:?}");
    assert!(ran.stdout.ends_with("\n2\n"), "{ran:?}");
}

#[test]
fn locals_stay_for_later_chunks() {
    for (input, stdout) in [
        ("local x, y = 1\nx, y", "1\nnil\n"),
        ("local x <const> = 5\nx", "5\n"),
        ("local function f(n) return n < 2 and 1 or n * f(n - 1) end\nf(5)", "120\n"),
        ("local n = 0\nfunction inc() n = n + 1 end\ninc() inc()\nn, _G.n", "2\nnil\n"),
        ("local x = 1\nlocal x = x + 1\nx", "2\n"),
        ("do local inner = 1 end\ninner", "nil\n"),
        ("-- local x\nx = 'local y'\nx, y, _G.x", "\"local y\"\nnil\n\"local y\"\n"),
        (
            "local string = 'mine'\n('a'):rep(2), string\nload('return type(string)')()",
            "\"aa\"\n\"mine\"\n\"table\"\n",
        ),
        ("local a = 1 if a then return a end local b = 2\na", "1\nnil\n"),
        ("5\nlocal _, x = 1, 2\n_, x", "5\n5\n2\n"),
        ("local exit = 7\nexit", "7\n"),
    ] {
        let ran = run(input);
        assert_eq!((ran.code, &*ran.stdout, &*ran.stderr), (0, stdout, ""), "{input}");
    }
}

#[test]
fn statement_continues_on_a_line_that_starts_with_an_operator() {
    let input =
        "local text = ('a')\n  :rep(2)\n  .. 'b'\ntext\nlocal x = nil\n  or 5\nx\n.exit\nnever()\n";
    let ran = run(input);
    assert_eq!((ran.code, &*ran.stdout, &*ran.stderr), (0, "\"aab\"\n5\n", ""));
}

#[test]
fn help_shows_lines_that_work() {
    let help = run("help\n").stdout;
    for request in ["help()", "HELP;", ".help", "?"] {
        assert_eq!(run(&format!("{request}\n")).stdout, help, "{request}");
    }

    let examples: Vec<_> = help.lines().filter(|line| line.starts_with("  ")).collect();
    let ran = run(&examples.join("\n"));
    assert_eq!((ran.code, &*ran.stderr), (0, ""));
    assert!(ran.stdout.contains("{name = \"Alice\"}"), "{}", ran.stdout);
    assert!(!ran.stdout.contains("nil"), "{}", ran.stdout);
}

#[test]
fn variable_named_help_is_no_command() {
    assert_eq!(run("help = 1\nhelp\nlocal help = 2\nhelp\n").stdout, "1\n2\n");
}
