//! Watches of the remote clients.
//!
//! Each watch runs in a task of its own. To test how watches resume, the client now and then closes
//! the stream of changes, and opens a new one from the last version that it has received.
//!
//! A watch that cannot resume starts over with a new id in the history. The trace and the
//! final checks keep using its first id.

use std::sync::Arc;
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::client::ClientWatch;
use plimsoll::entry::Version;
use plimsoll::error::Error;

use super::{CLIENT_START_MS, RemoteClient, has_reason, is_temporary};
use crate::clients::outside::RemoteWatch;
use crate::production::event_log::EventKind;
use crate::promises::VALID_RESPONSE;
use crate::rng::Rng;

/// Constant that is mixed into a client's seed, so that the random lifetimes of its watches are
/// independent of its other choices.
const WATCH_SEED_SALT: u64 = 1 << 40;
/// Timeout for the start of a watch.
const WATCH_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Delay between the start of one client's watches and those of the next, in milliseconds.
const WATCH_STAGGER_MS: u64 = 53;
/// Time that a watch must go without a key change to count one idle period.
///
/// A simulated client reopens its watch after a random number of idle periods.
const IDLE_PERIOD: Duration = Duration::from_millis(300);
/// Pause between the end of a watch and its restart.
const RESTART_PAUSE: Duration = Duration::from_millis(300);
/// Usual longest time for which a watch is idle before the simulated client reopens it, as a
/// multiple of `IDLE_PERIOD`.
const IDLE_PERIODS_MAX: u64 = 60;

/// Task of a simulated client that watches keys for changes, and records what it receives.
pub(super) struct Watcher {
    owner: Arc<RemoteClient>,
    watch: RemoteWatch,
    /// Id of the watch in the log and in the final checks. Unlike `watch.id`, it never changes.
    id: u64,
    rng: Rng,
}

impl Watcher {
    pub fn new(owner: Arc<RemoteClient>, watch: RemoteWatch) -> Self {
        let rng = Rng::for_purpose(owner.seed, WATCH_SEED_SALT);
        Self { owner, id: watch.id, watch, rng }
    }

    /// Watches keys for changes until the simulation ends. Reopens the watch after each error, and
    /// also at random times.
    pub async fn run(mut self) {
        self.set_progress(None);
        let start_ms = CLIENT_START_MS + u64::from(self.owner.index) * WATCH_STAGGER_MS;
        sleep(Duration::from_millis(start_ms)).await;

        // Open the watch again and again, to test that it resumes without missing a change.
        let mut resume_after = None;
        loop {
            match self.watch_for_a_while(resume_after).await {
                // The cluster has discarded the changes that we missed, so we cannot resume.
                Err(error) if has_reason(&error, "compacted") => {
                    resume_after = None;
                    self.start_over(&error);
                }
                // Faults cause only temporary errors, so any other error is a bug.
                Err(error) if !is_temporary(&error) => self.record_bug(resume_after, &error),
                // Otherwise, resume where the watch left off.
                Ok(()) | Err(_) => resume_after = self.progress(),
            }
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Opens a stream of key changes, and reads from it for a random time.
    ///
    /// If `resume_after` is a version, the stream begins with the first change after that version.
    async fn watch_for_a_while(&mut self, resume_after: Option<Version>) -> Result<(), Error> {
        // Open a stream of the changes to the watched keys.
        let description = format!("watch {}", self.id);
        let RemoteWatch { keyspace, prefix, .. } = &self.watch;
        let open = self.owner.client.watch(keyspace, prefix.clone(), resume_after, WATCH_TIMEOUT);
        let stream = self.owner.await_and_check_timing(&description, WATCH_TIMEOUT, open).await?;

        // A new watch has no last received version yet, so use the stream's starting version.
        self.watch.last.get_or_insert(stream.resume_version());

        // A watch that has started outlasts every outage.
        self.receive_changes(stream).await.inspect_err(|error| {
            if !has_reason(error, "compacted") {
                self.record_bug(resume_after, error);
            }
        })
    }

    /// Receives and records key changes, until the stream has been idle for a random total time.
    async fn receive_changes(&mut self, mut stream: ClientWatch) -> Result<(), Error> {
        // Stop after a random number of periods without a change. They need not be consecutive.
        let mut idle_periods_left = self.rng.between(1, IDLE_PERIODS_MAX);
        // Some streams must outlast the longest outage.
        idle_periods_left *= self.rng.pick(&[1, 1, 4]);
        while idle_periods_left > 0 {
            tokio::select! {
                biased;
                received = stream.next() => {
                    // The cluster's epoch and the change's revision together form its version.
                    let (epoch, change) = received?;
                    self.log(format_args!("receives revision {}", change.revision));

                    // Record the change, to check later that the watch has missed none.
                    let mut state = self.owner.shared.lock();
                    let clients = state.clients_at_current_time();
                    clients.record_remote_change(&mut self.watch, epoch, &change);
                }
                () = sleep(IDLE_PERIOD) => idle_periods_left -= 1,
            }

            // Remember how far we have got, so that the next stream can resume from here.
            self.set_progress(Some(stream.resume_version()));
        }
        Ok(())
    }

    /// Resets the watch, because the cluster has discarded changes that the watch still needed.
    fn start_over(&mut self, cause: &Error) {
        self.owner.shared.lock().clients.restart_remote_watch(&mut self.watch);
        self.set_progress(None);
        self.log(format_args!("starts again: {cause}"));
    }

    fn record_bug(&self, resume_after: Option<Version>, error: &Error) {
        let details = format!(
            "watch {} of client {} resumed after version {resume_after:?} and received: {error}",
            self.id, self.owner.index
        );
        self.owner.shared.lock().record_violation(VALID_RESPONSE.broken(details));
    }

    /// Returns the version up to which the watch has received all changes, or None if it is new.
    fn progress(&self) -> Option<Version> {
        self.owner.shared.lock().watch_versions[&self.id]
    }

    fn set_progress(&self, version: Option<Version>) {
        self.owner.shared.lock().watch_versions.insert(self.id, version);
    }

    fn log(&self, event: std::fmt::Arguments<'_>) {
        let text = format_args!("watch {} of client {} {event}", self.id, self.owner.index);
        self.owner.shared.lock().event_log.add_client_event(EventKind::Normal, text);
    }
}
