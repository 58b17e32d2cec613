//! Signals that stop a command. Commands that have to clean up wait for them.

#[cfg(unix)]
use super::inherited::ignores_hangup;

/// A signal that asks the process to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// Ctrl-C on the terminal.
    Interrupt,
    /// Signal of `kill` and of service managers.
    Terminate,
    /// The terminal was closed.
    Hangup,
}

impl StopSignal {
    /// Waits for the next signal.
    ///
    /// Polling this future installs signal handlers, so the signals no longer kill the process.
    /// Under `nohup`, SIGHUP stays ignored.
    pub async fn received() -> Self {
        #[cfg(unix)]
        {
            use tokio::signal::unix::{SignalKind, signal};
            let hangup = async {
                // A handler would override the setting of `nohup`.
                let hangup =
                    if ignores_hangup() { None } else { signal(SignalKind::hangup()).ok() };
                match hangup {
                    Some(mut hangup) => hangup.recv().await,
                    None => std::future::pending().await,
                }
            };
            if let Ok(mut terminate) = signal(SignalKind::terminate()) {
                return tokio::select! {
                    _ = terminate.recv() => Self::Terminate,
                    _ = tokio::signal::ctrl_c() => Self::Interrupt,
                    _ = hangup => Self::Hangup,
                };
            }
        }
        // If the system provides no signal handlers, the process runs until it is killed.
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
        Self::Interrupt
    }

    /// Waits for a second stop signal, with which the user aborts a running cleanup.
    ///
    /// Hangups do not count, because a closed terminal may send several.
    pub async fn received_again() -> Self {
        loop {
            match Self::received().await {
                Self::Hangup => {}
                signal => return signal,
            }
        }
    }

    /// Returns the text for this signal in log lines.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Interrupt => "interrupted",
            Self::Terminate => "terminated",
            Self::Hangup => "terminal closed",
        }
    }

    /// Returns the exit code that shells report for a process that this signal ended: 128 plus the signal
    /// number.
    pub const fn exit_code(self) -> u8 {
        match self {
            Self::Interrupt => 130,
            Self::Terminate => 143,
            Self::Hangup => 129,
        }
    }
}

/// Makes writes beyond the file size limit (`ulimit -f`) fail, as on a full disk.
///
/// By default, the signal SIGXFSZ ends the process.
pub fn ignore_file_size_signal() {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        // The signal handler remains installed after the stream is dropped.
        drop(signal(SignalKind::from_raw(SIGXFSZ)));
    }
}

/// Number of SIGXFSZ on Linux for x86 and ARM, on macOS and on the BSDs.
#[cfg(unix)]
const SIGXFSZ: i32 = 25;
