//! A server process that a run has started with a shell command.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::process::{Child, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::core::types::error::{Error, Result};
use crate::core::types::quote::{shell_path, visible};
use crate::tools::fuzz::process_group::{
    Signal, adopt_orphans, reap_group, shell_command, signal_group, stop_all_groups,
};

/// Number of lines of a server's output that an error shows.
const SHOWN_LOG_LINES: usize = 5;
const LOG_FILE: &str = "output.log";
const LOG_TAIL_BYTES: u64 = 16 << 10;

/// A running server. Dropping it kills the server, and removes its data.
pub struct Server {
    command: String,
    process: Child,
    /// Contains the server's output and its data folder.
    folder: TempDir,
}

impl Server {
    /// Starts a command, in which `{dir}` stands for a new, empty folder.
    pub fn start(command: &str) -> Result<Self> {
        if cfg!(not(unix)) {
            return Err(Error::invalid(
                "--start: this system has no signals; start the server yourself",
            ));
        }
        let start = || {
            let folder = tempfile::Builder::new().prefix("plimsoll-fuzz-").tempdir()?;
            let data_folder = folder.path().join("data");
            fs::create_dir(&data_folder)?;
            let command = command.replace("{dir}", &shell_path(&data_folder));
            Ok(Self { process: spawn(&command, &folder)?, command, folder })
        };
        start().map_err(|error: io::Error| Error::invalid(format!("--start: {error}")))
    }

    pub(super) fn kill_and_restart(&mut self) -> Result<()> {
        self.kill();
        self.process = spawn(&self.command, &self.folder)
            .map_err(|error| Error::unavailable(format!("--start: {error}")))?;
        Ok(())
    }

    pub(super) async fn pause_for(&self, duration: Duration) {
        let groups = stop_all_groups(self.process.id());
        tokio::time::sleep(duration).await;
        for group in groups {
            signal_group(group, Signal::Continue);
        }
    }

    /// Fails with the end of the server's output if the server has ended by itself.
    pub(super) fn check_runs(&mut self) -> Result<()> {
        let Ok(Some(status)) = self.process.try_wait() else { return Ok(()) };
        let last_lines = self.last_lines(SHOWN_LOG_LINES);
        Err(Error::invalid(format!(
            "--start: the server has ended ({status}); it must stay in the foreground. Its last \
             output:\n{last_lines}"
        )))
    }

    /// Returns the end of what the server has printed, also before its restarts.
    pub(super) fn last_lines(&self, count: usize) -> String {
        let mut log = Vec::new();
        _ = File::open(self.folder.path().join(LOG_FILE)).and_then(|mut file| {
            file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES)))?;
            file.take(LOG_TAIL_BYTES).read_to_end(&mut log)
        });
        let lines = log.trim_ascii().split(|byte| *byte == b'\n');
        let lines: Vec<_> = lines.map(|line| visible(line.trim_ascii_end())).collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    /// Stops the server until it is killed.
    pub(super) fn freeze(&self) {
        stop_all_groups(self.process.id());
    }

    fn kill(&mut self) {
        // The id of a shell that has ended may belong to another process, with other children.
        let is_running = matches!(self.process.try_wait(), Ok(None));
        let id = self.process.id();
        let mut groups = if is_running { stop_all_groups(id) } else { vec![id] };
        adopt_orphans(true);
        groups.retain(|group| signal_group(*group, Signal::Kill));
        let _ = self.process.wait();

        // The shell may end before its children, which still hold the server's port and files.
        for _ in 0..500 {
            groups.iter().for_each(|group| reap_group(*group));
            groups.retain(|group| signal_group(*group, Signal::Kill));
            if groups.is_empty() {
                break;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        adopt_orphans(false);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

fn spawn(command: &str, folder: &TempDir) -> io::Result<Child> {
    let log = File::options().create(true).append(true).open(folder.path().join(LOG_FILE))?;
    shell_command(command).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Returns the state letter of a process: `T` if it is stopped, and `Z` if it has ended.
    fn state(process_id: &str) -> char {
        let stat = fs::read_to_string(format!("/proc/{process_id}/stat")).unwrap_or_default();
        stat.rsplit_once(") ").and_then(|(_, fields)| fields.chars().next()).unwrap_or('Z')
    }

    async fn wait_until(condition: impl Fn() -> bool) {
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        while !condition() {
            assert!(std::time::Instant::now() < deadline, "the condition does not come true");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn signals_reach_a_child_with_a_process_group_of_its_own() {
        // `timeout` starts a process group.
        let server = Server::start("timeout 100 sh -c 'echo $$; exec sleep 100' & wait").unwrap();
        let log = || fs::read_to_string(server.folder.path().join(LOG_FILE)).unwrap();
        wait_until(|| log().ends_with('\n')).await;
        let child = log().trim().to_owned();

        tokio::select! {
            () = server.pause_for(Duration::from_secs(100)) => unreachable!("the wait is shorter"),
            () = wait_until(|| state(&child) == 'T') => {}
        }
        server.pause_for(Duration::ZERO).await;
        wait_until(|| state(&child) == 'S').await;
        drop(server);
        assert!(!fs::exists(format!("/proc/{child}")).unwrap(), "the child is a zombie");
    }
}
