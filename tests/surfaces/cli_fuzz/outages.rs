//! Tests power failures and partitions, each on stores that keep their promises and on others.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use serde_json::Value as Json;
use tempfile::{TempDir, tempdir};

use super::promises::violated;
use super::{fuzz, fuzz_error, plimsoll, redis};
use crate::support::program::{self, require};

const POWER: &str = "--promise=power-durability";
const PARTITION: &str = "--promise=partition-writes,partition-locks,partition-reads";
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/stores");

fn start(script: &str) -> String {
    format!("--start='{SCRIPTS}/{script}.sh' {{index}} {{host}} {{hosts}} {{dir}}")
}

/// Runs one power failure, which is too little for `holds`, and returns the finding.
fn cut_once(folder: &TempDir, data: &str, way: &str) -> Json {
    fs::write(folder.path().join("syncs.py"), include_str!("syncs.py")).unwrap();
    let target = format!("exec:python3 -S syncs.py {data} {way}");
    let output = plimsoll(folder, &["fuzz", "--json", &target, POWER, "--for=1ms", "--mode=one"]);
    assert!(!output.status.success() && !output.stdout.is_empty(), "{output:?}");
    serde_json::from_slice::<Json>(&output.stdout).unwrap()["promises"]["power-durability"].take()
}

#[test]
#[ignore = "needs seccomp and python3"]
fn each_way_to_sync_counts_if_it_precedes_the_answer() {
    require(&["python3"]);
    for (way, violations) in [
        ("O_DSYNC", 0),
        ("RWF_DSYNC", 0),
        ("msync", 0),
        ("wrong-page", 1),
        ("late", 1),
        ("io_uring", 1),
    ] {
        let finding = cut_once(&tempdir().unwrap(), "{dir}", way);
        assert!(
            finding["situations"] == 1 && finding["violations"] == violations,
            "{way}: {finding}"
        );
    }
}

#[test]
#[ignore = "needs seccomp and python3"]
fn value_that_is_overwritten_in_place_is_lost() {
    require(&["python3"]);
    let folder = tempdir().unwrap();
    fs::write(folder.path().join("syncs.py"), include_str!("syncs.py")).unwrap();
    fuzz(&folder, &["exec:python3 -S syncs.py {dir} O_TRUNC", POWER, "--for=100s"], 1);
}

#[test]
#[ignore = "needs seccomp and python3"]
fn power_failure_that_may_have_missed_the_store_decides_nothing() {
    require(&["python3"]);
    for (data, way, reason) in [
        (".", "none {dir}", "without any sync"),
        (".", "fsync {dir}", "keep all its data in {dir}"),
    ] {
        let finding = cut_once(&tempdir().unwrap(), data, way);
        assert!(
            finding["situations"] == 0 && finding["evidence"].to_string().contains(reason),
            "{finding}"
        );
    }
}

#[test]
#[ignore = "needs seccomp"]
fn sqlite_with_a_log_needs_full_syncs_to_survive_a_power_failure() {
    for (level, exit_code) in [("normal", 1), ("full", 0)] {
        let target = format!("sqlite:{{dir}}/test.db?journal_mode=wal&synchronous={level}");
        fuzz(&tempdir().unwrap(), &[&target, POWER], exit_code);
    }
}

#[test]
#[ignore = "needs seccomp and redis-server"]
fn redis_survives_a_power_failure_only_if_it_syncs_every_write() {
    require(&["redis-server"]);
    let folder = tempdir().unwrap();
    // With `everysec`, Redis answers before it writes while a sync lasts, so a kill can lose data.
    let (url, start) = redis("--appendonly yes --appendfsync no");
    fuzz(&folder, &[&url, "--start", &format!("{start} --appendfsync always"), POWER], 0);
    fuzz(&folder, &[&url, "--start", &format!("{start} --appendfsync everysec"), POWER], 1);
    let report = fuzz(
        &folder,
        &[&url, "--start", &start, POWER, "--promise=durability", "--report=bugs.md"],
        1,
    );
    assert_eq!(violated(&report), ["power-durability"]);
    let page = fs::read_to_string(folder.path().join("bugs.md")).unwrap();
    assert!(page.lines().next().unwrap().ends_with("in a power failure"), "{page}");
    assert!(
        page.contains("loses the unsynced data of append") && !page.contains("SIGKILL"),
        "{page}"
    );

    let once = format!("mkdir {{dir}}/started || {{ echo damaged file; exit 3; }}; {start}");
    let error = fuzz_error(&folder, &[&url, "--start", &once, POWER]);
    assert!(error.contains("did not come back") && error.contains("damaged file"), "{error}");
}

#[test]
#[ignore = "needs user namespaces and etcd"]
fn etcd_keeps_its_promises_in_partitions() {
    require(&["etcd"]);
    let report = fuzz(
        &tempdir().unwrap(),
        &["etcd://", "--servers=3", &(start("etcd") + " --election-timeout 500"), PARTITION],
        0,
    );
    let reads = &report["promises"]["partition-reads"];
    assert!(reads["verdict"] == "holds" && reads["situations"].as_u64() >= Some(3), "{report}");
}

#[test]
#[ignore = "needs user namespaces and etcd"]
fn serializable_reads_of_etcd_are_stale_in_a_partition() {
    require(&["etcd"]);
    let arguments =
        ["etcd://?serializable=true", "--servers=3", &start("etcd"), PARTITION, "--for=1s"];
    let report = fuzz(&tempdir().unwrap(), &arguments, 1);
    assert_eq!(violated(&report), ["partition-reads"]);
    assert_eq!(report["reads"], "serializable reads");
}

#[test]
#[ignore = "needs user namespaces and redis-server"]
fn redis_sentinel_loses_writes_and_locks_in_a_partition() {
    require(&["redis-server"]);
    let arguments = ["redis://{host}:26379", "--servers=3", &start("redis-sentinel"), PARTITION];
    let report = fuzz(&tempdir().unwrap(), &arguments, 1);
    assert_eq!(violated(&report), ["partition-writes", "partition-locks", "partition-reads"]);
}

#[test]
#[ignore = "needs user namespaces and redis-server"]
fn redis_cluster_is_set_up_and_loses_writes_in_a_partition() {
    require(&["redis-server"]);
    let join = format!("--setup='{SCRIPTS}/redis-cluster.sh' join {{endpoints}}");
    let arguments =
        ["redis://", "--servers=6", &start("redis-cluster"), &join, "--promise=partition-writes"];
    fuzz(&tempdir().unwrap(), &arguments, 1);
}

#[test]
#[ignore = "needs user namespaces and redis-server"]
fn replica_that_lags_has_lost_nothing() {
    require(&["redis-server"]);
    let primary = "--start=redis-server --protected-mode no --dir {dir} --appendonly yes --appendfsync no --repl-diskless-sync-delay 2";
    let replica = "--start=redis-server --protected-mode no --dir {dir} --replicaof 10.77.1.2 6379";
    let arguments = [
        "fuzz",
        "--json",
        "redis://",
        "--servers=2",
        primary,
        replica,
        "--promise=durability",
        "--for=8s",
    ];
    let output = plimsoll(&tempdir().unwrap(), &arguments);
    assert!(output.status.success(), "{output:?}");
    let report: Json = serde_json::from_slice(&output.stdout).unwrap();
    assert_ne!(report["promises"]["durability"]["situations"], 0, "{report}");
}

#[test]
#[ignore = "needs user namespaces and redis-server"]
fn interrupt_in_a_partition_leaves_no_process_and_no_file() {
    require(&["redis-server"]);
    let (folder, temporary) = (tempdir().unwrap(), tempdir().unwrap());
    let daemon = "=(setsid sh -c 'echo $$ >>ids; exec sleep 600' &); echo $$ >>ids; exec ";
    let start = start("redis-sentinel").replacen('=', daemon, 1);
    let mut command =
        program::plimsoll(&folder, &["fuzz", "redis://", "--servers=3", &start, PARTITION]);
    let mut run = command
        .env("TMPDIR", temporary.path())
        .stderr(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut progress = BufReader::new(run.stderr.take().unwrap()).lines();
    assert!(progress.any(|line| line.unwrap().contains("is cut off")));
    assert!(Command::new("kill").args(["-INT", &run.id().to_string()]).status().unwrap().success());

    let output = run.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("the run was interrupted"),
        "{output:?}"
    );
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0);
    std::thread::sleep(std::time::Duration::from_secs(1));
    let ids = fs::read_to_string(folder.path().join("ids")).unwrap();
    assert_eq!(
        ids.lines().filter(|id| fs::read_link(format!("/proc/{id}/exe")).is_err()).count(),
        6
    );
}
