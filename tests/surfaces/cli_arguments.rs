//! Tests command-line arguments: scripts with options of their own, mistyped options, hints and
//! variables.
#![cfg(unix)]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use tempfile::TempDir;

use crate::support::program::{self, PLIMSOLL, Ran, command, plimsoll, require, run};

fn finish(command: &mut Command) -> Ran {
    program::finish(command, b"")
}

/// Runs a line in a shell, where `plimsoll` is the program.
fn typed(shell: &str, folder: &TempDir, line: &str) -> Ran {
    let line = format!("plimsoll() {{ \"$0\" \"$@\"; }}; {line}");
    finish(&mut command(shell, folder, &["-c", &line, PLIMSOLL]))
}

const CONFIG: &str = "version: '1.0'\nnamespace: app\nentries: [{name: own, kind: store.memory}]\n";

#[test]
fn script_gets_the_arguments_after_its_name() {
    let folder = TempDir::new().unwrap();
    let script = "print(require('store').get('app:own') ~= nil, table.unpack(arg))";
    fs::write(folder.path().join("s.lua"), script).unwrap();
    fs::write(folder.path().join("c.yaml"), CONFIG).unwrap();
    for (arguments, printed) in [
        (&["run", "s.lua", "--help"][..], "false\t--help\n"),
        (&["run", "s.lua", "--version", "-h"], "false\t--version\t-h\n"),
        (&["run", "s.lua", "--", "--config", "c.yaml"], "false\t--config\tc.yaml\n"),
        (&["run", "--", "s.lua", "--folder", "data"], "false\t--folder\tdata\n"),
        (&["run", "--config", "c.yaml", "s.lua", "--", "--config", "x"], "true\t--config\tx\n"),
        (&["run", "--sandbox", "--time", "9s", "--config=c.yaml", "s.lua", "a"], "true\ta\n"),
    ] {
        let ran = run(&folder, arguments);
        assert_eq!((ran.code, &*ran.stdout), (0, printed), "{arguments:?}: {ran:?}");
    }
    assert!(run(&folder, &["run", "--help"]).stdout.contains("Usage: "));
}

#[test]
fn option_of_run_after_the_script_is_an_error() {
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("s.lua"), "print('has run')").unwrap();
    for (line, option) in [
        ("run s.lua --sandbox", "--sandbox"),
        ("run s.lua a --unknown --sandbox", "--sandbox"),
        ("run s.lua --folder=data a", "--folder"),
        ("run s.lua --config", "--config"),
        ("run --folder data s.lua --folder out", "--folder"),
        ("--actor ann run - --time 5s -- a", "--time"),
    ] {
        let ran = run(&folder, &Vec::from_iter(line.split(' ')));
        assert_eq!((ran.code, &*ran.stdout), (2, ""), "{line}: {ran:?}");
        assert!(ran.stderr.contains(&format!("put {option} before the script")), "{line}: {ran:?}");
    }
}

#[test]
fn mistyped_option_is_not_stored() {
    let folder = TempDir::new().unwrap();
    for (arguments, code) in [
        (&["k", "--jsn"][..], 2),
        (&["k", "-5", "--jsn"], 2),
        (&["k", "-5", "--json"], 0),
        (&["k", "-draft"], 0),
        (&["k", "-hello"], 0),
        (&["--", "k", "--jsn"], 0),
    ] {
        for verb in ["set", "put"] {
            for store in ["app:sessions", "kv:notes"] {
                let ran = run(&folder, &[&[verb, store], arguments].concat());
                assert_eq!(ran.code, code, "{verb} {arguments:?}: {ran:?}");
                let is_stored = run(&folder, &["has", store, "k"]).code == 0;
                assert_eq!(is_stored, code == 0, "{verb} {arguments:?}");
                if is_stored {
                    run(&folder, &["delete", store, "k"]);
                } else {
                    assert!(ran.stderr.contains("'--json'"), "{ran:?}");
                }
            }
        }
    }
}

#[test]
#[ignore = "needs bash"]
fn hints_with_paths_can_be_pasted_into_a_shell() {
    require(&["bash"]);
    for name in ["c5", "-c5", "a b", "it's", "$HOME", "\u{e9}\n\x1b[1m"] {
        let folder = TempDir::new().unwrap();
        let ran = run(&folder, &["init", "--", name]);
        assert_eq!(ran.code, 0, "{ran:?}");
        let hint = |start: &str| {
            let (_, rest) = ran.stdout.split_once(start).unwrap();
            rest.lines().next().unwrap().to_owned()
        };
        let script = hint("  sh ");
        assert_eq!(typed("bash", &folder, &format!("sh -n {script}")).code, 0, "{script}");

        let secret = folder.path().join(name).join("secret");
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
        let export = hint("export PLIMSOLL_SECRET_FILE=");
        let status = "plimsoll status --cluster 127.0.0.1:1";
        let ran = typed("bash", &folder, &format!("PLIMSOLL_SECRET_FILE={export} {status}"));
        let (_, chmod) = ran.stderr.trim_end().split_once("run: ").expect(&ran.stderr);
        assert_eq!(typed("bash", &folder, chmod).code, 0, "{chmod}");
        assert_eq!(fs::metadata(&secret).unwrap().permissions().mode() & 0o777, 0o600, "{chmod}");
    }
}

#[test]
fn variables_may_have_quotes_and_line_ends() {
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("c.yaml"), CONFIG).unwrap();
    for path in ["c.yaml\n", "\"c.yaml\"", "'c.yaml'\r", " c.yaml"] {
        let ran = finish(plimsoll(&folder, &["info", "app:own"]).env("PLIMSOLL_CONFIG", path));
        assert_eq!(ran.code, 0, "{path:?}: {ran:?}");
    }
    let ran = finish(plimsoll(&folder, &["info", "app:cache"]).env("PLIMSOLL_CONFIG", "\"\""));
    assert_eq!(ran.code, 0, "quotes with nothing in them are an empty variable: {ran:?}");
    for option in ["--config", "--cluster"] {
        let ran = run(&folder, &["info", "app:cache", option, ""]);
        assert!(ran.code == 2 && ran.stderr.contains("is a variable unset?"), "{ran:?}");
    }
}

#[test]
fn option_wins_over_the_variable_of_the_other_place() {
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("c.yaml"), CONFIG).unwrap();
    fs::write(folder.path().join("secret"), "07".repeat(32)).unwrap();
    fs::set_permissions(folder.path().join("secret"), fs::Permissions::from_mode(0o600)).unwrap();
    let set = |command: &mut Command| {
        command.env("PLIMSOLL_CLUSTER", "127.0.0.1:1").env("PLIMSOLL_SECRET_FILE", "secret");
        finish(command.env("PLIMSOLL_CONFIG", "c.yaml"))
    };
    let ran = set(plimsoll(&folder, &[]).args(["info", "app:own", "--config", "c.yaml"]));
    assert_eq!(ran.code, 0, "{ran:?}");
    let ran = set(plimsoll(&folder, &[]).args(["get", "own", "k", "--cluster", "127.0.0.1:1"]));
    assert_eq!(ran.code, 3, "the cluster is asked: {ran:?}");
    for both in [&["info", "app:own"][..], &["info", "own", "--config=c.yaml", "--cluster=a"]] {
        let ran = set(plimsoll(&folder, &[]).args(both));
        assert!(ran.code == 2 && ran.stderr.contains("exclude each other"), "{ran:?}");
    }
}

#[test]
fn numbers_may_have_blanks_and_times_a_unit() {
    let folder = TempDir::new().unwrap();
    for ttl in ["60", "  60", "1h", "1.5h", "1e3"] {
        let ran = run(&folder, &["set", "app:records", "k", "v", "--ttl", ttl]);
        assert_eq!(ran.code, 0, "{ttl}: {ran:?}");
        assert!(!run(&folder, &["entry", "app:records", "k"]).stdout.contains("never"), "{ttl}");
    }
    assert_eq!(run(&folder, &["list", "app:records", "--limit", "   3\n"]).code, 0);
    let ran = run(&folder, &["set", "app:records", "k", "v", "--ttl", "soon"]);
    assert!(ran.code == 2 && ran.stderr.contains("write seconds"), "{ran:?}");
}

#[test]
fn scripts_and_sessions_warn_that_they_ignore_the_cluster() {
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("s.lua"), "").unwrap();
    fs::write(folder.path().join("c.yaml"), CONFIG).unwrap();
    for (arguments, warns) in [
        (&["run", "s.lua"][..], true),
        (&["repl"], true),
        (&["run", "--config", "c.yaml", "s.lua"], false),
    ] {
        let ran =
            finish(plimsoll(&folder, &[]).args(arguments).env("PLIMSOLL_CLUSTER", "127.0.0.1:1"));
        assert_eq!(ran.code, 0, "{ran:?}");
        assert_eq!(ran.stderr.contains("PLIMSOLL_CLUSTER"), warns, "{ran:?}");
    }
    let ran = finish(plimsoll(&folder, &["run", "s.lua"]).env("PLIMSOLL_CLUSTER", "\"\""));
    assert_eq!((ran.code, &*ran.stderr), (0, ""));
}

#[test]
fn empty_ttl_or_condition_is_an_error_in_commands_and_in_lua() {
    let folder = TempDir::new().unwrap();
    assert_eq!(typed("sh", &folder, "plimsoll set app:deployments k old").code, 0);
    for (line, problem) in [
        ("put app:deployments k new --ttl ''", "write seconds"),
        ("set app:deployments k new --ttl=", "write seconds"),
        ("put app:deployments k new --ttl --if-absent", "write seconds"),
        ("put kv:n k new --ttl ' '", "write seconds"),
        ("put kv:n k new --expiration ''", "empty"),
        ("put app:deployments k new --if-version ''", "not a version"),
        ("delete app:deployments k --if-version=", "not a version"),
    ] {
        let ran = typed("sh", &folder, &format!("plimsoll {line}"));
        assert!(ran.code != 0 && ran.stderr.contains(problem), "{line}: {ran:?}");
    }

    let script = "local store = require('store').get('app:deployments')
        local function rejects(_, err) assert(err:kind() == errors.INVALID) end
        rejects(store:set('k', 'new', ''))
        rejects(store:delete('k', { if_version = '' }))
        for _, option in ipairs({ 'ttl', 'if_version', 'only_if_absent' }) do
            rejects(store:put('k', 'new', { [option] = '' }))
            rejects(store:transact({ { op = 'put', key = 'k', value = 'new', [option] = '' } }))
        end
        print((store:get('k')))";
    fs::write(folder.path().join("s.lua"), script).unwrap();
    let ran = run(&folder, &["run", "s.lua"]);
    assert_eq!(ran.stdout, "old\n", "{ran:?}");
}
