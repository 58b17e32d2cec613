//! Runs the command of `plimsoll lock` on Unix, through a [supervisor](super::supervisor).

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

pub use super::signals::Signals;
use super::supervisor::{self, Order};
use super::{TIME_TO_STOP, TOKEN_VARIABLE};
use crate::adapters::boot_clock;
use crate::adapters::process_end::Witness;
use crate::stores::store::Lock;

/// Time between two orders to the supervisor. It is well below [`TIME_TO_STOP`].
const ORDER_PERIOD: Duration = Duration::from_millis(500);

/// Runs a command until it ends, and stops it if the lock is lost.
///
/// Returns its exit code, or None if the supervisor was killed.
pub async fn run(
    command: &[OsString],
    lock: &Lock,
    witness: Option<&Witness>,
    signals: &mut Signals,
) -> io::Result<Option<u8>> {
    let (mut orders, far_end) = UnixStream::pair()?;
    orders.set_nonblocking(true)?;
    fcntl_setfd(&far_end, FdFlags::empty())?;

    // The link also works if the program's file was replaced during the wait for the lock.
    let own_program = match PathBuf::from("/proc/self/exe") {
        link if link.exists() => link,
        _ => std::env::current_exe()?,
    };
    let mut supervisor = Command::new(own_program)
        .arg0("plimsoll")
        .args([supervisor::COMMAND, &far_end.as_raw_fd().to_string()])
        .args(command)
        .env(TOKEN_VARIABLE, lock.token().to_string())
        .envs(witness.map(|it| (supervisor::FOLDER_VARIABLE, &it.data_folder)))
        .envs(witness.and_then(Witness::name).map(|name| (supervisor::HOLDER_VARIABLE, name)))
        .spawn()?;
    drop(far_end);
    let id = supervisor.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let id = id.expect("a process has an id until it is awaited");

    loop {
        let is_held = lock.is_held();
        // The clocks are read in the order in which a pause between them makes the result earlier.
        let now = boot_clock::now();
        let kill_in = (lock.held_until() + TIME_TO_STOP).saturating_duration_since(Instant::now());
        let order = Order { is_held, kill_at: now + kill_in };
        // If this fails, the supervisor has ended, or kills the command for lack of orders.
        _ = orders.write_all(&order.to_bytes());
        tokio::select! {
            status = supervisor.wait() => {
                let status = status?;
                let was_killed = status.signal() == Some(Signal::KILL.as_raw());
                let code = supervisor::exit_code(status);
                signals.handle_end_of_command(code);
                return Ok((!was_killed).then_some(code));
            }
            signal = signals.next() => {
                _ = kill_process(id, signal);
            }
            _ = lock.lost(), if is_held => {}
            () = sleep(ORDER_PERIOD) => {}
        }
    }
}
