//! The rounds of partitions and power failures. They end a run, because the store may not recover.

use std::time::Duration;

use tokio::time::Instant;

use super::crowd::{Crowd, Round, Stop};
use super::{PATIENCE, Workloads, partition, power};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::evidence::Evidence;
use crate::tools::fuzz::faults::{Fault, Injector};
use crate::tools::fuzz::promise::{Obstacle, Promise};

/// Least time limit of a call in a partition, where many calls get no answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Most bugs need the leader to be cut off, and some luck. So after each server has had its turn,
/// the rounds hunt the leader, until they have hit it this often or have taken this long.
const LEADERS_WANTED: usize = 6;
const HUNT_END: Duration = Duration::from_secs(100);
/// Pause before a second attempt. A server that was cut off before may not have its vote back yet.
const REST_TIME: Duration = Duration::from_secs(15);
/// Number of undecided power failures in a row after which further ones would be undecided too.
const UNDECIDED_CUTS_MAX: usize = 4;
/// Time for which a run without `--for` goes on beyond the least evidence.
const POWER_TIME: Duration = Duration::from_secs(20);
/// The same while a kind of sync has not met each crash state.
const POWER_TIME_WITH_GAPS: Duration = Duration::from_secs(60);

impl Workloads<'_> {
    /// Tests the promises for outages. Each kind gets one round, and further ones until `end`.
    pub async fn run_outages(
        &self,
        client_count: usize,
        mut end: Option<Instant>,
        evidence: &mut Evidence,
        faults: &mut Injector,
    ) -> Result<()> {
        if evidence.violated().has(Promise::Create) {
            let obstacle = Obstacle::SetUp("create is violated without a partition");
            evidence.tally(Promise::PartitionLocks).obstacle.get_or_insert(obstacle);
        }
        let has_power = !aims(Fault::Power, evidence).is_empty();
        if !aims(Fault::Partition, evidence).is_empty() {
            let for_power =
                end.filter(|_| has_power).map_or(Duration::ZERO, |end| (end - Instant::now()) / 3);
            self.run_partitions(end.map(|end| end - for_power), evidence, faults).await?;
            end = end.map(|end| end.max(Instant::now() + for_power));
        }
        if !has_power {
            return Ok(());
        }

        let mut crowd = self.new_crowd(client_count, PATIENCE, faults);
        let (started, standard) = (Instant::now(), Promise::PowerDurability.standard());
        let (mut coverage, mut undecided) = (power::Coverage::default(), 0);
        // The keys stay, because their folder ends with the run.
        for number in 0.. {
            self.begin_round(&mut crowd, number, "power", evidence);
            let round = power::cut_during_writes(&mut crowd, faults, &mut coverage).await;
            let result = self.end_round(round, Fault::Power, &mut crowd, evidence, faults)?;
            let tally = evidence.tally(Promise::PowerDurability);
            tally.coverage = coverage.describe(&crowd, faults);
            undecided = if result.is_some() { 0 } else { undecided + 1 };
            if undecided == 0 {
                tally.doubt.clear();
            } else if undecided == UNDECIDED_CUTS_MAX {
                tally.missing = 1;
                return Err(Error::unavailable(tally.doubt.clone()));
            }
            let time = if coverage.is_complete() { POWER_TIME } else { POWER_TIME_WITH_GAPS };
            let goal = if started.elapsed() < time { standard.wanted } else { standard.needed };
            if is_over(end, tally.situations >= goal) || tally.violations > 0 {
                break;
            }
        }
        Ok(())
    }

    async fn run_partitions(
        &self,
        end: Option<Instant>,
        evidence: &mut Evidence,
        faults: &mut Injector,
    ) -> Result<()> {
        let (servers, aims) = (faults.servers.len(), aims(Fault::Partition, evidence));
        let mut crowd = self.new_crowd(servers * partition::ROLES.len(), CALL_TIMEOUT, faults);
        crowd.endpoints = servers;
        for client in &mut crowd.clients {
            client.is_beside_server = true;
            // If the clients gave up in step, a new leader would wait longer for its first write.
            client.call_timeout +=
                CALL_TIMEOUT.mul_f32((client.number % servers) as f32 / servers as f32);
            client.endpoint = Some(faults.endpoints[client.number % servers].clone());
        }
        aims.iter().for_each(|it| evidence.tally(*it).missing = servers as u64);
        partition::await_agreement(&mut crowd, faults, "the servers form no cluster").await?;

        let (started, mut is_retry) = (Instant::now(), false);
        let (mut turn, mut leaders, mut misses) = (0, 0, 0);
        for number in 0.. {
            // A store without a leader gets whole rounds.
            let is_hunt = turn >= servers && misses < servers;
            self.begin_round(&mut crowd, number, &format!("cut{number}"), evidence);
            let round = partition::cut_off(&mut crowd, faults, turn % servers, is_hunt).await;
            let was_leader =
                self.end_round(round, Fault::Partition, &mut crowd, evidence, faults)?;
            crowd.delete_keys().await?;
            if was_leader.is_some() && turn < servers {
                aims.iter().for_each(|it| evidence.tally(*it).missing -= 1);
            }
            match was_leader {
                Some(true) => (leaders, misses) = (leaders + 1, 0),
                _ => misses += usize::from(is_hunt),
            }
            is_retry = was_leader.is_none() && turn < servers && !is_retry;
            turn += usize::from(!is_retry);

            let violated = aims.iter().filter(|it| evidence.violated().has(**it)).count();
            let is_late = started.elapsed() >= HUNT_END && (leaders > 0 || was_leader.is_none());
            let is_hunt_over = leaders >= LEADERS_WANTED || misses >= servers || is_late;
            if violated == aims.len() || is_over(end, turn >= servers && is_hunt_over) {
                break;
            } else if is_retry {
                tokio::time::sleep(REST_TIME).await;
            }
        }
        crowd.delete_ledger().await
    }

    /// Records a round. Returns its result, or None if it has decided nothing.
    fn end_round<T>(
        &self,
        round: Round<T>,
        fault: Fault,
        crowd: &mut Crowd,
        evidence: &mut Evidence,
        faults: &Injector,
    ) -> Result<Option<T>> {
        self.record(&[fault], crowd, evidence, faults);
        let (result, doubt) = match round {
            Ok(result) => return Ok(Some(result)),
            Err(Stop::Failed(error)) => (Err(error), String::new()),
            Err(Stop::Undecided(reason)) => (Ok(None), reason),
        };
        for promise in aims(fault, evidence) {
            let tally = evidence.tally(promise);
            // The error may hide a loss, so the earlier rounds are not enough.
            (tally.doubt, tally.missing) =
                (doubt.clone(), tally.missing.max(result.is_err().into()));
        }
        result
    }
}

/// The time decides if the user has set one, and otherwise the evidence.
fn is_over(end: Option<Instant>, has_enough: bool) -> bool {
    end.map_or(has_enough, |end| Instant::now() >= end)
}

/// Returns the promises for a kind of outage at which the run aims.
fn aims(fault: Fault, evidence: &mut Evidence) -> Vec<Promise> {
    let promises = Promise::all().filter(|promise| Fault::outage_for(*promise) == Some(fault));
    promises.filter(|promise| evidence.tally(*promise).obstacle.is_none()).collect()
}
