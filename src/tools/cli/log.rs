//! The log of `plimsoll node` on standard error, with a filter and a format.
//!
//! A separate thread writes the lines, so the node never waits for its log. If the reader of standard error
//! is too slow, lines are dropped, and the log reports their number.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use tracing_subscriber::filter::{FilterExt as _, filter_fn};
use tracing_subscriber::fmt;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::registry;
use tracing_subscriber::util::SubscriberInitExt;

use super::args::{LogArgs, LogFormat};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::LOG_LINES_MAX;

/// Log of this process.
///
/// Dropping it waits up to one second until the queued lines are written.
pub struct Log(Lines);

impl Log {
    /// Starts to log the events of this process.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the thread can't be started.
    pub fn start(args: &LogArgs) -> Result<Self> {
        let lines = Lines::start()?;
        let writer = lines.clone();
        let layer = fmt::layer().with_writer(move || writer.clone()).log_internal_errors(false);
        let layer = match args.log_format {
            LogFormat::Text => layer.boxed(),
            LogFormat::Json => layer.json().flatten_event(true).boxed(),
        };
        // The events of libraries are left out: those of HTTP/2 contain tokens and keys.
        let is_own = filter_fn(|metadata| metadata.target().starts_with("plimsoll"));
        // This fails only if the process has already started a log, in which case the first one remains
        // active.
        let _ = registry().with(layer.with_filter(args.log.clone().and(is_own))).try_init();
        Ok(Self(lines))
    }

    /// Appends text to the log as it is, without a timestamp or level.
    pub fn write_raw(&self, text: &str) {
        let mut lines = self.0.clone();
        // `Lines` accepts every write, so this can't fail.
        let _ = lines.write_all(text.as_bytes());
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let (done, is_done) = sync_channel(1);
        // The thread runs as long as the process, so it is still there to answer.
        if self.0.queue.try_send(Item::Flush(done)).is_ok() {
            let _ = is_done.recv_timeout(FLUSH_TIME);
        }
    }
}

/// Queue of lines to write. Clones share it.
#[derive(Clone)]
struct Lines {
    queue: SyncSender<Item>,
    dropped: Arc<AtomicU64>,
}

enum Item {
    Line(Vec<u8>),
    Flush(SyncSender<()>),
}

impl Lines {
    fn start() -> Result<Self> {
        let (queue, items) = sync_channel(LOG_LINES_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&dropped);
        let thread = std::thread::Builder::new().name("log".to_owned());
        thread
            .spawn(move || write_queued_lines(&items, &counter, io::stderr()))
            .map_err(|error| Error::unavailable(format!("cannot start the log thread: {error}")))?;
        Ok(Self { queue, dropped })
    }
}

/// Writes queued lines until all senders are dropped. Errors are ignored: if standard error is closed, the
/// lines are lost.
fn write_queued_lines(items: &Receiver<Item>, dropped: &AtomicU64, mut to: impl Write) {
    while let Ok(item) = items.recv() {
        let count = dropped.swap(0, Ordering::Relaxed);
        if count > 0 {
            let _ =
                writeln!(to, "{count} log lines were dropped: standard error was not read in time");
        }
        match item {
            Item::Line(line) => drop(to.write_all(&line)),
            Item::Flush(done) => {
                let _ = to.flush();
                let _ = done.try_send(());
            }
        }
    }
}

/// Each call of `write` receives one complete event.
impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(Item::Line(bytes.to_vec())).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Maximum time to wait at shutdown until the queued log lines are written.
const FLUSH_TIME: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_not_read_in_time_are_dropped_and_counted() {
        let (queue, items) = sync_channel(2);
        let mut lines = Lines { queue, dropped: Arc::default() };
        let dropped = Arc::clone(&lines.dropped);
        for number in 0..5 {
            lines.write_all(format!("{number}\n").as_bytes()).unwrap();
        }
        drop(lines);
        let mut written = Vec::new();
        write_queued_lines(&items, &dropped, &mut written);
        // The queue held two lines. The count of dropped lines comes first.
        let expected = "3 log lines were dropped: standard error was not read in time\n0\n1\n";
        assert_eq!(String::from_utf8(written).unwrap(), expected);
    }
}
