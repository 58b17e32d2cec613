//! The watches of programs.

use std::time::Duration;

use madsim::time::sleep;
use plimsoll::{ErrorKind, StoreHandle, Version, Watch, WatchQuery};

use super::ledger::{WatchRecord, revision};
use super::program::Program;
use crate::production::event_log::EventKind;
use crate::production::faults::FaultKind;
use crate::production::meetings::{PLAIN, StoreKind};
use crate::production::remote_clients::has_reason;
use crate::production::runtime::now;
use crate::promises::{WATCH_GOES_ON, WATCH_MISSES_NOTHING, WATCHES_CATCH_UP};

/// Time in which an undisturbed watch has to deliver a change.
const DELAY_MAX: Duration = Duration::from_secs(4);

/// Prefix of no key.
const QUIET: &str = "quiet";

impl Program {
    /// Watches a prefix, and now and then resumes with a new watch.
    pub(super) async fn watch(self, store: StoreHandle) {
        let prefix = self.pick(&["", "", "a", "ab", QUIET]);
        let keyspace = store.id().trim_start_matches("app:");
        let mut resumed: Option<(usize, Version)> = None;
        while !self.is_closing() {
            let query = WatchQuery { prefix: prefix.into(), after: resumed.map(|it| it.1) };
            let start = now();
            match self.in_time("a watch", store.watch(&query)).await {
                Ok(watch) => {
                    let id = resumed
                        .map_or_else(|| self.begin_watch(keyspace, prefix, &watch), |it| it.0);
                    resumed =
                        self.receive(id, watch, prefix == QUIET).await.map(|after| (id, after));
                }
                Err(error) if resumed.is_some() && has_reason(&error, "compacted") => {
                    resumed = None
                }
                Err(error) => self.check_error("a watch", start, &error),
            }
            self.meet(StoreKind::Raft, "watch", query.after.map_or(PLAIN, |_| "after"), start);
            sleep(self.up_to(500)).await;
        }
    }

    fn begin_watch(&self, keyspace: &str, prefix: &str, watch: &Watch) -> usize {
        let (position, mut state) = (revision(watch.position()), self.shared.lock());
        // The files have changes that no node has applied only after a crash, a fault, or a stop during a write.
        if position > state.ledger.last_revision()
            && state.faults.is_empty()
            && state.last_crash.is_zero()
            && !state.has_write_in_doubt
        {
            let details = format!("a watch begins after revision {position}, which does not exist");
            state.check(Err(WATCH_MISSES_NOTHING.broken(details)));
        }
        let (keyspace, prefix) = (keyspace.to_owned(), prefix.to_owned());
        state.ledger.watches.push(WatchRecord {
            keyspace,
            prefix,
            position,
            deliveries: [].into(),
        });
        state.ledger.watches.len() - 1
    }

    /// Reads a watch for a while, and returns the position at which the next one can go on.
    async fn receive(&self, id: usize, mut watch: Watch, is_quiet: bool) -> Option<Version> {
        let (start, what) = (now(), format!("watch {id}"));
        let end = start + self.up_to(self.pick(&[3_000, 200_000]));
        let (patience_ms, is_slow) =
            (self.pick(&[60, 1_000]), self.pick(&[false, false, false, true]));
        self.log(
            EventKind::Normal,
            format_args!("opens {what} after revision {}", revision(watch.position())),
        );
        while now() < end {
            let patience = self.up_to(patience_ms);
            match watch.next(Some(patience)).await {
                Ok(Some(change)) => {
                    let text = format_args!(
                        "receives revision {} from {what}",
                        revision(Some(change.revision))
                    );
                    let step = self.log(EventKind::Normal, text);
                    change
                        .events
                        .iter()
                        .flat_map(|it| &it.entry)
                        .for_each(|it| self.check_deadline(&what, it));
                    self.shared.lock().ledger.watches[id].deliveries.push_back((step, change));
                }
                Err(error) if error.kind() == ErrorKind::Timeout => {
                    // After a full backlog, a watch needs a moment to fetch the next changes.
                    if !is_slow || patience > DELAY_MAX / 8 {
                        self.check_is_current(id, start);
                    }
                    if is_slow {
                        sleep(self.up_to(8_000)).await;
                    }
                }
                Err(error)
                    if error.message().contains("another node") && self.has_stuck_node(start) =>
                {
                    break;
                }
                ending => {
                    let is_compacted = ending.as_ref().is_err_and(|it| has_reason(it, "compacted"));
                    let since = if is_slow { start } else { now().saturating_sub(DELAY_MAX) };
                    let may_lag = (is_slow && !is_quiet) || !self.is_undisturbed_since(since);
                    if !(self.is_closing() || (is_compacted && may_lag)) {
                        self.fail(WATCH_GOES_ON.broken(format!("{what} ends with {ending:?}")));
                    }
                    return None;
                }
            }
        }
        watch.position()
    }

    /// Returns true if a node has had a hung disk, or has refused calls, since that time.
    fn has_stuck_node(&self, since: Duration) -> bool {
        let ends = &self.shared.lock().fault_ends;
        ends.get(&FaultKind::HangDisk)
            .max(ends.get(&FaultKind::EmptyFounder))
            .is_some_and(|end| since < *end + DELAY_MAX)
    }

    /// Checks that a watch without a change owes no old one, also no expiry.
    fn check_is_current(&self, id: usize, start: Duration) {
        if now() < start + DELAY_MAX || !self.is_undisturbed_since(now() - DELAY_MAX) {
            return;
        }
        let due_ms = self.shared.computers.true_ms() - DELAY_MAX.as_millis() as u64;
        let state = &mut *self.shared.lock();
        let (ledger, watch) = (&state.ledger, &state.ledger.watches[id]);
        let what = format!("watch {id} of program {}", self.seat);
        let result = match ledger.next_change(watch) {
            _ if !watch.deliveries.is_empty() => Ok(()),
            Some((revision, at_ms, _)) if at_ms < due_ms => Err(WATCHES_CATCH_UP
                .broken(format!("{what} lacks revision {revision} after {DELAY_MAX:?}"))),
            _ => ledger
                .watched_entries(watch)
                .try_for_each(|it| ledger.check_may_exist(it, &what, due_ms)),
        };
        state.check(result);
    }
}
