//! Tests stores that recover wrongly from a crash. `.ci/power` runs the same ones on real ext4.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use serde_json::Value as Json;
use tempfile::{TempDir, tempdir};

use super::{fuzz, plimsoll, redis};
use crate::support::ports::free_ports;
use crate::support::program::{self, require};

const POWER: &str = "--promise=power-durability";
/// A run ends at its violation. The long time is for bad luck on a busy machine.
const UNTIL_FOUND: &str = "--for=600s";

fn fuzz_flawed(folder: &TempDir, store: &str, options: &[&str], exit_code: i32) -> Json {
    require(&["python3"]);
    fs::write(folder.path().join("flawed.py"), include_str!("flawed.py")).unwrap();
    let target = format!("exec:python3 -S flawed.py {{dir}} {store}");
    fuzz(folder, &[&[&target, POWER, "--mode=one"], options].concat(), exit_code)
}

fn crashed_file(report: &Json, name: &str) -> std::path::PathBuf {
    Path::new(report["failure"]["crashed_folder"].as_str().unwrap()).join("disk-1").join(name)
}

#[test]
#[ignore = "needs seccomp and python3"]
fn each_flaw_of_a_recovery_is_found_with_its_cause() {
    for (store, cause) in [
        ("files no-folder-sync", "the renaming of new to"),
        ("files no-file-sync", "can't read its keys"),
        ("log forgets-old-data", "the store fails too"),
        ("log keeps-torn-tail", "lost an acknowledged write"),
        ("log no-sync-of-deletes", "lost an acknowledged write"),
        ("log compacts-early", "lost an acknowledged write"),
        ("log rewrites-at-start", "during the recovery"),
    ] {
        let report = fuzz_flawed(&tempdir().unwrap(), store, &[UNTIL_FOUND, "--page=p.html"], 1);
        assert!(report["failure"].to_string().contains(cause), "{store}: {report}");
    }
}

#[test]
#[ignore = "needs seccomp and python3"]
fn log_without_checksums_holds_until_appends_can_have_zeros() {
    let folder = tempdir().unwrap();
    let finding = &fuzz_flawed(&folder, "log no-checksum", &[], 0)["promises"]["power-durability"];
    assert!(
        finding["verdict"] == "holds" && finding["situations"].as_u64() >= Some(30),
        "{finding}"
    );
    assert!(finding["evidence"].to_string().contains("zeros left out"), "{finding}");

    let report = fuzz_flawed(&folder, "log no-checksum", &[UNTIL_FOUND, "--zeros"], 1);
    assert!(fs::read(crashed_file(&report, "log")).unwrap().contains(&0));
    assert!(report["failure"]["repeat"].to_string().contains("--zeros"), "{report}");
}

#[test]
#[ignore = "needs seccomp and python3"]
fn zeros_hit_the_middle_of_a_record() {
    let (folder, options) = (tempdir().unwrap(), [UNTIL_FOUND, "--zeros"]);
    let report = fuzz_flawed(&folder, "log checks-only-the-ends", &options, 1);
    let log = fs::read(crashed_file(&report, "log")).unwrap();
    assert!(log.contains(&0) && log.ends_with(b"\n"), "{report}");
}

#[test]
#[ignore = "needs seccomp and python3"]
fn interrupt_in_the_check_of_a_late_loss_is_no_pass() {
    require(&["python3"]);
    let folder = tempdir().unwrap();
    // The store loses everything once it has enough rounds to hold. Its control run interrupts.
    let driver = r#"grep -q 'power failure [3-9]1' progress && rm -f "$1"/*
if [ -d plimsoll-crash-* ] && mv id used; then kill -INT "$(cat used)"; sleep 5; fi
exec python3 -S flawed.py "$1" log"#;
    fs::write(folder.path().join("driver.sh"), driver).unwrap();
    fs::write(folder.path().join("flawed.py"), include_str!("flawed.py")).unwrap();
    let arguments = ["fuzz", "exec:sh driver.sh {dir}", "--mode=one", "--json", POWER, UNTIL_FOUND];
    let mut command = program::plimsoll(&folder, &arguments);
    command.stderr(fs::File::create(folder.path().join("progress")).unwrap());
    let run = command.env("TMPDIR", folder.path()).stdout(Stdio::piped()).spawn().unwrap();
    fs::write(folder.path().join("id"), run.id().to_string()).unwrap();

    let report: Json = serde_json::from_slice(&run.wait_with_output().unwrap().stdout).unwrap();
    let finding = &report["promises"]["power-durability"];
    assert!(folder.path().join("used").exists(), "{finding}");
    assert_eq!(finding["verdict"], "not tested", "{finding}");
}

#[test]
#[ignore = "needs python3"]
fn kill_finds_a_late_write_behind_a_slow_network() {
    require(&["python3"]);
    let (folder, port) = (tempdir().unwrap(), free_ports(1));
    // The server writes its file 40 ms after its answer, which then travels for 100 ms.
    let server = r#"import asyncio, json, sys
log = open(sys.argv[1] + "/log", "a+", 1)
entries = dict(map(json.loads, open(log.name)))
async def serve(reader, writer):
    async for line in reader:
        call = json.loads(line)
        if call["op"] == "put":
            entries[call["key"]] = call["value"]
            record = json.dumps([call["key"], call["value"]]) + "\n"
            asyncio.get_running_loop().call_later(0.04, log.write, record)
        answer = {"ok": True} if call["op"] == "put" else {"value": entries.get(call["key"])}
        writer.write(json.dumps(answer).encode() + b"\n")
async def main():
    await (await asyncio.start_server(serve, "127.0.0.1", int(sys.argv[2]))).serve_forever()
asyncio.run(main())"#;
    let driver = r#"import os, socket, sys, time
input()
print('{"delete": false, "timeout_ms": 3000}', flush=True)
for line in sys.stdin:
    time.sleep(0.1)
    try:
        with socket.create_connection(os.environ["PLIMSOLL_ENDPOINT"].split(":")) as server:
            server.sendall(line.encode())
            answer = server.makefile().readline().strip()
    except OSError:
        answer = ""
    time.sleep(0.1)
    print(answer or '{"error": "down"}', flush=True)"#;
    fs::write(folder.path().join("server.py"), server).unwrap();
    fs::write(folder.path().join("driver.py"), driver).unwrap();
    let target = "exec:python3 -S driver.py";
    let start = format!("--start=exec python3 server.py {{dir}} {port}");
    let endpoint = format!("--endpoint=127.0.0.1:{port}");
    let report = fuzz(&folder, &[target, &start, &endpoint, "--promise=durability"], 1);
    assert!(report["failure"].to_string().contains("lost an acknowledged write"), "{report}");
}

#[test]
#[ignore = "needs seccomp and python3"]
fn driver_that_starts_slowly_after_a_crash_is_not_blamed() {
    require(&["python3"]);
    let folder = tempdir().unwrap();
    // Each start that follows the first crash is slow, until one has got through.
    let driver = r#"if grep -q fuzz- "$1/log" && [ ! -e slept ]; then
    sleep 11 && touch slept
fi 2>/dev/null
exec python3 -S flawed.py "$1" log"#;
    fs::write(folder.path().join("driver.sh"), driver).unwrap();
    fs::write(folder.path().join("flawed.py"), include_str!("flawed.py")).unwrap();
    fuzz(&folder, &["exec:sh driver.sh {dir}", "--mode=one", POWER], 0);
    assert!(folder.path().join("slept").exists());
}

#[test]
#[ignore = "needs seccomp"]
fn sqlite_with_its_defaults_rolls_back_its_last_commit() {
    let folder = tempdir().unwrap();
    let report = fuzz(&folder, &["sqlite:{dir}/test.db", POWER, UNTIL_FOUND], 1);
    let crash = report["failure"]["crash"].to_string();
    assert!(
        crash.contains("removal of test.db-journal") && crash.contains("has all its keys"),
        "{report}"
    );
    assert!(crashed_file(&report, "test.db").exists());
}

#[test]
#[ignore = "needs redis-server"]
fn server_that_does_not_return_is_a_finding_unless_its_command_is_wrong() {
    require(&["redis-server"]);
    let (folder, (url, start)) = (tempdir().unwrap(), redis("--appendonly yes --appendfsync no"));
    let stale_lock =
        format!("--start=mkdir {{dir}}/lock || exit 3; trap : TERM; {start}; rmdir {{dir}}/lock");
    let report = fuzz(&folder, &[&url, &stale_lock, "--promise=durability", "--page=p.html"], 1);
    assert_eq!(report["failure"]["explanation"], "the store did not come back after a kill");
    assert!(crashed_file(&report, "lock").exists());

    let only_once = format!("--start=mkdir {{dir}}/lock && exec {start}");
    let output = plimsoll(&folder, &["fuzz", &url, &only_once, "--promise=durability"]);
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(2) && table.contains("--start is wrong"), "{output:?}");
}
