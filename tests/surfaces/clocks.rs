//! Real processes on a computer that sleeps, or whose clock is set.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::process::Command;

use tempfile::TempDir;

use crate::support::program::{PLIMSOLL, plimsoll};

const PRELUDE: &str = r#"
    local store, time = require("store"), require("time")
    local raft = assert(store.get("app:deployments"))
    local function move(clock, seconds)
        io.open("new", "w"):write(seconds):close()
        assert(os.rename("new", clock))
    end
    local function lasts_an_hour(entry)
        local left = entry.expires_at - time.now()
        assert(3500 < left and left < 3602, left)
    end
"#;

/// A folder in which processes see the clocks of `clocks.c`.
struct Computer(TempDir);

impl Computer {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/surfaces/clocks.c");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", "clocks.so", source]).current_dir(&folder);
        assert!(compiler.status().unwrap().success());
        Self(folder)
    }

    fn save(&self, name: &str, script: &str) {
        std::fs::write(self.0.path().join(name), format!("{PRELUDE}{script}")).unwrap();
    }

    fn run(&self, script: &str) {
        self.save("main.lua", script);
        let mut command = plimsoll(&self.0, &["run", "main.lua"]);
        command.env("PROGRAM", PLIMSOLL);
        let output = command.env("LD_PRELOAD", "./clocks.so").output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
fn sleep_counts_in_every_store_and_for_locks() {
    Computer::new().run(
        r#"local stores = {}
        for _, name in ipairs({ "cache", "records", "deployments", "sessions" }) do
            stores[name] = assert(store.get("app:" .. name))
            assert(stores[name]:set("hour", 1, 3600))
            assert(stores[name]:set("day", 1, 86400))
        end
        local locks = { assert(raft:lock("job")), (assert(stores.cache:lock("job"))) }
        move("slept", 8 * 3600)
        for _, lock in ipairs(locks) do assert(not lock:is_held()) end
        for name, it in pairs(stores) do
            assert(it:has("hour") == false and it:has("day"), name)
            lasts_an_hour(assert(it:put("new", 1, { ttl = 3600 })))
        end"#,
    );
}

#[test]
fn entries_last_their_ttl_after_the_clock_was_set() {
    let reads = r#"
        lasts_an_hour(assert(raft:entry("before")))
        lasts_an_hour(assert(raft:list({ prefix = "after" })).items[1])
    "#;
    let writes = r#"
        local watch = assert(raft:watch({ prefix = "after" }))
        lasts_an_hour(assert(raft:put("after", 1, { ttl = 3600 })))
        lasts_an_hour(assert(watch:next(30)).events[1].entry)
    "#;
    for seconds in [86_400, -86_400] {
        let computer = Computer::new();
        computer.save("client.lua", &[reads, writes].concat());
        computer.run(&format!(
            r#"assert(raft:set("before", 1, 3600))
            move("stepped", {seconds})
            {writes} {reads}
            assert(os.execute('"$PROGRAM" run client.lua'))"#
        ));
        // The first reads come from the files, and the last ones from a restarted node.
        computer.run(&[reads, writes, reads].concat());
    }
}

#[test]
fn downtime_counts_after_the_clock_was_set() {
    let computer = Computer::new();
    computer
        .run(r#"assert(raft:set("k", 1)) move("stepped", 86400) assert(raft:set("k", 1, 3600))"#);
    computer.run(
        r#"assert(raft:has("k"))
        move("slept", 3602)
        assert(raft:has("k") == false)
        assert(raft:put("k", 2, { only_if_absent = true }))"#,
    );
}

#[test]
fn memory_store_reports_deadlines_by_the_clock_that_was_set() {
    Computer::new().run(
        r#"local cache = assert(store.get("app:cache"))
        assert(cache:set("before", 1, 3600))
        local watch = assert(cache:watch({}))
        for _, seconds in ipairs({ 86400, -86400 }) do
            move("stepped", seconds)
            lasts_an_hour(assert(cache:entry("before")))
            lasts_an_hour(assert(cache:list({})).items[1])
            lasts_an_hour(assert(cache:put("after", 1, { ttl = 3600 })))
            lasts_an_hour(assert(watch:next(30)).events[1].entry)
        end"#,
    );
}

#[test]
fn kv_follows_a_clock_that_was_set_right() {
    Computer::new().run(
        r#"local kv = KV.namespace("a")
        move("stepped", 7200)
        kv:put("at", "old")
        move("stepped", 0)
        kv:put("at", "new", { expiration = time.now() + 3600 })
        kv:put("after", "new", { expirationTtl = 3600 })
        assert(kv:get("at") == "new" and kv:get("after") == "new")
        move("slept", 3602)
        assert(#kv:list().keys == 0)"#,
    );
}

#[test]
fn crdt_store_follows_a_clock_that_was_set_right() {
    let computer = Computer::new();
    let open = r#"local sessions = assert(store.get("app:sessions"))"#;
    let write = r#"lasts_an_hour(assert(sessions:put("after", 1, { ttl = 3600 })))"#;
    computer.run(&format!(
        r#"{open}
        assert(sessions:set("before", 1))
        move("stepped", 86400)
        time.sleep(2)
        move("stepped", 0)
        {write}
        assert(sessions:has("after"))"#
    ));
    computer.run(&format!(
        r#"{open}
        move("stepped", 86400)
        assert(sessions:has("after") == false)
        move("stepped", 0)
        assert(sessions:has("after"))
        {write}
        move("stepped", -86400)
        {write}"#
    ));
}

#[test]
fn update_keeps_the_deadline_when_the_clock_is_set_during_it() {
    let updates = r#"
        for _, it in ipairs({ raft, (assert(store.get("app:cache"))) }) do
            assert(it:set("n", 1, 3600))
            for _, seconds in ipairs({ 86400, -86400, 0 }) do
                assert(it:update("n", function(n)
                    move("stepped", seconds)
                    return n + 1
                end))
                lasts_an_hour(it:entry("n"))
            end
            assert(it:get("n") == 4)
        end
    "#;
    let computer = Computer::new();
    computer.save("client.lua", updates);
    computer.run(&format!(r#"{updates} assert(os.execute('"$PROGRAM" run client.lua'))"#));
}

#[test]
fn import_with_a_clock_that_is_ahead_skips_no_live_entry() {
    Computer::new().run(
        r#"
        assert(raft:set("old", 1))
        assert(os.execute("mkdir ahead && cp clocks.so ahead && echo 7200 >ahead/stepped"))
        local import = io.popen('cd ahead && "$PROGRAM" import deployments - --folder ../.plimsoll', "w")
        for key, seconds in pairs({ live = 3600, old = -60 }) do
            import:write(('{"key":"%s","value":2,"expires_at":%d}\n'):format(key, os.time() + seconds))
        end
        assert(import:close())
        lasts_an_hour(assert(raft:entry("live")))
        assert(raft:get("old") == 1)
        "#,
    );
}

#[test]
fn commands_warn_until_data_from_the_future_is_repaired() {
    let computer = Computer::new();
    computer.run(r#"move("stepped", 86400) assert(raft:set("k", 1))"#);
    let said = |words: &[&str]| crate::support::program::run(&computer.0, words).stderr;
    for expected in [1, 0] {
        for words in [&["has", "app:deployments", "k"][..], &["set", "app:deployments", "k", "v"]] {
            assert_eq!(said(words).matches("repair-clock").count(), expected, "{words:?}");
        }
        said(&["repair-clock"]);
    }
}
