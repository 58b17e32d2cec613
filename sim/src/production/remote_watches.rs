//! Watches of the clients in [`super::remote_clients`].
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

use super::event_log::EventKind;
use super::remote_clients::{CLIENT_START_MS, RemoteClient, has_reason, is_temporary};
use crate::clients::outside::RemoteWatch;
use crate::promises::VALID_RESPONSE;
use crate::rng::Rng;

/// Arbitrary constant that is mixed into a client's seed. The result seeds the random choice of
/// when the client reopens its streams of key changes.
const WATCH_SEED_SALT: u64 = 1 << 40;
/// Timeout for the start of a watch.
const WATCH_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Delay that staggers the clients, in milliseconds. Each client starts to watch keys this much
/// later than the previous client.
const WATCH_STAGGER_MS: u64 = 53;
/// Length of one idle period, in which a watch receives no change.
///
/// A simulated client counts these periods to decide when to reopen its watch.
const IDLE_PERIOD: Duration = Duration::from_millis(300);
/// Pause between the end of a watch and its restart.
const RESTART_PAUSE: Duration = Duration::from_millis(300);
/// Upper limit for how long a watch stays idle before the simulated client reopens it, as a
/// multiple of `IDLE_PERIOD`.
const IDLE_PERIODS_MAX: u64 = 60;

impl RemoteClient {
    /// Watches keys for changes until the simulation ends. Reopens the watch after each error, and
    /// also at random times.
    pub async fn run_watch(self: Arc<Self>, mut watch: RemoteWatch) {
        // The watch's id changes when we reset the watch, so the log uses the first id throughout.
        let first_watch_id = watch.id;
        let mut rng = Rng::for_purpose(self.seed, WATCH_SEED_SALT);
        self.clear_watch_progress(first_watch_id);
        let client_index = self.index;
        let start_ms = CLIENT_START_MS + u64::from(client_index) * WATCH_STAGGER_MS;
        sleep(Duration::from_millis(start_ms)).await;

        // Open the watch again and again, to test that it resumes without missing a change.
        let mut resume_after = None;
        loop {
            match self.watch_for_a_while(&mut watch, first_watch_id, resume_after, &mut rng).await {
                // The changes that we missed are gone, so the watch cannot resume. Reset it.
                Err(error) if has_reason(&error, "compacted") => {
                    resume_after = None;
                    self.reset_watch(&mut watch, first_watch_id, &error);
                }
                // Faults cause only temporary errors, so any other error is a bug.
                Err(error) if !is_temporary(&error) => {
                    let details = format!(
                        "watch {first_watch_id} of client {client_index} resumed after version \
                         {resume_after:?} and received: {error}"
                    );
                    self.shared.lock().record_violation(VALID_RESPONSE.broken(details));
                }
                // Otherwise, resume where the watch left off.
                Ok(()) | Err(_) => resume_after = self.watch_progress(first_watch_id),
            }
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Makes a watch start afresh, after the cluster has discarded changes that the watch still
    /// needed.
    fn reset_watch(&self, watch: &mut RemoteWatch, first_watch_id: u64, cause: &Error) {
        self.shared.lock().clients.restart_remote_watch(watch);
        self.clear_watch_progress(first_watch_id);
        self.log_watch_event(first_watch_id, format_args!("starts again: {cause}"));
    }

    /// Opens a stream of key changes, and reads from it for a random time.
    ///
    /// If `resume_after` is a version, the stream begins with the first change after that version.
    async fn watch_for_a_while(
        &self,
        watch: &mut RemoteWatch,
        first_watch_id: u64,
        resume_after: Option<Version>,
        rng: &mut Rng,
    ) -> Result<(), Error> {
        // Open a stream of the changes to the watched keys.
        let description = format!("watch {first_watch_id}");
        let prefix = watch.prefix.clone();
        let open = self.client.watch(&watch.keyspace, prefix, resume_after, WATCH_TIMEOUT);
        let stream = self.await_and_check_timing(&description, WATCH_TIMEOUT, open).await?;

        // A new watch has no last received version yet, so use the stream's starting version.
        watch.last.get_or_insert(stream.resume_version());

        // Receive changes until the stream has been idle for a random number of short periods.
        let idle_periods_max = rng.between(1, IDLE_PERIODS_MAX);
        self.receive_changes(stream, watch, first_watch_id, idle_periods_max).await
    }

    /// Receives and records key changes, until the stream has been idle `idle_periods_max` times
    /// for the length of `IDLE_PERIOD`.
    async fn receive_changes(
        &self,
        mut stream: ClientWatch,
        watch: &mut RemoteWatch,
        first_watch_id: u64,
        idle_periods_max: u64,
    ) -> Result<(), Error> {
        // Count the periods in which no change arrives. They need not be consecutive.
        let mut idle_periods = 0;
        while idle_periods < idle_periods_max {
            tokio::select! {
                biased;
                received = stream.next() => {
                    let (cluster_epoch, change) = received?;
                    let text = format_args!("receives revision {}", change.revision);
                    self.log_watch_event(first_watch_id, text);

                    // Record the change, to check later that the watch has missed none.
                    let mut state = self.shared.lock();
                    let clients = state.clients_at_current_time();
                    clients.record_remote_change(watch, cluster_epoch, &change);
                }
                () = sleep(IDLE_PERIOD) => idle_periods += 1,
            }

            // Remember how far we have got, so that the next stream can resume from here.
            self.record_watch_progress(first_watch_id, stream.resume_version());
        }
        Ok(())
    }

    /// Returns the version up to which a watch has received all changes, or None for a new watch.
    fn watch_progress(&self, first_watch_id: u64) -> Option<Version> {
        self.shared.lock().watch_versions[&first_watch_id]
    }

    fn record_watch_progress(&self, first_watch_id: u64, version: Version) {
        self.shared.lock().watch_versions.insert(first_watch_id, Some(version));
    }

    fn clear_watch_progress(&self, first_watch_id: u64) {
        self.shared.lock().watch_versions.insert(first_watch_id, None);
    }

    fn log_watch_event(&self, first_watch_id: u64, text: std::fmt::Arguments<'_>) {
        let text = format_args!("watch {first_watch_id} of client {} {text}", self.index);
        self.shared.lock().event_log.add_client_event(EventKind::Normal, text);
    }
}
