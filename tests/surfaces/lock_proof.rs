//! Tests the proof that the holder of a lock has ended, under emulators and in sandboxes.
//!
//! Each holder and waiter is a script of `plimsoll run`. A *wrapper* is the command that starts it.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::fs;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::support::program::{PLIMSOLL, command, finish, require};
use crate::support::wait::{side_by_side, wait_until};

const NATIVE: &[&str] = &[];
const INVENTED_START: &[&str] = &["LD_PRELOAD=./sandbox.so", "SANDBOX=start"];

/// The variable `BEFORE` names a shell command that runs once the engine is open.
const START: &str = r#"
local jobs = assert(require("store").get("jobs"))
assert(not os.getenv("BEFORE") or os.execute(os.getenv("BEFORE")))
"#;
/// Holds the lock until its input ends, and writes the value of the entry to the file `held`.
const HOLD: &str = r#"
local lock <close> = assert(jobs:lock("k", {ttl = 600}))
assert(io.open("held.new", "w")):write((assert(jobs:get("k")))):close()
assert(os.rename("held.new", "held"))
io.read()
"#;
const WAIT: &str = r#"
local lock <close>, err = jobs:lock("k", {wait = tonumber((...))})
io.write(lock and "entered" or err:kind())
"#;

struct Folder(TempDir);

/// A process that ends with its test.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

impl Folder {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        fs::write(folder.path().join("hold.lua"), [START, HOLD].concat()).unwrap();
        fs::write(folder.path().join("wait.lua"), [START, WAIT].concat()).unwrap();
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/surfaces/lock_proof.c");
        let options = ["-shared", "-fPIC", "-pthread", "-o", "sandbox.so", source];
        assert!(command("cc", &folder, &options).status().unwrap().success());
        Self(folder)
    }

    fn plimsoll(&self, wrapper: &[&str], arguments: &[&str]) -> Command {
        command("env", &self.0, &[wrapper, &[PLIMSOLL, "--folder", "data"], arguments].concat())
    }

    /// Starts a holder, and returns it with the value of its entry.
    fn hold(&self, wrapper: &[&str]) -> (Process, String) {
        let mut holder = self.plimsoll(wrapper, &["run", "hold.lua"]);
        let holder = Process(holder.stdin(Stdio::piped()).spawn().unwrap());
        let held = self.0.path().join("held");
        wait_until("the lock is held", || held.exists());
        (holder, fs::read_to_string(held).unwrap())
    }

    #[track_caller]
    fn assert_kept_out(&self, wrapper: &[&str]) {
        let ran = finish(&mut self.plimsoll(wrapper, &["run", "wait.lua", "0.7"]), b"");
        assert_eq!(ran.stdout, "AlreadyExists", "{wrapper:?}: {ran:?}");
    }

    #[track_caller]
    fn assert_enters(&self, wrapper: &[&str]) {
        let ran = finish(&mut self.plimsoll(wrapper, &["run", "wait.lua", "30"]), b"");
        assert_eq!(ran.stdout, "entered", "{wrapper:?}: {ran:?}");
    }

    /// Leaves the entry of a lock whose label has the scope of this test, and this id and start time.
    fn leave_label(&self, id: u32, start: u64) {
        let (holder, value) = self.hold(NATIVE);
        drop(holder);
        let with_scope = value.rsplitn(3, '.').last().unwrap();
        let value = format!("{with_scope}.{id}.{start}");
        let mut set = self.plimsoll(NATIVE, &["set", "jobs", "k", &value, "--ttl", "600"]);
        assert_eq!(finish(&mut set, b"").code, 0);
    }
}

/// Returns the fields of a process from its state on, as other processes see them.
fn stat(id: u32) -> Vec<String> {
    let text = fs::read_to_string(format!("/proc/{id}/stat")).unwrap();
    text.rsplit_once(')').unwrap().1.split_whitespace().map(str::to_owned).collect()
}

fn start_time(id: u32) -> u64 {
    stat(id)[19].parse().unwrap()
}

/// Returns true if a waiter of 0.1.2 would take the lock from this running holder.
fn misleads_old_waiters(holder: &Process, value: &str) -> bool {
    let id = holder.0.id();
    value.contains("/process:") && !value.ends_with(&format!(".{id}.{}", start_time(id)))
}

#[test]
fn lock_passes_on_while_its_dead_holder_is_a_zombie_and_afterwards() {
    side_by_side([false, true], |is_reaped| {
        let folder = Folder::new();
        let (mut holder, value) = folder.hold(NATIVE);
        assert!(!misleads_old_waiters(&holder, &value), "{value}");
        folder.assert_kept_out(NATIVE);
        holder.0.kill().unwrap();
        if is_reaped {
            holder.0.wait().unwrap();
        }
        folder.assert_enters(NATIVE);
    });
}

/// An emulated holder of 0.1.2 leaves such a label, and so does a holder that was restored.
#[test]
fn running_process_with_another_start_time_is_no_proof() {
    let folder = Folder::new();
    let id = std::process::id();
    folder.leave_label(id, start_time(id) + 1);
    folder.assert_kept_out(NATIVE);
}

#[test]
fn holder_with_an_invented_start_time_writes_no_label() {
    let folder = Folder::new();
    let (_holder, value) = folder.hold(INVENTED_START);
    assert!(!value.contains("/process:"), "{value}");
    folder.assert_kept_out(NATIVE);
}

#[test]
fn holder_runs_until_its_last_thread_has_exited() {
    let folder = Folder::new();
    let mut holder =
        command("env", &folder.0, &["LD_PRELOAD=./sandbox.so", "SANDBOX=thread", "sh"]);
    let mut holder = Process(holder.spawn().unwrap());
    let id = holder.0.id();
    wait_until("the first thread exits", || stat(id)[0] == "Z");
    folder.leave_label(id, start_time(id));
    folder.assert_kept_out(NATIVE);
    holder.0.kill().unwrap();
    folder.assert_enters(NATIVE);
}

#[test]
fn waiter_under_a_filter_of_system_calls_has_no_proof() {
    side_by_side(["SANDBOX=seccomp", "SANDBOX=seccomp,hidden"], |sandbox| {
        let folder = Folder::new();
        let _holder = folder.hold(NATIVE);
        folder.assert_kept_out(&["LD_PRELOAD=./sandbox.so", sandbox]);
    });
}

#[test]
fn supervisor_that_cannot_adopt_orphans_gives_no_proof() {
    let folder = Folder::new();
    // The orphan lives until the test closes the input that it shares with the holder.
    let job = "exec 3<&0; (cat <&3 &); echo $PPID > id.new; mv id.new id; exec sleep 60";
    let sandbox = ["LD_PRELOAD=./sandbox.so", "SANDBOX=orphans"];
    let mut holder = folder.plimsoll(&sandbox, &["lock", "jobs", "k", "--", "sh", "-c", job]);
    let mut holder = Process(holder.stdin(Stdio::piped()).spawn().unwrap());
    let id_file = folder.0.path().join("id");
    wait_until("the job runs", || id_file.exists());
    let supervisor = format!("/proc/{}/cwd", fs::read_to_string(id_file).unwrap().trim());
    holder.0.kill().unwrap();
    wait_until("the supervisor ends", || fs::read_link(&supervisor).is_err());
    folder.assert_kept_out(NATIVE);
}

#[test]
#[ignore = "needs qemu-user"]
fn running_holder_keeps_its_lock_under_qemu() {
    let qemu = format!("qemu-{}", std::env::consts::ARCH);
    let qemu = &[qemu.as_str()][..];
    require(qemu);
    side_by_side([(qemu, qemu), (qemu, NATIVE), (NATIVE, qemu)], |(holder, waiter)| {
        let folder = Folder::new();
        let (holder, value) = folder.hold(holder);
        folder.assert_kept_out(waiter);
        assert!(!misleads_old_waiters(&holder, &value), "{value}");
    });
}

#[test]
#[ignore = "needs unshare and root"]
fn running_holder_keeps_its_lock_across_namespaces() {
    require(&["unshare", "mount", "setpriv"]);
    // The waiter has another group and no capabilities, so `hidepid` applies to it.
    let hide = r#"mount -t proc -o hidepid=2 proc /proc &&
        exec setpriv --regid=1 --clear-groups --bounding-set=-all --inh-caps=-all "$@""#;
    let sandboxes: [&[&str]; 5] = [
        &["unshare", "--pid", "--kill-child", "--mount-proc"],
        // `/proc` stays that of the outer namespace.
        &["unshare", "--pid", "--kill-child"],
        &["unshare", "--time", "--boottime=1000", "--kill-child"],
        &["unshare", "--user", "--map-root-user"],
        &["unshare", "--mount", "sh", "-c", hide, "sh"],
    ];
    side_by_side(sandboxes, |sandbox| {
        for (holder, waiter) in [(sandbox, NATIVE), (NATIVE, sandbox)] {
            let folder = Folder::new();
            let _holder = folder.hold(holder);
            folder.assert_kept_out(waiter);
        }
    });
}

/// The mount comes after the engine has opened, as a restore or a fork would.
#[test]
#[ignore = "needs unshare and root"]
fn process_neither_writes_nor_judges_labels_once_its_boot_id_is_covered() {
    require(&["unshare", "mount"]);
    let cover = "BEFORE=cat /proc/sys/kernel/random/boot_id > boot_id &&
        mount --bind boot_id /proc/sys/kernel/random/boot_id";
    let covered = &[cover, "unshare", "--mount"];
    let (_, value) = Folder::new().hold(covered);
    assert!(!value.contains("/process:"), "{value}");

    let folder = Folder::new();
    drop(folder.hold(NATIVE));
    folder.assert_kept_out(covered);
    folder.assert_enters(&["unshare", "--mount"]);
}
