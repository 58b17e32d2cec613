//! Tests the commands that save, check and move the data of the built-in stores.

mod moments;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;

use tempfile::{TempDir, tempdir};

#[cfg(target_os = "linux")]
use crate::support::program::{PLIMSOLL, command};
use crate::support::program::{Ran, finish, plimsoll, run};
use crate::support::wait::wait_until;

const RAFT: &str = "app:deployments";
const CRDT: &str = "app:sessions";
const SQL: &str = "app:records";

const VALUES: &str = r#"{"key":"a\n\u001b","value":"é\u0000\r"}
{"key":"bytes","value":[{"$plimsoll":"bytes","hex":"ff00"},{"$plimsoll":"bytes","hex":"6869"}]}
{"key":"document","value":{"a":null,"bb":[],"c":{},"d":[null,false]}}
{"key":"floats","value":[1.0,-0.0,5e-324,0.30000000000000004,{"$plimsoll":"float","value":"nan"}]}
{"key":"infinite","value":{"$plimsoll":"float","value":"-inf"}}
{"key":"integers","value":[1,9223372036854775807,-9223372036854775808]}
{"key":"table","value":{"$plimsoll":"table","i:1":"a","b:true":1,"f:1.5":2,"x:ff":3}}
"#;

#[track_caller]
fn succeed(folder: &TempDir, arguments: &[&str]) -> String {
    let ran = run(folder, arguments);
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.stdout
}

fn import(folder: &TempDir, store: &str, lines: impl AsRef<[u8]>) -> Ran {
    finish(&mut plimsoll(folder, &["import", store, "-"]), lines.as_ref())
}

#[track_caller]
fn assert_round_trip(folder: &TempDir, store: &str, lines: &str) {
    let ran = import(folder, store, lines);
    assert_eq!((ran.code, &*ran.stderr), (0, ""), "{store}");
    assert_eq!(succeed(folder, &["export", store]), lines, "{store}");
}

#[test]
fn every_store_exports_exactly_what_it_has_imported() {
    for store in [RAFT, CRDT, SQL] {
        let folder = tempdir().unwrap();
        assert_round_trip(&folder, store, VALUES);
        assert_round_trip(&folder, store, VALUES);
    }
}

#[test]
fn import_and_copy_keep_exact_deadlines() {
    let line = |key| format!("{{\"key\":\"{key}\",\"value\":1,\"expires_at\":4102444800.123}}\n");
    let lines: String = (100..300).map(line).collect();
    for (first, second) in [(RAFT, CRDT), (CRDT, SQL), (SQL, RAFT)] {
        let folder = tempdir().unwrap();
        assert_round_trip(&folder, first, &lines);
        succeed(&folder, &["copy", first, second]);
        assert_eq!(succeed(&folder, &["export", second]), lines, "{second}");
    }
}

#[test]
fn namespace_keeps_binary_keys_metadata_and_large_values() {
    let (folder, large) = (tempdir().unwrap(), "v".repeat(5 << 20));
    let lines = format!(
        r#"{{"key":"large","value":"{large}"}}
{{"key":{{"$plimsoll":"bytes","hex":"ff"}},"value":"","expires_at":4102444800,"metadata":{{"a":1}}}}
"#
    );
    assert_round_trip(&folder, "kv:notes", &lines);
}

#[test]
fn import_warns_once_about_other_deadlines() {
    let line = |key| format!("{{\"key\":\"{key}\",\"value\":1,\"expires_at\":1e12}}\n");
    let ran = import(&tempdir().unwrap(), RAFT, (0..300).map(line).collect::<String>());
    assert_eq!((ran.code, ran.stderr.lines().count()), (0, 1), "{ran:?}");
    assert!(ran.stderr.contains("300 entries got another deadline"), "{ran:?}");
}

#[test]
fn later_line_wins_and_expired_entry_is_skipped() {
    let line = |key, value| format!("{{\"key\":\"{key:04}\",\"value\":{value}}}\n");
    let lines: String = (0..4_400).map(|it| line(it / 2 % 1_100, it)).collect();
    let last: String = (0..1_100).map(|it| line(it, 2_201 + 2 * it)).collect();
    for store in [RAFT, CRDT, SQL] {
        let folder = tempdir().unwrap();
        let ran = import(&folder, store, lines.clone() + r#"{"key":"x","value":1,"expires_at":1}"#);
        assert!(ran.stdout.ends_with("skipped 1 expired\n"), "{ran:?}");
        assert_eq!(succeed(&folder, &["export", store]), last);
    }
}

#[test]
fn import_splits_large_values_over_transactions() {
    let line = |key| format!("{{\"key\":\"{key}\",\"value\":\"{}\"}}\n", "v".repeat(400_000));
    assert_round_trip(&tempdir().unwrap(), RAFT, &(0..4).map(line).collect::<String>());
}

#[test]
#[cfg(target_os = "linux")]
fn commands_pass_large_documents_on_in_little_memory() {
    let folder = tempdir().unwrap();
    let in_100_mib = |arguments: &[&str], input: &str| {
        let script = r#"ulimit -d 102400; TOKIO_WORKER_THREADS=2 exec "$0" "$@""#;
        let arguments = [&["-c", script, PLIMSOLL], arguments].concat();
        finish(&mut command("sh", &folder, &arguments), input.as_bytes())
    };
    // As a tree, each record takes two kilobytes.
    let records = |count| format!("[{}]", vec![r#"{"":true,"a":null}"#; count].join(","));
    let line = |value: &str| format!("{{\"key\":\"k\",\"value\":{value}}}\n");
    let largest = line(&records(60_000));
    assert_eq!(in_100_mib(&["import", SQL, "-"], &largest).code, 0);
    assert!(in_100_mib(&["export", SQL], "").stdout == largest);

    let oversized = records(400_000);
    let import = in_100_mib(&["import", SQL, "-"], &line(&oversized));
    assert!(
        import.code == 2 && import.stderr.contains("line 1: the value is too large"),
        "{import:?}"
    );
    let set = in_100_mib(&["set", SQL, "k", "--json", "-"], &oversized);
    assert!(set.code == 2 && set.stderr.contains("the value is too large"), "{set:?}");
}

#[test]
fn import_reads_files_as_editors_save_them() {
    let windows = format!("\u{feff}{}", VALUES.replace('\n', " \r\n\r\n"));
    let utf16 = |split: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(split).collect();
    let old_mac = VALUES.trim_end().replace('\n', "\r").into_bytes();
    for bytes in [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), old_mac, windows.clone().into()]
    {
        let folder = tempdir().unwrap();
        assert_eq!(import(&folder, SQL, bytes).code, 0);
        assert_eq!(succeed(&folder, &["export", SQL]), VALUES);
    }
}

#[test]
fn import_stops_at_a_wrong_line_and_names_it() {
    let good = r#"{"key":"a","value":1}"#;
    for (line, problem) in [
        (&br#"{"key":"b","value":"#[..], "one object"),
        (br#"{"key":"b"}"#, "value is missing"),
        (br#"{"key":1,"value":1}"#, "not a string"),
        (br#"{"key":"","value":1}"#, "empty"),
        (br#"{"key":"b","value":1,"ttl":5}"#, "\"ttl\" is unknown"),
        (br#"{"key":"b","value":18446744073709551617}"#, "rounded"),
        (br#"{"key":"b","value":1,"expires_at":"soon"}"#, "not a Unix time"),
        (br#"{"key":"b","value":{"$plimsoll":"set"}}"#, "reserved"),
        (b"{\"key\":\"caf\xe9\",\"value\":1}", "UTF-8"),
    ] {
        let folder = tempdir().unwrap();
        let ran = import(&folder, SQL, [good.as_bytes(), b"\r\n\n", line].concat());
        assert_eq!(ran.code, 2, "{ran:?}");
        assert!(ran.stderr.contains("line 3: ") && ran.stderr.contains(problem), "{ran:?}");
        assert_eq!(succeed(&folder, &["export", SQL]).trim_end(), good);
    }
}

/// A program that has written three keys to each replicated store, and runs until it is dropped.
struct Program(Child);

impl Program {
    fn start(folder: &TempDir) -> Self {
        let script = r#"for _, id in ipairs({"app:deployments", "app:sessions"}) do
            for key = 1, 3 do assert(require("store").get(id):set("k" .. key, "value" .. key)) end
        end
        io.open("up", "w"):close()
        require("time").sleep(120)"#;
        fs::write(folder.path().join("app.lua"), script).unwrap();
        let program = Self(plimsoll(folder, &["run", "app.lua"]).spawn().unwrap());
        wait_until("the program has written", || folder.path().join("up").exists());
        program
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        _ = (self.0.kill(), self.0.wait());
    }
}

fn written_folder() -> TempDir {
    let folder = tempdir().unwrap();
    drop(Program::start(&folder));
    folder
}

fn keys(folder: &TempDir, store: &str) -> String {
    succeed(folder, &["export", store]).lines().filter_map(|it| it.split('"').nth(3)).collect()
}

#[test]
fn backup_and_status_work_beside_a_program_and_without_one() {
    let old = tempdir().unwrap();
    for program in [Some(Program::start(&old)), None] {
        let new = tempdir().unwrap();
        let ran = run(&old, &["backup", new.path().join("saved").to_str().unwrap()]);
        let is_left_out = |id| ran.stderr.contains(&format!("leaves out {id}"));
        let left_out = ["app:cache", SQL, RAFT, CRDT].map(is_left_out);
        assert_eq!((ran.code, left_out), (0, [true, false, false, false]), "{ran:?}");
        succeed(&new, &["restore", "saved"]);
        assert_eq!([keys(&new, RAFT), keys(&new, CRDT)], ["k1k2k3"; 2]);
        assert_eq!(run(&new, &["restore", "saved"]).code, 2);

        let ran = run(&old, &["status"]);
        assert!(ran.code == 0 && ran.stdout.contains("leader"), "{ran:?}");
        assert_eq!(ran.stderr.contains("no program runs"), program.is_none(), "{ran:?}");
        let ran = run(&old, &["check-data", "--save-to", "new"]);
        assert_eq!(ran.code, if program.is_some() { 3 } else { 0 }, "{ran:?}");
    }
}

#[test]
fn commands_create_nothing_in_a_folder_without_data() {
    let folder = tempdir().unwrap();
    assert_eq!(succeed(&folder, &["status", "--json"]), "[]\n");
    assert_eq!(succeed(&folder, &["export", RAFT]), "");
    assert_eq!(run(&folder, &["backup", "saved"]).code, 2);
    assert_eq!(run(&folder, &["check-data"]).code, 2);
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
}

#[test]
fn stray_files_stop_nothing() {
    let folder = tempdir().unwrap();
    for part in ["raft", "kvcrdt"].map(|it| folder.path().join(".plimsoll/_sys").join(it)) {
        fs::create_dir_all(part.join("lost+found")).unwrap();
        fs::write(part.join(".DS_Store"), "x").unwrap();
    }
    drop(Program::start(&folder));
    assert_eq!([keys(&folder, RAFT), keys(&folder, CRDT)], ["k1k2k3"; 2]);
    assert_eq!(succeed(&folder, &["check-data"]).matches("intact").count(), 2);
}

fn next_token(folder: &TempDir) -> u64 {
    let arguments = ["lock", RAFT, "lock", "--", "sh", "-c", "echo $PLIMSOLL_FENCING_TOKEN"];
    succeed(folder, &arguments).trim().parse().unwrap()
}

#[test]
fn tokens_ahead_of_the_clock_grow_after_the_loss_of_the_log() {
    let (old, new, ahead) = (tempdir().unwrap(), tempdir().unwrap(), "5000000000000000");
    succeed(&written_folder(), &["backup", old.path().join("saved").to_str().unwrap()]);
    succeed(&old, &["restore", "saved", "--tokens-above", ahead]);
    let lost_token = next_token(&old);
    fs::remove_file(old.path().join(".plimsoll/_sys/raft/log-0000000000000001")).unwrap();

    let target = new.path().join(".plimsoll");
    let save = ["check-data", "--save-to", target.to_str().unwrap(), "--tokens-above", ahead];
    let ran = run(&old, &save[..3]);
    assert!(ran.code == 2 && ran.stderr.contains("--tokens-above"), "{ran:?}");
    succeed(&old, &save);
    assert!(next_token(&new) > lost_token);
}

fn files_of(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut paths: Vec<_> = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect();
    paths.sort();
    paths.into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[test]
fn damaged_folder_is_reported_and_saved_without_a_change() {
    // Each case damages the byte after a text.
    let cases = [
        ("log-", "PLIMLOG", "k1k2k3", "no write is lost"),
        ("log-", "value2", "k1k3", "lost: log entr"),
        ("identity", "PLIMIDN", "k1k2k3", "no write is lost"),
        ("snapshot-", "PLIMSNP", "k1k2k3", "snapshot, w"),
    ];
    for (part, store, other) in [("raft", RAFT, CRDT), ("kvcrdt", CRDT, RAFT)] {
        for (file, text, saved_keys, loss) in cases {
            let folder = written_folder();
            let (system, new) = (folder.path().join(".plimsoll/_sys"), folder.path().join("new"));
            let mut files = files_of(&system.join(part));
            let is_file =
                |path: &Path| path.file_name().unwrap().to_str().unwrap().starts_with(file);
            let (path, bytes) = files.iter_mut().find(|(path, _)| is_file(path)).unwrap();
            let start = bytes.windows(text.len()).position(|it| it == text.as_bytes()).unwrap();
            bytes[start + text.len()] ^= 4;
            fs::write(path, bytes).unwrap();

            let ran = run(&folder, &["get", store, "k1"]);
            assert!(
                ran.stderr.contains("plimsoll check-data ") && ran.stderr.contains(".plimsoll"),
                "{ran:?}"
            );
            let ran = run(&folder, &["check-data"]);
            assert!(ran.code == 1 && ran.stdout.contains(loss), "{part} {text}: {ran:?}");
            assert_eq!(run(&folder, &["check-data", "--save-to", ".plimsoll/new"]).code, 2);
            succeed(&folder, &["check-data", ".plimsoll", "--save-to", "new"]);
            assert!(files_of(&system.join(part)) == files, "the original has changed");

            fs::remove_dir_all(&system).unwrap();
            fs::rename(new.join("_sys"), system).unwrap();
            assert!(next_token(&folder) > 1 << 50);
            assert_eq!([keys(&folder, store), keys(&folder, other)], [saved_keys, "k1k2k3"]);
        }
    }
}

#[test]
fn entries_of_a_damaged_snapshot_are_saved_only_on_request() {
    let (old, folder) = (tempdir().unwrap(), tempdir().unwrap());
    let lines =
        Vec::from_iter((100..300).map(|n| format!("{{\"key\":\"k{n}\",\"value\":\"v{n}\"}}\n")));
    assert_round_trip(&old, RAFT, &lines.concat());
    succeed(&old, &["backup", folder.path().join("saved").to_str().unwrap()]);
    succeed(&folder, &["restore", "saved"]);
    succeed(&folder, &["delete", RAFT, "k100"]);
    let mut files = files_of(&folder.path().join(".plimsoll/_sys/raft"));
    let (path, bytes) = files.iter_mut().find(|(_, bytes)| bytes.starts_with(b"PLIMSNP")).unwrap();
    let start = bytes.windows(4).position(|it| it == b"k200").unwrap();
    bytes[start..start + 8].fill(0xff);
    fs::write(path, bytes).unwrap();

    for (flag, saved) in [
        (&[][..], String::new()),
        (&["--unverified"], lines[1..100].concat() + &lines[101..].concat()),
    ] {
        let new = tempdir().unwrap();
        let target = new.path().join(".plimsoll");
        let report = succeed(
            &folder,
            &[&["check-data", "--save-to", target.to_str().unwrap()], flag].concat(),
        );
        assert!(report.contains("still shows 199 keys"), "{report}");
        assert_eq!(succeed(&new, &["export", RAFT]), saved);
    }
}

#[test]
fn conditions_are_replayed_without_a_snapshot_unless_the_cluster_was_restored() {
    let script = r#"local store = require("store").get("app:deployments")
        for n = 1, 3 do store:put("owner", n, {only_if_absent = true}) end
        for _ = 1, tonumber(...) do assert(store:increment("count")) end"#;
    let (old, backup) = (tempdir().unwrap(), tempdir().unwrap());
    let backup = backup.path().join("saved");
    succeed(&old, &["set", RAFT, "owner", "0"]);
    succeed(&old, &["backup", backup.to_str().unwrap()]);
    let all = "{\"key\":\"count\",\"value\":5}\n{\"key\":\"owner\",\"value\":1}\n";
    // Without increments, only the damaged file shows the restore. Without the file, only they do.
    for (is_restored, increments, damaged_text) in [
        (false, "5", Some("PLIMKV")),
        (false, "5", Some("PLIMSNP")),
        (false, "5", None),
        (true, "0", Some("PLIMKV")),
        (true, "0", Some("owner")),
        (true, "5", None),
    ] {
        let (folder, new) = (tempdir().unwrap(), tempdir().unwrap());
        if is_restored {
            succeed(&folder, &["restore", backup.to_str().unwrap()]);
        }
        fs::write(folder.path().join("app.lua"), script).unwrap();
        succeed(&folder, &["run", "app.lua", increments]);
        let path = folder.path().join(".plimsoll/_sys/raft/snapshot-0000000000000001");
        let mut bytes = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        if let Some(text) = damaged_text {
            let start = bytes.windows(text.len()).position(|it| it == text.as_bytes()).unwrap();
            bytes[start] = 0xff;
            fs::write(&path, bytes).unwrap();
        }

        let target = new.path().join(".plimsoll");
        let report = succeed(&folder, &["check-data", "--save-to", target.to_str().unwrap()]);
        assert_eq!(report.contains("under a condition to 'owner'"), is_restored, "{report}");
        assert_eq!(succeed(&new, &["export", RAFT]), if is_restored { "" } else { all });
    }
}
