//! Faults of the clocks: first one clock jumps about while nodes restart. Then all hosts sleep, or
//! their clocks are set right one by one. Meanwhile a client makes the writes of `dated_writes`.
//!
//! The replicas tolerate only one wrong clock, so these faults follow the checks of the replicas and
//! of the clients' history. After the fault, the leader crashes. Log time, by which all entries
//! expire, must then have advanced by just the time that has passed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use plimsoll::clock::UnixMillis;
use plimsoll::kv::{Action, Command};
use plimsoll::limits::RAFT_LAG_TOLERANCE_MS;
use tokio::sync::oneshot;

use super::Run;
use super::dated_writes::DatedWrites;
use super::operations::client_of;
use crate::production::event_log::EventKind;
use crate::production::runtime::{now, spawn_in};
use crate::promises::{LEADER_AFTER_HEALING, NOT_EARLY, NOT_LATE, Violation};

const STEP_MS: u64 = 8 * 3_600_000;
const PATIENCE: Duration = Duration::from_secs(20);

/// The log time of a write, and what the client knows beside it.
struct Sample {
    log_time: UnixMillis,
    lag_ms: i64,
    sent: Duration,
}

impl Run {
    pub(super) async fn expect_log_time_to_survive_clock_faults(
        &mut self,
    ) -> Result<(), Violation> {
        let writes = DatedWrites::start(self);
        self.disturb_one_clock().await?;
        writes.end_exact_deadlines();

        let before = self.sample_log_time().await?;
        let slept_ms = match self.rng.below(3) {
            0 => self.sleep_all(STEP_MS),
            // On some systems, no monotonic clock counts sleep.
            1 => self.sleep_all(0),
            _ => self.set_clocks_right().await?,
        };
        self.sample_log_time().await?;

        if let Some((leader, _)) = self.find_leader().await {
            let data_loss = self.random_loss_of_unsynced_data();
            self.crash_and_schedule_restart(leader, data_loss, 100);
        }
        self.expect_leader().await?;
        let after = self.sample_log_time().await?;

        let awake_ms = (now() - before.sent).as_millis() as u64;
        let allowed_ms = self.shared.lock().plan.clock_bound_ms + RAFT_LAG_TOLERANCE_MS;
        let aged_ms = after.log_time.0 - before.log_time.0;
        let details =
            format!("log time has advanced by {aged_ms} ms in {} ms", slept_ms + awake_ms);
        if aged_ms > slept_ms + awake_ms + allowed_ms {
            return Err(NOT_EARLY.broken(details));
        }
        let wall = self.shared.lock().host(0).wall_time();
        let error_ms = wall.0.abs_diff(after.log_time.0.saturating_add_signed(after.lag_ms));
        if aged_ms < slept_ms || error_ms > awake_ms + allowed_ms {
            return Err(
                NOT_LATE.broken(format!("{details}, and expires_at is off by {error_ms} ms"))
            );
        }
        writes.finish().await
    }

    /// Sets one clock ahead and back, while other nodes restart. Does nothing if that clock would be
    /// no minority.
    async fn disturb_one_clock(&mut self) -> Result<(), Violation> {
        if self.find_leader().await.is_none_or(|(_, status)| status.raft.voters.len() < 3) {
            return Ok(());
        }
        let (hosts, wrong) = (self.expected_member_hosts(), self.wrong_clock_host);
        let error_ms = self.rng.pick(&[1, 1, -1]) * STEP_MS.cast_signed();
        for step_ms in [error_ms, -error_ms] {
            let text = format_args!("has its clock moved by {step_ms} ms");
            self.shared.lock().event_log.add(Some(wrong), EventKind::Major, text);
            self.shared.lock().host_mut(wrong).set_clock_back(-step_ms);
            let (crashed, data_loss) = (self.rng.pick(&hosts), self.random_loss_of_unsynced_data());
            let downtime_ms =
                self.rng.between(1, 8) * self.shared.lock().plan.election_us() / 1_000;
            self.crash_and_schedule_restart(crashed, data_loss, downtime_ms);
            let end = now() + Duration::from_millis(downtime_ms + 1_000);
            while now() < end {
                self.run_cluster_briefly().await?;
            }
        }
        self.expect_leader().await
    }

    /// Lets all hosts sleep, which takes no time on their timers. Returns `counted_ms`, by which their
    /// monotonic clocks advance.
    fn sleep_all(&self, counted_ms: u64) -> u64 {
        let mut state = self.shared.lock();
        let text = format_args!("all hosts sleep for {STEP_MS} ms, and count {counted_ms} ms");
        state.event_log.add(None, EventKind::Major, text);
        for host in &mut state.hosts {
            host.set_clock_back(-STEP_MS.cast_signed());
            host.clock.slept_ms.fetch_add(counted_ms, Ordering::Relaxed);
        }
        counted_ms
    }

    /// Sets the clocks forward, one after the other. Returns 0, because no host sleeps.
    async fn set_clocks_right(&mut self) -> Result<u64, Violation> {
        for host in self.host_indexes() {
            let text = format_args!("has its clock set right, by 8 hours");
            self.shared.lock().event_log.add(Some(host), EventKind::Major, text);
            self.shared.lock().host_mut(host).set_clock_back(-STEP_MS.cast_signed());
            for _ in 0..self.rng.between(6, 20) {
                self.run_cluster_briefly().await?;
            }
        }
        Ok(0)
    }

    async fn sample_log_time(&self) -> Result<Sample, Violation> {
        let (client, sent) = (client_of(&self.expected_member_hosts()), now());
        let (sender, response) = oneshot::channel();
        spawn_in(self.helper_processes.operator, async move {
            let answer = client.write(Command::new(Action::OpenSession), PATIENCE).await.answer;
            let lag_ms = client.lag_ms();
            _ = sender.send(answer.map(|it| Sample { log_time: it.log_time, lag_ms, sent }));
        });
        let sample = response.await.expect("no fault ends the operator");
        sample.map_err(|failure| {
            let details = format!("a write that opens a session fails: {failure}");
            LEADER_AFTER_HEALING.broken(details).last_event_about("role")
        })
    }
}
