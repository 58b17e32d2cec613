//! Watches of the clients in [`super::remote_clients`].
//!
//! Each watch runs in a task of its own. To test how watches resume, the client now and then closes
//! the stream of changes, and opens a new one from the last version that it has received.
//!
//! A watch that cannot resume starts over with a new id in the history. The trace and the
//! final checks keep using its first id, the *stable id*.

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

/// Salt for the random seed of a client's watches.
const WATCH_SEED_SALT: u64 = 1 << 40;
/// Timeout for the start of a watch.
const WATCH_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Delay between the start of one client's watches and the next client's, in milliseconds.
const WATCH_STAGGER_MS: u64 = 53;
/// Timeout of each wait for the next change of a watch.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(300);
/// Pause between the end of a watch and its restart.
const RESTART_PAUSE: Duration = Duration::from_millis(300);
/// Largest number of times that a client's wait for a change times out before the client reopens its watch.
const RECEIVE_TIMEOUTS_MAX: u64 = 60;

impl RemoteClient {
    /// Receives the changes of a watch until the run ends, and reopens the watch after errors.
    pub async fn run_watch(self: Arc<Self>, mut watch: RemoteWatch) {
        // `watch.id` changes whenever the watch must start over, so keep the first id as its name.
        let stable_id = watch.id;
        let mut rng = Rng::for_purpose(self.seed, WATCH_SEED_SALT);
        self.shared.lock().watch_versions.insert(stable_id, None);
        let start_ms = CLIENT_START_MS + u64::from(self.index) * WATCH_STAGGER_MS;
        sleep(Duration::from_millis(start_ms)).await;

        let mut resume_after = None;
        loop {
            match self.watch_for_a_while(&mut watch, stable_id, resume_after, &mut rng).await {
                Ok(last_version) => resume_after = Some(last_version),
                // The cluster has discarded the missed changes, so the watch cannot resume.
                Err(error) if has_reason(&error, "compacted") => {
                    resume_after = None;
                    self.reset_watch(&mut watch, stable_id, &error);
                }
                Err(error) if is_temporary(&error) => {
                    resume_after = self.shared.lock().watch_versions[&stable_id];
                }
                Err(error) => {
                    let details = format!(
                        "watch {stable_id} of client {} resumed after version {resume_after:?} \
                         and received: {error}",
                        self.index
                    );
                    self.shared.lock().record_violation(VALID_RESPONSE.broken(details));
                }
            }
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Forgets the progress of a watch that cannot resume.
    fn reset_watch(&self, watch: &mut RemoteWatch, stable_id: u64, cause: &Error) {
        {
            let mut state = self.shared.lock();
            state.clients.restart_remote_watch(watch);
            state.watch_versions.insert(stable_id, None);
        }
        self.log_watch_event(stable_id, format_args!("starts again: {cause}"));
    }

    /// Opens a stream of the changes newer than `resume_after`, and reads it for a random time.
    ///
    /// Returns the version of the last change received.
    async fn watch_for_a_while(
        &self,
        watch: &mut RemoteWatch,
        stable_id: u64,
        resume_after: Option<Version>,
        rng: &mut Rng,
    ) -> Result<Version, Error> {
        let description = format!("watch {stable_id}");
        let prefix = watch.prefix.clone();
        let open = self.client.watch(&watch.keyspace, prefix, resume_after, WATCH_TIMEOUT);
        let stream = self.await_with_deadline_check(&description, WATCH_TIMEOUT, open).await?;

        // Remember where a new watch begins, so that the checks notice a missing first change.
        let last_received_version = &mut watch.last;
        last_received_version.get_or_insert(stream.resume_version());

        let timeouts_max = rng.between(1, RECEIVE_TIMEOUTS_MAX);
        self.receive_changes(stream, watch, stable_id, timeouts_max).await
    }

    /// Receives and records the changes of a watch, until `timeouts_max` waits for a change have timed out.
    ///
    /// Returns the version of the last change received.
    async fn receive_changes(
        &self,
        mut stream: ClientWatch,
        watch: &mut RemoteWatch,
        stable_id: u64,
        timeouts_max: u64,
    ) -> Result<Version, Error> {
        let mut timeouts = 0;
        while timeouts < timeouts_max {
            tokio::select! {
                biased;
                received = stream.next() => {
                    let (epoch, change) = received?;
                    let text = format_args!("receives revision {}", change.revision);
                    self.log_watch_event(stable_id, text);

                    // Add the change to the history, which the final checks examine.
                    let mut state = self.shared.lock();
                    state.update_history_time();
                    state.clients.record_remote_change(watch, epoch, &change);
                }
                () = sleep(RECEIVE_TIMEOUT) => timeouts += 1,
            }
            let last_version = stream.resume_version();
            self.shared.lock().watch_versions.insert(stable_id, Some(last_version));
        }
        Ok(stream.resume_version())
    }

    fn log_watch_event(&self, stable_id: u64, text: std::fmt::Arguments<'_>) {
        let text = format_args!("watch {stable_id} of client {} {text}", self.index);
        self.shared.lock().event_log.add(None, EventKind::Normal, text);
    }
}
