//! `plimsoll explore`. In the files of `tests/explore`, the name of a test starts with its verdict.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;

use tempfile::{NamedTempFile, tempdir};

use crate::support::program::{Ran, finish, plimsoll, run};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const VISITS: &str = include_str!("../../examples/visits.lua");

fn explore(file: &str, bug: Option<&str>) -> Ran {
    let mut command = plimsoll(ROOT, &["explore", file]);
    finish(command.envs(bug.map(|bug| ("PLIMSOLL_MUTANT", bug))), b"")
}

fn explore_text(source: &str, bug: Option<&str>) -> Ran {
    let folder = tempdir().unwrap();
    let file = folder.path().join("test.lua");
    fs::write(&file, source).unwrap();
    explore(file.to_str().unwrap(), bug)
}

fn check_verdicts(file: &str, bug: Option<&str>) -> Result<String, String> {
    let ran = explore(&format!("tests/explore/{file}.lua"), bug);
    let titles = Vec::from_iter(ran.stdout.lines().filter(|line| !line.starts_with(' ')));
    assert!(titles.len() > 8 && ran.stderr.is_empty(), "{ran:?}");
    let is_wrong =
        |title: &&&str| !title.contains(&format!(": [{}] ", title.split(':').next().unwrap()));
    match titles.iter().find(is_wrong) {
        Some(title) => Err(format!("{title}\n{}", ran.stdout)),
        None => Ok(ran.stdout),
    }
}

fn check_hazards(bug: Option<&str>) -> Result<(), String> {
    let text = check_verdicts("hazards", bug)?;
    let limits = ["cut: the loop at hazards.lua:12", "uncaught after a fault: NotFound"];
    limits.iter().all(|line| text.contains(line)).then_some(()).ok_or(text)
}

/// Enumerates the orders of the remaining calls of each actor.
fn orders(calls: [u8; 3], order: &str, preemptions: usize) -> BTreeSet<String> {
    let mut all = BTreeSet::from_iter((calls == [0; 3]).then(|| order.to_owned()));
    let last = order.bytes().last().map(|digit| usize::from(digit - b'0'));
    for actor in (0..3).filter(|actor| calls[*actor] > 0) {
        let preempts = last.is_some_and(|last| last != actor && calls[last] > 0);
        if let Some(left) = preemptions.checked_sub(preempts.into()) {
            let mut rest = calls;
            rest[actor] -= 1;
            all.extend(orders(rest, &format!("{order}{actor}"), left));
        }
    }
    all
}

fn check_orders(bug: Option<&str>) -> Result<(), String> {
    for preemptions in [0, 1, 2, 9] {
        let source = format!(
            r#"local db = require("store").get("app:deployments")
            require("explore").test("orders", {{faults = 0, preemptions = {preemptions}}}, function(t)
              for actor, calls in ipairs {{3, 2, 2}} do
                t:actor(actor, function() for n = 1, calls do db:set("k", n) io.write(actor - 1) end end)
              end
              t:run()
              io.write("\n"):flush()
            end)"#
        );
        let (text, expected) =
            (explore_text(&source, bug).stdout, orders([3, 2, 2], "", preemptions));
        let tried = BTreeSet::from_iter(text.lines().filter(|it| it.len() == 7).map(str::to_owned));
        if tried != expected || !text.contains(&format!("holds: orders ({} runs)", expected.len()))
        {
            return Err(format!("not {} orders: {text}", expected.len()));
        }
    }
    Ok(())
}

fn check_histories(bug: Option<&str>) -> Result<(), String> {
    let text = explore("tests/explore/histories.lua", bug).stdout;
    let histories = BTreeSet::from_iter(text.split("\n\n").filter(|it| it.starts_with('{')));
    assert!(
        histories.len() > 50 && text.contains("CONFLICT") && text.contains(r#""unknown""#),
        "{text}"
    );
    histories.into_iter().try_for_each(|history| {
        let ran = finish(&mut plimsoll(ROOT, &["check-history", "-"]), history.as_bytes());
        assert!(ran.code < 2, "{history}\n{ran:?}");
        (ran.code == 0).then_some(()).ok_or(ran.stdout)
    })
}

/// Compares the results and the errors of random programs on each kind of real store and on its model.
fn check_against_real_stores(bug: Option<&str>) -> Result<(), String> {
    let programs = format!("{ROOT}/tests/explore/programs.lua");
    let seed = std::env::var("SEED").unwrap_or_else(|_| "1".to_owned());
    for store in ["app:memory", "app:sql", "app:versioned_sql", "app:raft", "app:crdt"] {
        let folder = tempdir().unwrap();
        fs::write(folder.path().join("stores.yaml"), include_str!("../explore/stores.yaml"))
            .unwrap();
        let transcript = |verb: &str| {
            let mut command = plimsoll(&folder, &[verb, "--config", "stores.yaml", &programs]);
            command.env("STORE", store).env("SEED", &seed).env("PROGRAMS", "20");
            let ran = finish(command.envs(bug.map(|bug| ("PLIMSOLL_MUTANT", bug))), b"");
            assert_eq!(ran.code, 0, "{verb} on {store}: {ran:?}");
            let lines = ran.stdout.lines().filter_map(|line| line.strip_prefix("> "));
            Vec::from_iter(lines.map(str::to_owned))
        };
        let real = transcript("run");
        let model = transcript("explore");
        assert!(real.len() > 800, "{real:?}");
        let length = real.len().max(model.len());
        if let Some(index) = (0..length).find(|index| real.get(*index) != model.get(*index)) {
            let start = real[..index].iter().rposition(|line| line.starts_with("program "));
            let before = real[start.unwrap_or(0)..index].join("\n");
            return Err(format!(
                "{store} differs from its model in {before}\nreal:  {:?}\nmodel: {:?}",
                real.get(index),
                model.get(index)
            ));
        }
    }
    Ok(())
}

#[test]
fn wrong_programs_fail_and_their_fixes_hold() {
    check_verdicts("cases", None).unwrap();
}

#[test]
fn each_fault_has_its_effect_and_no_other() {
    check_verdicts("semantics", None).unwrap();
}

#[test]
fn time_passes_in_calls_and_pauses_but_not_in_a_loop_that_ends_by_itself() {
    check_verdicts("time", None).unwrap();
}

#[test]
fn lock_of_a_crashed_holder_passes_on_at_once_or_at_its_expiry() {
    check_verdicts("crashes", None).unwrap();
}

#[test]
fn lock_of_a_crashed_holder_stays_in_a_cluster_and_in_an_sql_store() {
    let folder = tempdir().unwrap();
    let alone = include_str!("../explore/stores.yaml");
    let with_peers = alone.replace(
        "  raft:\n",
        "  secret_file: secret\n  membership: {bind_addr: 127.0.0.1}\n  raft:\n",
    );
    let source = r#"local db = assert(require("store").get(os.getenv("STORE")))
        require("explore").test("crash", {without = {"pause"}}, function(t)
          local holder = t:actor("holder", function() db:lock("job"):release() end)
          t:run()
          assert(not (db:has("job") and db:lock("job", {wait = 1})), holder.state)
        end)"#;
    fs::write(folder.path().join("test.lua"), source).unwrap();
    for (config, store, code) in
        [(alone, "app:raft", 1), (alone, "app:versioned_sql", 0), (&with_peers, "app:raft", 0)]
    {
        fs::write(folder.path().join("stores.yaml"), config).unwrap();
        let mut command = plimsoll(&folder, &["explore", "--config", "stores.yaml", "test.lua"]);
        let ran = finish(command.env("STORE", store), b"");
        assert_eq!(ran.code, code, "{store} of {config}: {ran:?}");
    }
}

#[test]
fn random_programs_have_the_results_and_errors_of_real_stores() {
    if let Err(difference) = check_against_real_stores(None) {
        panic!("{difference}");
    }
}

#[test]
fn failed_read_of_a_real_cluster_has_the_outcome_of_the_model() {
    // This listener never answers.
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let folder = tempdir().unwrap();
    let membership = format!("{{join_addrs: [\"{}\"]}}", node.local_addr().unwrap());
    let config = include_str!("../explore/stores.yaml").replace(
        "  raft:\n",
        &format!("  secret_file: secret\n  membership: {membership}\n  raft:\n    role: client\n"),
    );
    fs::write(folder.path().join("stores.yaml"), config).unwrap();
    // Only the owner may read a temporary file, as a secret requires.
    let secret = NamedTempFile::new_in(&folder).unwrap();
    fs::write(&secret, "07".repeat(32)).unwrap();
    secret.persist(folder.path().join("secret")).unwrap();
    let source = r#"local function read(id)
          local _, err = assert(require("store").get(id)):has("k")
          if err then io.write(id, " ", tostring(err:details().outcome), " ", tostring(err:retryable()), "\n"):flush() end
        end
        local function read_both() read("app:raft") read("app:crdt") end
        local is_explored, explore = pcall(require, "explore")
        if not is_explored then return read_both() end
        explore.test("reads", function(t) t:actor("a", read_both) t:run() end)"#;
    fs::write(folder.path().join("test.lua"), source).unwrap();
    let errors = |verb| {
        let ran = run(&folder, &[verb, "--config", "stores.yaml", "test.lua"]);
        assert_eq!(ran.code, 0, "{ran:?}");
        let lines = ran.stdout.lines().filter(|line| line.starts_with("app:"));
        BTreeSet::from_iter(lines.map(str::to_owned))
    };
    let real = errors("run");
    assert_eq!(real.len(), 2, "{real:?}");
    assert_eq!(errors("explore"), real);
}

#[test]
fn random_runs_find_an_early_race_of_a_large_test() {
    let source = r#"local db = require("store").get("app:deployments")
        require("explore").test("large", {seconds = 600}, function(t)
          for actor = 1, 4 do
            t:actor(actor, function()
              if actor > 2 and db:set("ready" .. actor, 1) and db:has("ready" .. 7 - actor) then
                local is_there, err = db:has("child")
                if not is_there and not err and db:set("child", 1) then db:increment("children") end
              end
              for line = 1, 6 do db:set(actor .. "/" .. line, 1) end
            end)
          end
          t:run()
          assert(db:get("children") ~= 2)
        end)"#;
    let text = explore_text(source, None).stdout;
    let runs =
        text.strip_prefix("failed: large (").and_then(|it| it.split(' ').next()?.parse().ok());
    assert!(matches!(runs, Some(1_001..=1_600)) && !text.contains("FAULT"), "{text}");
}

#[test]
fn escapes_are_errors_and_cut_loops_are_named() {
    check_hazards(None).unwrap();
}

#[test]
fn orders_are_those_of_a_plain_enumeration() {
    assert_eq!(orders([3, 2, 2], "", 9).len(), 5040 / (6 * 2 * 2));
    check_orders(None).unwrap();
}

#[test]
fn histories_of_the_raft_store_are_linearizable() {
    check_histories(None).unwrap();
}

#[test]
fn concurrent_examples_of_the_manual_hold() {
    check_verdicts("manual", None).unwrap();
}

#[cfg(deliberate_bugs)]
#[test]
fn every_mutant_of_the_scheduler_is_caught() {
    for bug in plimsoll::mutant::EXPLORE.iter().map(|bug| Some(*bug)) {
        let checked = check_orders(bug).and_then(|()| check_histories(bug));
        let checked = checked.and_then(|()| check_verdicts("semantics", bug));
        let checked = checked.and_then(|_| check_verdicts("crashes", bug));
        let checked = checked.and_then(|_| check_verdicts("time", bug));
        let checked = checked.and_then(|_| check_against_real_stores(bug));
        assert!(checked.and_then(|()| check_hazards(bug)).is_err(), "{bug:?} survives");
    }
}

#[cfg(deliberate_bugs)]
#[test]
fn comparison_with_real_stores_catches_a_wrong_model() {
    for bug in ["sql model has versions without their column", "lock takes data for a holder"] {
        let difference = check_against_real_stores(Some(bug)).unwrap_err();
        assert!(difference.contains("differs from its model"), "{difference}");
    }
}

#[test]
fn story_has_the_clock_readings_of_a_library_only_if_they_matter() {
    let folder = tempdir().unwrap();
    let modules = folder.path().join("lua_modules/share/lua/5.4");
    fs::create_dir_all(&modules).unwrap();
    fs::write(modules.join("stamps.lua"), "return function() return (require('time').now()) end")
        .unwrap();
    let source = r#"local db, time = require("store").get("app:deployments"), require("time")
        local stamp = dofile("lua_modules/share/lua/5.4/stamps.lua")
        require("explore").test("slow", function(t)
          t:actor("a", function()
            local start = time.now()
            for _ = 1, 5 do stamp() end
            db:has("k")
            assert(stamp() < start + 10)
          end)
          t:run()
        end)"#;
    fs::write(folder.path().join("test.lua"), source).unwrap();
    let story = run(&folder, &["explore", "test.lua"]).stdout;
    let readings = Vec::from_iter(story.lines().filter(|line| line.contains("now ->")));
    let [own, late] = readings[..] else { panic!("{story}") };
    assert!(own.contains("test.lua:5") && !story.contains("repeats"), "{story}");
    assert!(late.contains("stamps.lua:1") && late.contains("start + 60.0"), "{story}");
}

#[test]
fn python_file_gets_a_pointer_to_the_decorator() {
    let folder = tempdir().unwrap();
    fs::write(folder.path().join("test.py"), "import plimsoll\n").unwrap();
    let ran = run(&folder, &["explore", "test.py"]);
    assert!(ran.code == 2 && ran.stderr.contains("@plimsoll.explore"), "{ran:?}");
}

#[test]
fn failure_is_told_as_in_the_manual_and_can_be_replayed_and_drawn() {
    let folder = tempdir().unwrap();
    fs::write(folder.path().join("visits.lua"), VISITS).unwrap();
    let ran = run(&folder, &["explore", "visits.lua", "--page", "page.html"]);
    let manual = fs::read_to_string(format!("{ROOT}/docs/explore.md")).unwrap();
    assert!(ran.code == 1 && manual.contains(VISITS) && manual.contains(&ran.stdout), "{ran:?}");
    assert!(fs::read_to_string(folder.path().join("page.html")).unwrap().contains("answer lost"));

    let schedule = ran.stdout.split_whitespace().last().unwrap();
    let replayed = run(&folder, &["explore", "visits.lua", "--replay", schedule]);
    assert!(replayed.stdout.lines().skip(1).eq(ran.stdout.lines().skip(1)), "{replayed:?}");
    assert_eq!(run(&folder, &["explore", "visits.lua", "--replay", "3-0.0"]).code, 2);

    // The versions 0.1.1 and 0.1.2 have printed these schedules.
    for old_schedule in ["3.4", "2-3.4"] {
        let old = run(&folder, &["explore", "visits.lua", "--replay", old_schedule]);
        let text = format!("{}{}", old.stdout, old.stderr);
        assert!(old.code != 0 && text.contains("not a schedule of this release"), "{old:?}");
    }
}

#[test]
fn real_data_is_neither_read_nor_written() {
    let folder = tempdir().unwrap();
    let source = r#"local stores = {require("store").get("app:records"), (require("store").get("app:deployments"))}
        local function write()
          KV.namespace("n"):put("k", "test")
          for _, db in ipairs(stores) do assert(not db:has("k") and db:set("k", "test")) end
        end
        write()
        require("explore").test("\27[31m", {faults = 0}, function(t) t:actor("a", write) t:run() end)"#;
    fs::write(folder.path().join("test.lua"), source).unwrap();
    let ran = run(&folder, &["explore", "test.lua"]);
    assert!(ran.code == 0 && !ran.stdout.contains('\x1b'), "{ran:?}");
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);

    assert_eq!(run(&folder, &["set", "app:records", "k", "real"]).code, 0);
    assert_eq!(run(&folder, &["explore", "test.lua"]).code, 0);
    assert_eq!(run(&folder, &["get", "app:records", "k"]).stdout.trim(), "real");
}

#[test]
fn file_without_a_valid_test_does_not_pass() {
    for (source, cause) in [
        (String::new(), "has no test"),
        (VISITS.replace("faults = 1", "fault = 1"), "fault is not an option"),
        (VISITS.replace("faults = 1", "faults = -1"), "is not a count"),
        (VISITS.replace("faults = 1", "latency = -1"), "is not a time"),
        (VISITS.replace("faults = 1", "without = {'crush'}"), "is not a fault"),
    ] {
        let ran = explore_text(&source, None);
        assert!(ran.code == 2 && ran.stderr.contains(cause), "{ran:?}");
    }
}
