//! Runs each program in `examples` and compares its output. (`kv_application` has a test of its
//! own.)

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::support::ports::free_port;

/// Includes the examples as modules. The tests do not call their `main` functions.
macro_rules! examples {
    ($($name:ident = $path:literal),* $(,)?) => {
        $(
            #[path = $path]
            #[allow(dead_code)]
            mod $name;
        )*

        const NAMES: &[&str] = &[$(stringify!($name)),*];
    };
}

examples! {
    blocking = "../../examples/blocking.rs",
    cluster = "../../examples/cluster.rs",
    embed_memory = "../../examples/embed_memory.rs",
    embed_sqlite = "../../examples/embed_sqlite.rs",
    lock_with_fencing_token = "../../examples/lock_with_fencing_token.rs",
    lua_host = "../../examples/lua_host.rs",
    optimistic_update = "../../examples/optimistic_update.rs",
    raft_loop = "../../examples/raft_loop.rs",
    typed_values = "../../examples/typed_values.rs",
    watch = "../../examples/watch.rs",
}

#[track_caller]
fn assert_printed(out: Vec<u8>, expected: &str) {
    assert_eq!(String::from_utf8(out).unwrap(), expected);
}

#[tokio::test]
async fn embed_memory_example_prints_the_expected_output() {
    let mut out = Vec::new();
    embed_memory::run(&mut out).await.unwrap();
    assert_printed(
        out,
        "user:1 is Some(\"Alice\")\nsession:7 expires: true\nuser:2 is None\nuser:1 = 10\nuser:2 = 20\n",
    );
}

#[tokio::test]
async fn embed_sqlite_example_prints_the_expected_output() {
    let (folder, mut out) = (tempfile::tempdir().unwrap(), Vec::new());
    embed_sqlite::run(folder.path(), &mut out).await.unwrap();
    assert_printed(out, "start 1\nstart 2\nanother program reads {\"name\":\"Alice\"}\n");
}

#[tokio::test]
async fn lua_host_example_prints_the_expected_output() {
    let mut out = Vec::new();
    lua_host::run(&mut out).await.unwrap();
    assert_printed(
        out,
        "alice: (Some(1), None)\nalice: (Some(2), None)\nBOB: (None, Some(\"PermissionDenied\"))\n",
    );
}

#[tokio::test]
async fn typed_values_example_prints_the_expected_output() {
    let mut out = Vec::new();
    typed_values::run(&mut out).await.unwrap();
    assert_printed(
        out,
        r#"{["name"] = "Alice", ["scores"] = {[2024] = 7.5, [2025] = 8.0}, ["status"] = "Active"}
Some(Away { until: "May" })
Invalid: value.ids[2]: 18446744073709551615 does not fit into a signed 64-bit integer; use a string
Invalid: the entry "alice": value: a list cannot have the key .name
"#,
    );
}

#[tokio::test]
async fn concurrent_tasks_lose_no_update() {
    let mut out = Vec::new();
    optimistic_update::run(&mut out).await.unwrap();
    assert_printed(out, "the sum is Some(100100)\nthey met: true\n");
}

#[tokio::test]
async fn fencing_token_detects_an_expired_lock() {
    let mut out = Vec::new();
    lock_with_fencing_token::run(&mut out).await.unwrap();
    assert_printed(
        out,
        "printed: by the first\nthe second: AlreadyExists\nprinted: by the second\n\
         refused: by the first, late\n",
    );
}

#[tokio::test]
async fn watch_example_prints_the_expected_output() {
    let mut out = Vec::new();
    watch::run(&mut out).await.unwrap();
    assert_printed(
        out,
        "put job:1 Some(\"queued\")\nput job:1 Some(\"done\")\nexpire job:1 None\n\
         then nothing: true\nclosed: Canceled\n",
    );
}

#[test]
fn blocking_example_prints_the_expected_output() {
    let mut out = Vec::new();
    blocking::run(&mut out).unwrap();
    assert_printed(
        out,
        "job:a = \"a\"\njob:b = \"b\"\njob:c = \"c\"\n\
         Invalid: the handle of app:jobs is released\nSome(\"a\")\n3 changes were seen\n",
    );
}

#[test]
fn own_loop_keeps_a_write_after_the_crash_of_its_leader() {
    let mut out = Vec::new();
    raft_loop::run(&mut out).unwrap();
    assert_printed(
        out,
        "the write is committed, and the leader crashes\n\
         the other two elect a new leader, and still have the write\n",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_engines_form_a_cluster_and_outlast_one_of_them() {
    let folder = tempfile::tempdir().unwrap();
    let mut out = Vec::new();
    cluster::run(folder.path(), [free_port(), free_port(), free_port()], &mut out).await.unwrap();
    assert_printed(
        out,
        "a claims the job, and b gets AlreadyExists\nc receives the session: Some(\"online\")\n\
         without a, c still reads the owner: Some(\"a\")\n",
    );
}

#[test]
fn every_example_is_short_and_has_a_test() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let mut found = BTreeSet::new();
    for file in fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()) {
        if file.extension().is_some_and(|extension| extension == "rs") {
            let name = file.file_stem().unwrap().to_str().unwrap().to_owned();
            let text = fs::read_to_string(&file).unwrap();
            // An example has one screen, or two if it sets up a whole cluster.
            let limit = if ["cluster", "raft_loop"].contains(&name.as_str()) { 130 } else { 60 };
            assert!(text.lines().count() < limit, "{name} has {limit} lines or more");
            found.insert(name);
        }
    }
    assert_eq!(found, NAMES.iter().map(ToString::to_string).collect());
}
