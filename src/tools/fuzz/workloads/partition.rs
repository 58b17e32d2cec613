//! The workload that cuts off one server, while clients write, lock and read on both sides.
//!
//! The cut lasts until the other servers write without it, because only then can the sides
//! contradict each other. A pause of a second, or a round without such writes, shows nothing.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::crowd::{Crowd, Round, Stop, get, key_in, put};
use super::ledger::{KEYS_MAX, Ledger, Miss};
use super::stream::sized;
use super::{losses, recovery};
use crate::core::check::history::Request;
use crate::core::types::entry::{Condition, Key};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::client::Exchange;
use crate::tools::fuzz::driver::Capabilities;
use crate::tools::fuzz::faults::{Injector, host_of};
use crate::tools::fuzz::promise::Promise;
use crate::tools::fuzz::results::Crash;
use crate::tools::fuzz::totals::{Totals, lock};

/// The clients of each server. A read must not wait for a write that hangs.
pub const ROLES: [Role; 3] = [Role::Writer, Role::Locker, Role::Reader];
const CALL_PAUSE: Duration = Duration::from_millis(25);
/// Length of the traffic before the cut, and after the other servers have taken over.
const MARGIN: Duration = Duration::from_millis(700);
const CUT_TIME_MAX: Duration = Duration::from_secs(40);
/// Number of writes in a row that show that the other servers have taken over all shards.
const STREAK: usize = 40;
/// A first write after the cut that takes this long has waited for an election.
const ELECTION_US: u64 = 300_000;
/// Time after which the clients turn to a new lock.
const LOCK_PERIOD_US: u64 = 100_000;

#[derive(Clone, Copy, PartialEq)]
pub enum Role {
    Writer,
    Locker,
    Reader,
}

/// What the clients of a round share.
struct Traffic {
    totals: Arc<Totals>,
    key_prefix: String,
    store: Capabilities,
    can_create: bool,
    /// Start of the endpoint of the server that is cut off.
    isolated: String,
    started_us: u64,
    /// Time of the cut, or the greatest number before it.
    cut_us: u64,
    writers: Vec<Writer>,
    is_over: bool,
}

#[derive(Clone, Default)]
struct Writer {
    /// Key of its latest acknowledged write.
    latest: Option<Key>,
    /// Number of its writes in a row that the other servers have acknowledged since the cut.
    streak: usize,
    /// True if the cut has disturbed one of its writes.
    has_waited: bool,
}

/// Runs a round. Returns true if the other servers had to replace this one, as they do a leader.
///
/// In a hunt for the leader, the cut of another server ends at once, and is no evidence.
pub async fn cut_off(
    crowd: &mut Crowd,
    faults: &mut Injector,
    server: usize,
    is_hunt: bool,
) -> Round<bool> {
    let (servers, totals) = (crowd.endpoints, Arc::clone(&crowd.totals));
    let traffic = Arc::new(Mutex::new(Traffic {
        totals: Arc::clone(&totals),
        key_prefix: crowd.key_prefix.clone(),
        store: crowd.store,
        can_create: crowd.trusted.has(Promise::Create),
        isolated: format!("{}:", host_of(server)),
        started_us: totals.now_us(),
        cut_us: u64::MAX,
        writers: vec![Writer::default(); servers],
        is_over: false,
    }));
    // Consecutive turns have different endpoints, so each server has each role.
    let shared = Arc::clone(&traffic);
    let script = move |turn, calls: &[_]| lock(&shared).next_request(turn, calls);
    let cut = async {
        let takeover = cut_until_takeover(&traffic, faults, server, is_hunt).await;
        lock(&traffic).is_over = true;
        takeover
    };
    let (calls, takeover) = tokio::join!(crowd.together_with_pauses(|_| CALL_PAUSE, script), cut);
    let (calls, takeover) = (calls?, takeover?);
    faults.isolate(None)?;
    totals.end_fault("all servers reach each other again");

    let [writes, locks, mut reads] =
        std::array::from_fn(|role| calls[role * servers..][..servers].concat());
    let surplus = (crowd.ledger.0.len() >= KEYS_MAX).then(|| writes.clone());
    crowd.ledger.extend(writes);
    let locks = Ledger::of(locks.into_iter().filter(Exchange::is_ok));
    reads.retain(|read| read.is_answered() && read.sent_us > lock(&traffic).cut_us);
    let has_locked = locks.0.values().flatten().any(|call| lock(&traffic).is_progress(call));
    let is_evidence = takeover.is_some_and(|was_leader| was_leader || !is_hunt);
    judge_locks(crowd, &locks, is_evidence && has_locked);
    judge_reads(crowd, &reads, is_evidence);

    totals
        .progress
        .send_replace(format!("server {} is connected again; the cluster settles", server + 1));
    await_agreement(crowd, faults, "the cluster did not settle after a partition").await?;
    judge_writes(crowd, faults, is_evidence).await?;
    surplus.iter().flatten().filter_map(Exchange::key).for_each(|key| crowd.release(key));
    takeover.ok_or_else(|| {
        let (number, seconds) = (server + 1, CUT_TIME_MAX.as_secs());
        Stop::Undecided(format!(
            "without server {number}, the others did not write within {seconds} s"
        ))
    })
}

/// Waits until the servers act as one store. Otherwise the run ends with the given problem.
pub async fn await_agreement(
    crowd: &mut Crowd,
    faults: &mut Injector,
    problem: &str,
) -> Result<()> {
    let agreement = async {
        losses::settle(crowd).await.map_err(|stop| match stop {
            Stop::Undecided(reason) => Error::unavailable(reason).context(problem),
            Stop::Failed(error) => error,
        })
    };
    faults.while_servers_run(agreement).await
}

/// Returns whether the writer that has succeeded had to wait, or None if no writer has.
async fn cut_until_takeover(
    traffic: &Mutex<Traffic>,
    faults: &mut Injector,
    server: usize,
    is_hunt: bool,
) -> Result<Option<bool>> {
    let totals = Arc::clone(&lock(traffic).totals);
    sleep(MARGIN).await;
    let event =
        format!("server {} ({}) is cut off from the other servers", server + 1, host_of(server));
    totals.record_event(event.clone());
    totals.progress.send_replace(event);
    faults.isolate(Some(server))?;
    lock(traffic).cut_us = totals.now_us();

    let deadline = Instant::now() + CUT_TIME_MAX;
    while Instant::now() < deadline {
        faults.check_servers_run()?;
        if is_hunt
            && lock(traffic).writers.iter().any(|it| it.streak >= STREAK / 5 && !it.has_waited)
        {
            return Ok(Some(false));
        }
        let takeover =
            lock(traffic).writers.iter().find(|it| it.streak >= STREAK).map(|it| it.has_waited);
        if takeover.is_some() {
            sleep(MARGIN).await;
            return Ok(takeover);
        }
        sleep(CALL_PAUSE).await;
    }
    Ok(None)
}

impl Traffic {
    fn next_request(&mut self, turn: usize, calls: &[Exchange]) -> Option<Request> {
        let (servers, number) = (self.writers.len(), calls.len());
        let create = if self.can_create { Condition::Absent } else { Condition::None };
        match ROLES[turn / servers] {
            _ if self.is_over => None,
            Role::Writer => {
                if let Some(call) = calls.last() {
                    self.record_write(turn, call);
                }
                // One key is replaced again and again, because a cache needs an old value.
                let (name, condition) = match number % 4 {
                    0 => (0, Condition::None),
                    1 => (number, create),
                    _ => (number, Condition::None),
                };
                Some(put(
                    &key_in(&self.key_prefix, format!("{turn}-{name}")),
                    sized(number + 1, &self.store),
                    condition,
                ))
            }
            Role::Locker => {
                // Nobody releases a lock, so one from before an election must still be taken.
                let newest = (self.totals.now_us() - self.started_us) / LOCK_PERIOD_US;
                let period = if number % 2 == 0 { newest } else { fastrand::u64(..=newest) };
                let key = key_in(&self.key_prefix, format!("lock-{period}"));
                self.can_create.then(|| put(&key, number * servers + turn, create))
            }
            Role::Reader => {
                let keys: Vec<_> = self.writers.iter().filter_map(|it| it.latest.clone()).collect();
                Some(
                    get(&fastrand::choice(keys).unwrap_or_else(|| key_in(&self.key_prefix, "0-0"))),
                )
            }
        }
    }

    fn record_write(&mut self, turn: usize, call: &Exchange) {
        let is_progress = self.is_progress(call);
        let is_disturbed = !call.is_ok()
            || self.is_at_isolated(call)
            || self.writers[turn].streak == 0 && call.answered_us - call.sent_us > ELECTION_US;
        let writer = &mut self.writers[turn];
        writer.streak = if is_progress { writer.streak + 1 } else { 0 };
        writer.has_waited |= is_disturbed && call.answered_us > self.cut_us;
        if call.is_ok() {
            writer.latest = call.key().cloned();
        }
    }

    fn is_at_isolated(&self, call: &Exchange) -> bool {
        call.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with(&self.isolated))
    }

    /// Returns true if the other servers have acknowledged a write by themselves.
    fn is_progress(&self, write: &Exchange) -> bool {
        write.is_ok() && write.sent_us > self.cut_us && !self.is_at_isolated(write)
    }
}

async fn judge_writes(crowd: &mut Crowd, faults: &mut Injector, is_evidence: bool) -> Result<()> {
    let (promise, fault) = (Promise::PartitionWrites, "a partition");
    match recovery::read_all(crowd, faults).await? {
        Ok(losses) if losses.lost.is_empty() && is_evidence => crowd.keeps(promise),
        Ok(losses) => losses::report(crowd, promise, &losses.lost, fault),
        Err(breakdown) => {
            let crash = Crash::new(faults, &crowd.totals);
            return Err(breakdown.report(crowd, faults, (promise, fault), crash).await?);
        }
    }
    Ok(())
}

fn judge_locks(crowd: &mut Crowd, Ledger(holders): &Ledger, is_evidence: bool) {
    let shared: Vec<_> = holders.values().filter(|holders| holders.len() > 1).collect();
    if let Some(first) = shared.first() {
        let sentence =
            format!("{} of {} locks had two holders in a partition", shared.len(), holders.len());
        crowd.violates(Promise::PartitionLocks, sentence, &first[..2]);
    } else if is_evidence {
        crowd.keeps(Promise::PartitionLocks);
    }
}

fn judge_reads(crowd: &mut Crowd, reads: &[Exchange], is_evidence: bool) {
    let misses: Vec<_> = reads.iter().filter_map(|read| crowd.ledger.miss(read)).collect();
    let age_us = |miss: &Miss| miss.read.sent_us.saturating_sub(miss.write.answered_us);
    if let Some(worst) = misses.iter().max_by_key(|miss| age_us(miss)) {
        let sentence = format!(
            "{} of {} reads in a partition did not see an acknowledged write",
            misses.len(),
            reads.len()
        );
        crowd.violates(Promise::PartitionReads, sentence, worst.calls());
    } else if is_evidence && !reads.is_empty() {
        crowd.keeps(Promise::PartitionReads);
    }
}
