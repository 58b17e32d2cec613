//! Fills a Raft store up to the real limits of its process.

use std::fs;

use tempfile::TempDir;

use crate::support::program::{PLIMSOLL, command, finish, require};

/// Writes values of 100 kB until one fails, and prints their number and the error.
const FILL: &str = r#"
local store = assert(require("store").get("app:deployments"))
for count = 0, tonumber(...) - 1 do
  local _, error = store:set("k" .. count, ("x"):rep(100000))
  if error then print(count, error:details().outcome, error) return end
end
print("all")"#;
/// Each command starts the node again.
const FILL_TWICE: &str =
    r#""$0" run "$1" 4000; "$0" delete app:deployments --prefix k --yes >&2; "$0" run "$1" 100"#;

/// Some of these commands end between a snapshot and its compaction.
const ROUNDS: &str = r#"for _ in 1 2 3; do "$0" run "$1" 4000; "$0" run "$1" 25; "$0" delete app:deployments --prefix k --yes; done >&2"#;

/// Runs a shell script in a new folder, with the program as `$0` and `FILL` as `$1`.
fn shell(wrapper: &[&str], script: &str) -> Vec<String> {
    let folder = TempDir::new().unwrap();
    let fill = folder.path().join("fill.lua");
    fs::write(&fill, FILL).unwrap();
    let arguments = [wrapper, &["sh", "-ec", script, PLIMSOLL, fill.to_str().unwrap()]].concat();
    let ran = finish(&mut command(arguments[0], &folder, &arguments[1..]), b"");
    assert_eq!(ran.code, 0, "{}{}", ran.stdout, ran.stderr);
    ran.stdout.lines().map(str::to_owned).collect()
}

#[track_caller]
fn assert_full(lines: &[String], counts: std::ops::Range<u32>, remedy: &str) {
    let (count, error) = lines[0].split_once("\tnone\t").expect(&lines[0]);
    assert!(counts.contains(&count.parse().unwrap()) && error.contains(remedy), "{lines:?}");
    assert_eq!(lines[1..], ["all"]);
}

#[test]
fn configured_quota_rejects_writes_until_it_is_switched_off() {
    let script = r#"for quota in '0.5 MB' off; do
echo "{version: '1.0', namespace: app, entries: [{name: deployments, kind: store.kv.raft, namespace: d}],
  cluster: {enabled: true, raft: {data_dir: data, quota: $quota}}}" >app.yaml
"$0" run --config app.yaml "$1" 10
done"#;
    assert_full(&shell(&[], script), 4..5, "raise cluster.raft.quota");
}

#[test]
#[cfg(target_os = "linux")]
fn node_with_full_memory_starts_again_and_deletes() {
    let script = format!("export TOKIO_WORKER_THREADS=2; ulimit -d 260000; {FILL_TWICE}");
    assert_full(&shell(&[], &script), 550..650, "more memory");
}

#[test]
#[cfg(target_os = "linux")]
fn full_store_is_read_saved_and_salvaged_in_the_same_memory() {
    // A process can end before it has removed its older snapshot. The restore puts all data into one.
    let script = r#"export TOKIO_WORKER_THREADS=2; ulimit -d 260000; raft=.plimsoll/_sys/raft
"$0" run "$1" 4000 | cut -f 1; "$0" backup saved >&2; rm -r .plimsoll; cat saved | "$0" restore - >&2
"$0" recover --folder .plimsoll --force-new-cluster >&2
"$0" has app:deployments k1 >&2; "$0" backup saved >&2
printf '!' | dd of="$(ls $raft/snapshot-* | tail -n 1)" bs=1 seek=1 conv=notrunc
for flag in '' --unverified; do
  "$0" check-data --save-to "new$flag" $flag >&2
  "$0" check-data "new$flag" | sed -n '1s/.*keys: //p'
done"#;
    let counts = shell(&[], script);
    assert_eq!(counts, [counts[0].as_str(); 3]);
}

#[test]
#[cfg(target_os = "linux")]
fn crdt_store_stops_at_the_memory_and_leaves_raft_alive() {
    for (durable, counts) in [(false, 1_100..1_200), (true, 450..500)] {
        let script = format!(
            r#"export TOKIO_WORKER_THREADS=2; ulimit -d 260000
echo "{{version: '1.0', namespace: app, cluster: {{enabled: true, raft: {{data_dir: data, quota: 100kB}}}},
  entries: [{{name: deployments, kind: store.kv.crdt, namespace: d, durable: {durable}}},
    {{name: raft, kind: store.kv.raft, namespace: r}}]}}" >app.yaml
echo 'loadfile("'"$1"'")(4000)
local crdt, raft = require("store").get("app:deployments"), require("store").get("app:raft")
assert(raft:set("k", 1)); assert(crdt:delete("k0")); assert(crdt:set("k0", ("y"):rep(99000)))
assert(crdt:delete("k200"))' >both.lua
"$0" run --config app.yaml both.lua; "$0" run --config app.yaml "$1" 10
"$0" backup --config app.yaml saved >&2; "$0" restore saved >&2; "$0" check-data data --save-to new >&2"#
        );
        assert_full(&shell(&[], &script), counts, "the CRDT stores need");
    }
}

#[test]
#[ignore = "needs unshare, as root"]
fn node_with_a_full_disk_starts_again_and_deletes() {
    require(&["unshare"]);
    let script = format!(
        "mkdir disk; mount -t tmpfs -o size=90m none disk; cd disk; {ROUNDS}; {FILL_TWICE}"
    );
    assert_full(&shell(&["unshare", "--mount"], &script), 200..250, "free space on the disk");
}

#[test]
fn folder_with_one_key_is_small() {
    let lines = shell(&[], r#""$0" set app:deployments k v >&2; du -sk .plimsoll | cut -f 1"#);
    assert!(lines[0].parse::<u32>().unwrap() < 500, "{lines:?}");
}

#[test]
fn start_removes_the_older_snapshot_that_a_process_has_left() {
    let script = r#""$0" set app:deployments k v >&2; raft=.plimsoll/_sys/raft
cp $raft/snapshot-* $raft/snapshot-0000000000000000; "$0" set app:deployments k v >&2; ls $raft | grep snapshot"#;
    assert_eq!(shell(&[], script), ["snapshot-0000000000000001"]);
}
