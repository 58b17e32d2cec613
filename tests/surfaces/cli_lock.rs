//! Tests `plimsoll lock` and locks in scripts, with the default configuration and no cluster.
#![cfg(unix)]

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use tempfile::TempDir;

use crate::support::program::{PLIMSOLL, command, ended, plimsoll, require, terminal_command};
use crate::support::wait::{side_by_side, wait_until};

const STORE: &str = "app:deployments";

/// Starts a child and an orphan that both ignore SIGTERM, and writes the three process ids.
const STUBBORN: &str = "trap '' TERM; (sleep 60 & echo $! > orphan); sleep 60 &
    echo $$ $! $(cat orphan) > ids.new; mv ids.new ids; wait";

struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn spawn(&self, arguments: &[&str]) -> Child {
        let mut command = plimsoll(&self.0, arguments);
        command.env("PLIMSOLL", PLIMSOLL).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    fn run(&self, arguments: &[&str]) -> (i32, String) {
        finish(self.spawn(arguments))
    }

    /// Runs a shell script under the lock `k`.
    fn lock(&self, options: &[&str], script: &str) -> Child {
        self.spawn(&[&["lock", STORE, "k"], options, &["--", "sh", "-c", script]].concat())
    }

    fn wait_for(&self, file: &str) -> String {
        wait_until(file, || self.0.path().join(file).exists());
        fs::read_to_string(self.0.path().join(file)).unwrap()
    }

    fn is_free(&self) -> bool {
        self.run(&["has", STORE, "k"]) == (1, "false\n".to_owned())
    }

    /// Waits until the processes of [`STUBBORN`] have ended. Only Linux can find the orphan.
    fn wait_for_stubborn_processes(&self) {
        let count = if cfg!(target_os = "linux") { 3 } else { 2 };
        for id in self.wait_for("ids").split_whitespace().take(count) {
            wait_until("a process ends", || !signal("-0", id));
        }
    }
}

/// Returns the exit code, and standard output followed by standard error.
fn finish(child: Child) -> (i32, String) {
    let ran = ended(child);
    (ran.code, ran.stdout + &ran.stderr)
}

fn signal(signal: &str, id: impl ToString) -> bool {
    let kill = format!("kill {signal} {}", id.to_string());
    Command::new("sh").args(["-c", &kill]).output().unwrap().status.success()
}

#[test]
fn command_gets_a_growing_token_and_the_streams_and_sets_the_exit_code() {
    let folder = Folder::new();
    let mut tokens = Vec::new();
    for (end, expected_code) in [("exit 0", 0), ("exit 7", 7), ("kill -9 $$", 137)] {
        let mut child = folder.lock(&[], &format!("cat; echo $PLIMSOLL_FENCING_TOKEN >&2; {end}"));
        child.stdin.take().unwrap().write_all(b"token ").unwrap();
        let (code, text) = finish(child);
        assert_eq!(code, expected_code, "{text}");
        tokens.push(text.strip_prefix("token ").unwrap().trim().parse::<u64>().unwrap());
        assert!(folder.is_free());
    }
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn bad_input_runs_nothing_and_leaves_no_lock() {
    let folder = Folder::new();
    for (arguments, expected_code, expected_text) in [
        (&[STORE, "k", "--", "./missing"][..], 127, "\"./missing\" can't be started"),
        (&[STORE, "k", "--", "/"], 126, "can't be started"),
        (&[STORE, "k"], 2, "<COMMAND>"),
        (&[STORE, "--", "touch", "ran"], 2, "<KEY>"),
        (&[STORE, "", "--", "touch", "ran"], 2, "the key is empty"),
        (&[STORE, "k", "--ttl", "", "--", "touch", "ran"], 2, "write seconds"),
        (&[STORE, "k", "--wait=", "--", "touch", "ran"], 2, "write seconds"),
        (&[STORE, "k", "--ttl", "0", "--", "touch", "ran"], 2, "100ms or more"),
        (&[STORE, "k", "--wait", "-1", "--", "touch", "ran"], 2, "a positive number"),
        (&["app:cache", "k", "--", "touch", "ran"], 2, "would lock out nobody"),
        (&["app:records", "k", "--", "touch", "ran"], 2, "has no locks"),
        (&["kv:jobs", "k", "--", "touch", "ran"], 2, "has no locks"),
    ] {
        let (code, text) = folder.run(&[&["lock"], arguments].concat());
        assert!(code == expected_code && text.contains(expected_text), "{arguments:?} {text}");
    }
    assert!(folder.is_free() && !folder.0.path().join("ran").exists());
}

#[test]
fn commands_in_one_folder_exclude_each_other_only_on_the_same_key() {
    let folder = Folder::new();
    let holder =
        folder.lock(&[], "$PLIMSOLL set app:deployments a 1 && touch held; cat; touch done");
    folder.wait_for("held");
    let (code, text) = finish(folder.lock(&["--wait", "0"], "true"));
    assert!(code == 1 && text.contains("someone else holds it"), "{text}");
    assert_eq!(finish(folder.lock(&["--wait", "0.2", "--conflict-exit-code", "9"], "true")).0, 9);
    assert_eq!(folder.run(&["lock", STORE, "other", "--wait", "0", "--", "true"]).0, 0);

    let (waiter, interrupted) = (folder.lock(&[], "test -e done"), folder.lock(&[], "echo ran"));
    sleep(Duration::from_secs(2));
    signal("-INT", interrupted.id());
    let output = interrupted.wait_with_output().unwrap();
    assert_eq!((output.status.signal(), output.stdout), (Some(libc::SIGINT), Vec::new()));
    assert_eq!((finish(holder).0, finish(waiter).0), (0, 0));
}

#[test]
fn signals_reach_the_command_and_the_lock_outlasts_its_cleanup() {
    let folder = Folder::new();
    for name in ["TERM", "INT", "USR1"] {
        let trap = format!("trap '$PLIMSOLL has app:deployments k; exit 5' {name}");
        let child = folder.lock(&[], &format!("{trap}; touch {name}; while :; do sleep 0.1; done"));
        folder.wait_for(name);
        signal(&format!("-{name}"), child.id());
        assert_eq!(finish(child), (5, "true\n".to_owned()));
        assert!(folder.is_free());
    }
}

#[cfg(target_os = "linux")]
#[test]
fn program_of_a_terminated_shell_ends_before_the_release() {
    let folder = Folder::new();
    let child = folder.lock(&[], "sleep 60 >&- 2>&- & echo $! > id.new; mv id.new id; wait");
    let id = folder.wait_for("id");
    signal("-TERM", child.id());
    assert_eq!(finish(child).0, 143);
    assert!(!signal("-0", id.trim()));
}

#[test]
fn lost_lock_stops_all_processes_of_the_command() {
    let folder = Folder::new();
    let child = folder.lock(&[], STUBBORN);
    folder.wait_for("ids");
    assert_eq!(folder.run(&["set", STORE, "k", "other"]).0, 0);
    folder.wait_for_stubborn_processes();
    let (code, text) = finish(child);
    assert!(code == 75 && text.contains("is lost"), "{text}");
    assert_eq!(folder.run(&["get", STORE, "k"]).1, "other\n");
}

#[test]
fn command_does_not_outlive_a_killed_or_paused_holder() {
    for (name, expected_code) in [("-KILL", -1), ("-STOP", 75)] {
        let folder = Folder::new();
        let child = folder.lock(&["--ttl", "5"], STUBBORN);
        folder.wait_for("ids");
        signal(name, child.id());
        folder.wait_for_stubborn_processes();
        assert!(!folder.is_free(), "the processes end before the entry");
        signal("-CONT", child.id());
        assert_eq!(finish(child).0, expected_code);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn program_in_another_group_does_not_outlive_a_killed_or_paused_job() {
    let setsid = b"#include <unistd.h>
        int main(int count, char **words) { return setsid() < 0 || execvp(words[1], words + 1); }";
    side_by_side([("-KILL", -1), ("-TSTP", 75), ("-STOP", 75)], |(name, expected_code)| {
        let folder = Folder::new();
        fs::write(folder.0.path().join("stubborn"), STUBBORN).unwrap();
        let mut compiler = command("cc", &folder.0, &["-o", "setsid", "-xc", "-"]);
        assert_eq!(crate::support::program::finish(&mut compiler, setsid).code, 0);
        let child = folder.lock(&["--ttl", "5"], "./setsid sh stubborn; true");
        let group = format!("-{}", child.id());
        folder.wait_for("ids");
        assert!(signal(name, &group));
        folder.wait_for_stubborn_processes();
        assert!(!folder.is_free(), "the processes end before the entry");
        signal("-CONT", &group);
        assert_eq!(finish(child).0, expected_code);
    });
}

#[test]
fn each_signal_arrives_once_from_the_group_or_from_the_holder() {
    let folder = Folder::new();
    let script = "trap 'echo >> count' TERM; trap 'exit 0' USR1; : > count
        while test -e count; do sleep 0.1 & wait; done";
    let child = folder.lock(&[], script);
    let (holder, group) = (child.id().to_string(), format!("-{}", child.id()));
    for (sent, target) in [&group, &holder, &group, &group, &holder].into_iter().enumerate() {
        assert_eq!(folder.wait_for("count").len(), sent);
        // A paused holder passes its copy on late, so that the system can't merge the two.
        signal("-STOP", &holder);
        signal("-TERM", target);
        sleep(Duration::from_millis(200));
        signal("-CONT", &holder);
        wait_until("the signal arrives", || folder.wait_for("count").len() > sent);
        sleep(Duration::from_secs(1));
    }
    signal("-USR1", holder);
    assert_eq!((finish(child).0, folder.wait_for("count").len()), (0, 5));
}

#[cfg(target_os = "linux")]
#[test]
fn program_of_a_shell_gets_the_sigterm_of_its_group_once() {
    let folder = Folder::new();
    let script = "trap 'sleep 0.5; exit 3' TERM
        (trap 'echo >> count' TERM; : > count; while test -e count; do sleep 0.1 & wait; done) & wait";
    let child = folder.lock(&[], script);
    folder.wait_for("count");
    signal("-TERM", format!("-{}", child.id()));
    assert_eq!((finish(child).0, folder.wait_for("count").len()), (3, 1));
}

#[test]
#[ignore = "needs bash"]
fn ctrl_c_stops_the_surrounding_script_after_the_release() {
    require(&["bash"]);
    let folder = Folder::new();
    let script = "$0 lock app:deployments k -- sh -c ': > up; exec sleep 60'; touch next";
    let (mut pty, pts) = pty_process::blocking::open().unwrap();
    let mut child =
        terminal_command("bash", &folder.0, &["-c", script, PLIMSOLL]).spawn(pts).unwrap();
    folder.wait_for("up");
    pty.write_all(b"\x03").unwrap();
    child.wait().unwrap();
    assert!(folder.is_free() && !folder.0.path().join("next").exists());
}

/// The holder is paused, so only the supervisor can notice that the boot clock has jumped.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[test]
fn sleep_of_the_computer_counts_for_the_supervisor() {
    let folder = Folder::new();
    let clock = r#"#include <sys/syscall.h>
        #include <time.h>
        #include <unistd.h>
        int clock_gettime(clockid_t clock, struct timespec *time) {
            int result = syscall(SYS_clock_gettime, clock, time);
            if (clock == CLOCK_BOOTTIME && !access("slept", F_OK)) time->tv_sec += 3600;
            return result;
        }"#;
    fs::write(folder.0.path().join("clock.c"), clock).unwrap();
    let script = r#"cc -shared -fPIC -o clock.so clock.c && export LD_PRELOAD=./clock.so &&
        exec "$0" lock app:deployments k --ttl 600 -- sh -c "$1""#;
    let child = command("sh", &folder.0, &["-c", script, PLIMSOLL, STUBBORN]).spawn().unwrap();
    folder.wait_for("ids");
    signal("-STOP", child.id());
    fs::write(folder.0.path().join("slept"), "").unwrap();
    folder.wait_for_stubborn_processes();
    signal("-CONT", child.id());
    assert_eq!(finish(child).0, 75);
}

#[test]
fn command_stops_when_the_data_folder_is_moved_away() {
    let folder = Folder::new();
    let (code, text) =
        finish(folder.lock(&["--ttl", "600"], "sleep 2; mv .plimsoll away; sleep 40"));
    assert!(code == 75 && text.contains("is lost"), "{text}");
}

#[test]
fn command_keeps_the_terminal_and_gets_ctrl_c_once() {
    let folder = Folder::new();
    let script = "trap 'echo caught' INT; test -t 1 && read line && touch \"$line\"
        for i in 1 2 3 4 5 6 7 8 9 10; do sleep 0.1 & wait; done; until read line; do :; done";
    let (mut pty, pts) = pty_process::blocking::open().unwrap();
    let mut child =
        terminal_command(PLIMSOLL, &folder.0, &["lock", STORE, "k", "--", "sh", "-c", script])
            .spawn(pts)
            .unwrap();
    pty.write_all(b"typed\n").unwrap();
    folder.wait_for("typed");
    pty.write_all(b"\x03").unwrap();
    sleep(Duration::from_secs(1));
    pty.write_all(b"end\n").unwrap();

    // The terminal of a program that has ended answers with an error.
    let mut shown = Vec::new();
    _ = pty.read_to_end(&mut shown);
    let shown = String::from_utf8_lossy(&shown);
    assert_eq!(shown.matches("caught").count(), 1, "{shown}");
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn script_keeps_its_lock_while_it_computes_and_releases_it_at_the_end() {
    let script = r#"
        local jobs = require("store").get("app:deployments")
        do
            local lock <close> = assert(jobs:lock("k", {ttl = 4}))
            local stop = os.time() + 6
            repeat until os.time() >= stop
            assert(lock:is_held() and lock:lost(0.1) == nil and math.type(lock:token()) == "integer")
            assert(select(2, jobs:lock("k", {wait = 0})):kind() == errors.ALREADY_EXISTS)
        end
        assert(not jobs:has("k"))
        assert(not pcall(function() local lock <close> = jobs:lock("k") error("failed") end))
        assert(not jobs:has("k"))
        string.gsub("x", ".", function() local lock <close> = jobs:lock("k") end)

        local lock = assert(jobs:lock("k"))
        jobs:delete("k")
        assert(lock:lost():details().reason == "removed" and not lock:is_held())
        assert(select(2, lock:release()):kind() == errors.CONFLICT)
        for _, options in ipairs{{ttl = 0}, {ttl = ""}, {wait = -1}, {timeout = 1}} do
            assert(select(2, jobs:lock("k", options)):kind() == errors.INVALID)
        end
        forgotten = assert(jobs:lock("k"))
        print(forgotten)"#;
    let folder = Folder::new();
    fs::write(folder.0.path().join("s.lua"), script).unwrap();
    for options in [&[][..], &["--sandbox", "--time", "60s"]] {
        let ended = folder.run(&[&["run"], options, &["s.lua"]].concat());
        assert_eq!(ended, (0, "store.Lock{}\n".to_owned()), "{options:?}");
        assert!(folder.is_free(), "{options:?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn lock_of_a_killed_command_passes_on_only_if_its_supervisor_has_ended_the_job() {
    for (option, kills_supervisor) in
        [("--wait=60", false), ("--wait=60", true), ("--keep-after-crash", false)]
    {
        let folder = Folder::new();
        let job = "echo $PPID $$ > ids.new; mv ids.new ids; exec sleep 600";
        let mut holder = folder.lock(&["--ttl", "600", option], job);
        let ids = folder.wait_for("ids");
        let (supervisor, job) = ids.trim().split_once(' ').unwrap();
        signal("-STOP", supervisor);
        holder.kill().unwrap();
        holder.wait().unwrap();
        let meanwhile = finish(folder.lock(&["--wait", "0"], "true")).0;
        signal(if kills_supervisor { "-KILL" } else { "-CONT" }, supervisor);

        let passes_on = !kills_supervisor && option != "--keep-after-crash";
        let next = folder.lock(
            &["--wait", if passes_on { "60" } else { "1" }],
            &format!("test ! -e /proc/{job} || exit 9"),
        );
        assert_eq!(
            (meanwhile, finish(next).0),
            (1, i32::from(!passes_on)),
            "{option} {kills_supervisor}"
        );
    }
}

#[test]
fn lock_on_data_names_the_mistake() {
    let folder = Folder::new();
    folder.run(&["set", STORE, "k", "100"]);
    let (code, text) = finish(folder.lock(&["--wait", "0"], "true"));
    assert!(code == 1 && text.contains("data that is not a lock"), "{text}");
}
