//! Watches of the clients in [`super::remote_clients`].
//!
//! Each watch runs in a task of its own. To test how watches resume, the client now and then closes
//! the stream of changes, and opens a new one from the last version that it has received.
//!
//! A watch that cannot resume starts over with a new id in the history. The trace and the
//! final checks keep using its first id, the *watch number*.

use std::sync::Arc;
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::client::ClientWatch;
use plimsoll::entry::Version;
use plimsoll::error::Error;

use super::event_log::EventKind;
use super::remote_clients::{
    CLIENT_START_MS, RemoteClient, VALID_RESPONSE, has_reason, is_temporary,
};
use crate::client::outside::RemoteWatch;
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
        // A watch gets a new id whenever it starts over. We keep its first id as the watch number,
        // which identifies the watch in the event log.
        let watch_number = watch.id;
        let mut rng = Rng::for_purpose(self.seed, WATCH_SEED_SALT);
        self.clear_watch_progress(watch_number);
        let start_ms = CLIENT_START_MS + u64::from(self.index) * WATCH_STAGGER_MS;
        sleep(Duration::from_millis(start_ms)).await;

        // Open the watch again and again, to test that it resumes without missing a change.
        let mut resume_after = None;
        loop {
            match self.watch_for_a_while(&mut watch, watch_number, resume_after, &mut rng).await {
                // The cluster has discarded the changes that we missed, so we must start over.
                Err(error) if has_reason(&error, "compacted") => {
                    resume_after = None;
                    self.reset_watch(&mut watch, watch_number, &error);
                }
                // The injected faults can cause only temporary errors. Any other error breaks the
                // invariant that responses are valid.
                Err(error) if !is_temporary(&error) => {
                    let details = format!(
                        "watch {watch_number} of client {} resumed after version {resume_after:?} \
                         and received: {error}",
                        self.index
                    );
                    self.shared.lock().record_violation(VALID_RESPONSE.broken(details));
                }
                // After a normal end or a temporary error, continue where the watch left off.
                Ok(()) | Err(_) => resume_after = self.watch_progress(watch_number),
            }
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Makes a watch start afresh, after the cluster has discarded changes that the watch still
    /// needed.
    fn reset_watch(&self, watch: &mut RemoteWatch, watch_number: u64, cause: &Error) {
        self.shared.lock().clients.restart_remote_watch(watch);
        self.clear_watch_progress(watch_number);
        self.log_watch_event(watch_number, format_args!("starts again: {cause}"));
    }

    /// Opens a stream of key changes, and reads from it for a random time.
    ///
    /// If `resume_after` is a version, the stream begins with the first change after that version.
    async fn watch_for_a_while(
        &self,
        watch: &mut RemoteWatch,
        watch_number: u64,
        resume_after: Option<Version>,
        rng: &mut Rng,
    ) -> Result<(), Error> {
        // Open a stream of the changes to the watched keys. If we have had a stream before,
        // `resume_after` is the version at which that stream ended.
        let description = format!("watch {watch_number}");
        let prefix = watch.prefix.clone();
        let open = self.client.watch(&watch.keyspace, prefix, resume_after, WATCH_TIMEOUT);
        let stream = self.await_and_check_timing(&description, WATCH_TIMEOUT, open).await?;

        // A later check looks for gaps between each change and the last version that the watch
        // received. A new watch has no such version yet, so we use the start of its stream.
        if watch.last.is_none() {
            watch.last = Some(stream.resume_version());
        }

        // Receive changes until the stream has been idle for a random number of short periods.
        let idle_periods_max = rng.between(1, IDLE_PERIODS_MAX);
        self.receive_changes(stream, watch, watch_number, idle_periods_max).await
    }

    /// Receives and records key changes, until the stream has been idle `idle_periods_max` times
    /// for the length of `IDLE_PERIOD`.
    async fn receive_changes(
        &self,
        mut stream: ClientWatch,
        watch: &mut RemoteWatch,
        watch_number: u64,
        idle_periods_max: u64,
    ) -> Result<(), Error> {
        // Count the periods in which no change arrives. They need not be consecutive.
        let mut idle_periods = 0;
        while idle_periods < idle_periods_max {
            tokio::select! {
                biased;
                received = stream.next() => {
                    // The revision numbers the changes. The epoch tells apart equal revisions from
                    // before and after the restore of a backup.
                    let (epoch, change) = received?;
                    let text = format_args!("receives revision {}", change.revision);
                    self.log_watch_event(watch_number, text);

                    // Add the change to the history, which we check for gaps and duplicates at
                    // the end of the run.
                    let mut state = self.shared.lock();
                    state.set_history_time_to_now();
                    state.clients.record_remote_change(watch, epoch, &change);
                }
                () = sleep(IDLE_PERIOD) => idle_periods += 1,
            }

            // Remember how far we have got, so that the next stream can resume from here.
            self.record_watch_progress(watch_number, stream.resume_version());
        }
        Ok(())
    }

    /// Returns the version up to which a watch has received all changes, or None for a new watch.
    fn watch_progress(&self, watch_number: u64) -> Option<Version> {
        self.shared.lock().watch_versions[&watch_number]
    }

    fn record_watch_progress(&self, watch_number: u64, version: Version) {
        self.shared.lock().watch_versions.insert(watch_number, Some(version));
    }

    fn clear_watch_progress(&self, watch_number: u64) {
        self.shared.lock().watch_versions.insert(watch_number, None);
    }

    fn log_watch_event(&self, watch_number: u64, text: std::fmt::Arguments<'_>) {
        let text = format_args!("watch {watch_number} of client {} {text}", self.index);
        self.shared.lock().event_log.add_client_event(EventKind::Normal, text);
    }
}
