//! Tests the input of the command line: keys of any bytes, pasted hints, many keys at once, JSON,
//! and settings as people type them.
#![cfg(unix)]

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::Write as _;
use std::os::unix::ffi::OsStringExt as _;

use tempfile::TempDir;

use crate::support::program::{
    PLIMSOLL, Ran, command, finish, plimsoll, require, terminal_command,
};
use crate::support::wait::side_by_side;

fn run<A: AsRef<OsStr>>(folder: &TempDir, arguments: &[A]) -> Ran {
    finish(plimsoll(folder, &[]).args(arguments), b"")
}

/// Prints the output of a run that has to succeed.
fn ok<A: AsRef<OsStr> + std::fmt::Debug>(folder: &TempDir, arguments: &[A]) -> String {
    let ran = run(folder, arguments);
    assert_eq!(ran.code, 0, "{arguments:?}: {ran:?}");
    ran.stdout
}

#[test]
fn namespaces_and_keys_accept_any_bytes() {
    let folder = TempDir::new().unwrap();
    let bytes = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
    let key = bytes(b"caf\xe9");
    for namespace in [bytes(b"kv:notes"), bytes(b"kv:\xff")] {
        let on_key = |verb: &str| [verb.into(), namespace.clone(), key.clone()];
        ok(&folder, &[&on_key("put")[..], &["v".into()]].concat());
        assert_eq!(ok(&folder, &on_key("get")), "v\n");
        assert_eq!(ok(&folder, &on_key("has")), "true\n");
        let json = r#"{"key":{"$plimsoll":"bytes","hex":"636166e9"},"value":"v"}"#;
        assert_eq!(ok(&folder, &[&on_key("entry")[..], &["--json".into()]].concat()).trim(), json);
        let list = ["list".into(), namespace.clone(), "--prefix".into(), key.clone()];
        assert_eq!(ok(&folder, &list).lines().count(), 1);
        ok(&folder, &on_key("delete"));
        assert_eq!(run(&folder, &on_key("get")).code, 1);
    }
    // A shell can't pass a NUL.
    ok(&folder, &["put", "kv:notes", "--key-hex", "6100", "v"]);
    assert_eq!(ok(&folder, &["get", "kv:notes", "6100", "--key-hex"]), "v\n");
    assert_eq!(run(&folder, &["get", "kv:notes", "610", "--key-hex"]).code, 2);

    let ran = run(&folder, &["get".into(), "app:records".into(), key]);
    assert_eq!(ran.code, 2);
    assert!(ran.stderr.contains("the key is not UTF-8 (bad byte at 3)"), "{ran:?}");
}

/// Runs a command line in bash, as if it had been typed.
fn typed(folder: &TempDir, line: &str) -> Ran {
    finish(&mut command("bash", folder, &["-c", &format!("\"$0\" {line}"), PLIMSOLL]), b"")
}

#[test]
#[ignore = "needs bash"]
fn hints_can_be_pasted_into_a_shell() {
    require(&["bash"]);
    let folder = TempDir::new().unwrap();
    let mut keys = [
        "-draft",
        "--json",
        "it's",
        "a b",
        "$HOME",
        "`id`",
        "\\n",
        "a\nb",
        "\x1b[1m'\\",
        "\u{e9}*",
    ];
    keys.sort_unstable();
    for key in keys {
        ok(&folder, &["set", "app:records", "--", key, "v"]);
        ok(&folder, &["set", "kv:notes", "--", key, "v"]);
    }
    for store in ["app:records", "kv:notes"] {
        let mut hint = String::new();
        for (position, key) in keys.into_iter().enumerate() {
            let ran = typed(&folder, &format!("list {store} --limit 1 {hint}"));
            assert!(ran.stdout.starts_with(&format!("{key}\t")), "{hint}: {ran:?}");
            let told = ran.stderr.trim_end().strip_prefix("more: ");
            assert_eq!(told.is_some(), position + 1 < keys.len(), "{ran:?}");
            hint = told.unwrap_or_default().to_owned();
        }
    }
    // A copy ends at each key whose value a namespace can't hold.
    let sparse = r#"{"$plimsoll":"table","i:1":1,"s:a":2}"#;
    for (before, key) in keys.into_iter().zip(&keys[1..]) {
        ok(&folder, &["set", "app:records", "--json", "--", key, sparse]);
        let ran = run(&folder, &["copy", "app:records", "kv:copy"]);
        let (_, hint) = ran.stderr.lines().next().unwrap().split_once("use ").unwrap();
        ok(&folder, &["set", "app:records", "--", key, "v"]);
        let rest = keys.len() - 1 - keys.iter().position(|key| *key == before).unwrap();
        let ran = typed(&folder, &format!("copy app:records kv:copy {hint}"));
        assert!(ran.stdout.starts_with(&format!("copied {rest} entr")), "{hint}: {ran:?}");
    }
}

/// Fills app:deployments and kv:many with k00001 to k02500.
fn fill(folder: &TempDir) {
    let script = r#"
        local s, kv = require("store").get("app:deployments"), KV.namespace("many")
        for i = 1, 2500, 100 do
            local ops = {}
            for j = i, i + 99 do ops[#ops + 1] = {op = "put", key = ("k%05d"):format(j), value = j} end
            assert(s:transact(ops))
        end
        for i = 1, 2500 do kv:put(("k%05d"):format(i), "v") end
    "#;
    fs::write(folder.path().join("fill.lua"), script).unwrap();
    ok(folder, &["run", "fill.lua"]);
}

#[test]
fn many_keys_are_listed_and_deleted_by_one_command() {
    let folder = TempDir::new().unwrap();
    fill(&folder);
    for store in ["app:deployments", "kv:many"] {
        let listed = ok(&folder, &["list", store, "--all"]);
        assert_eq!(listed.lines().count(), 2_500);
        assert!(listed.lines().is_sorted() && listed.ends_with('\n'));
        let ran = run(&folder, &["list", store, "--limit", "2100"]);
        assert_eq!((ran.stdout.lines().count(), ran.stderr.lines().count()), (2_100, 1), "{store}");
        let json = ok(&folder, &["list", store, "--all", "--json"]);
        let json: serde_json::Value = serde_json::from_str(&json).unwrap();
        let rows = json.get("items").or(json.get("keys")).unwrap().as_array().unwrap();
        assert_eq!((rows.len(), json["has_more"] == true), (2_500, false));

        let deleted = |arguments: &[&str]| ok(&folder, &[&["delete", store], arguments].concat());
        assert_eq!(deleted(&["--prefix", "k00"]), "deleted 999 keys\n");
        assert_eq!(deleted(&["--prefix", "k01000"]), "deleted 1 key\n");
        assert_eq!(deleted(&["--prefix", "-none"]), "deleted 0 keys\n");
        let ran = run(&folder, &["delete", store, "--prefix", ""]);
        assert_eq!(ran.code, 2, "an empty prefix is often a variable that was never set");
        assert!(ran.stderr.contains("--yes"), "{ran:?}");
        assert_eq!(deleted(&["--prefix", "", "--yes", "--json"]), "{\"deleted\":1500}\n");
        assert_eq!(ok(&folder, &["list", store]), "");
    }
}

#[test]
fn deleting_many_keys_asks_on_a_terminal() {
    let folder = TempDir::new().unwrap();
    for (answer, code, left) in [("n\r", 1, 2), ("\r", 1, 2), ("yes\r", 0, 0)] {
        for key in ["job:1", "job:2"] {
            ok(&folder, &["set", "app:records", key, "v"]);
        }
        let (mut pty, pts) = pty_process::blocking::open().unwrap();
        let arguments = ["delete", "app:records", "--prefix", "job:"];
        let mut child = terminal_command(PLIMSOLL, &folder, &arguments).spawn(pts).unwrap();
        let (mut shown, mut buffer) = (String::new(), [0; 1_024]);
        while !shown.contains("[y/N]") {
            let count = std::io::Read::read(&mut pty, &mut buffer).unwrap();
            shown.push_str(&String::from_utf8_lossy(&buffer[..count]));
        }
        assert!(shown.contains("delete 2 keys of app:records that start with 'job:'?"), "{shown}");
        pty.write_all(answer.as_bytes()).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(code));
        assert_eq!(ok(&folder, &["list", "app:records"]).lines().count(), left);
    }
}

#[test]
fn json_keeps_its_numbers_or_is_rejected() {
    let folder = TempDir::new().unwrap();
    let json = r#"{"z":null,"b":[],"f":1.0,"n":12345678901234567890,"e":1E2}"#;
    let input = format!("\u{feff}{}\r\n", json.replace(',', ",\r\n  "));
    let put = ["put", "kv:notes", "k", "-", "--json", "--metadata", json];
    assert_eq!(finish(plimsoll(&folder, &[]).args(put), input.as_bytes()).code, 0);
    assert_eq!(ok(&folder, &["get", "kv:notes", "k", "--json"]), format!("{json}\n"));
    let about = format!(r#""metadata":{json}"#);
    assert!(ok(&folder, &["entry", "kv:notes", "k", "--json"]).contains(&about));
    assert!(ok(&folder, &["list", "kv:notes", "--json"]).contains(&about));

    let ran = run(&folder, &["set", "app:records", "k", "--json", json]);
    assert_eq!(ran.code, 2);
    assert!(ran.stderr.contains("12345678901234567890 would be rounded"), "{ran:?}");
    let ran = run(&folder, &["has", "app:records", "k", "--actor=a", "--actor-meta=id=1e999999"]);
    assert_eq!(ran.code, 1, "no JSON of a number is a string");
    let meta = "id=12345678901234567890";
    assert_eq!(
        run(&folder, &["has", "app:records", "k", "--actor=a", "--actor-meta", meta]).code,
        2
    );
    let utf_16 = b"\xff\xfe1\0";
    let ran =
        finish(plimsoll(&folder, &[]).args(["set", "app:records", "k", "-", "--json"]), utf_16);
    assert!(ran.code == 2 && ran.stderr.contains("is UTF-16"), "{ran:?}");
}

#[test]
fn settings_may_have_blanks_and_line_ends() {
    let folder = TempDir::new().unwrap();
    for variable in ["PLIMSOLL_CONFIG", "PLIMSOLL_CLUSTER", "PLIMSOLL_SECRET_FILE"] {
        for empty in ["", " ", "\r"] {
            let set = ["set", "app:records", "k", "v"];
            let ran = finish(plimsoll(&folder, &[]).args(set).env(variable, empty), b"");
            assert_eq!(ran.code, 0, "{variable}={empty:?} {ran:?}");
        }
    }
    let config = "version: '1.0'\nnamespace: app\nentries: [{name: c, kind: store.memory}]\n";
    fs::write(folder.path().join("app.yaml"), config).unwrap();
    let info = finish(
        plimsoll(&folder, &[]).args(["info", "app:c"]).env("PLIMSOLL_CONFIG", "app.yaml\r"),
        b"",
    );
    assert_eq!(info.code, 0, "{info:?}");

    fs::write(folder.path().join("secret"), format!("{}\r\n", "07".repeat(32))).unwrap();
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    fs::set_permissions(folder.path().join("secret"), private).unwrap();
    // Each command waits five seconds for nodes that don't exist.
    let lists = ["127.0.0.1:1, localhost:1", " 127.0.0.1:1 ,", "127.0.0.1:1,,127.0.0.1:2\r"];
    side_by_side(lists, |list| {
        let mut status = plimsoll(&folder, &[]);
        status.args(["status", "--json"]).env("PLIMSOLL_CLUSTER", list);
        let ran = finish(status.env("PLIMSOLL_SECRET_FILE", "secret"), b"");
        let nodes: Vec<serde_json::Value> = serde_json::from_str(&ran.stdout).expect(&ran.stderr);
        let addresses = list.split(',').map(str::trim).filter(|address| !address.is_empty());
        assert!(
            addresses.eq(nodes.iter().map(|node| node["address"].as_str().unwrap())),
            "{ran:?}"
        );
    });
}
