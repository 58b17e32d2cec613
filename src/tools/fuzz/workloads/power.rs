//! The workload that cuts the power during writes and during recovery, and reads all keys again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::crowd::{Crowd, Round, Stop};
use super::losses;
use super::recovery::{self, Recovery};
use super::stream::Stream;
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::faults::{CrashState, Injector, Moment, PowerCut};
use crate::tools::fuzz::promise::Promise;
use crate::tools::fuzz::results::Crash;

const FAULT: &str = "a power failure";
/// The moments of consecutive rounds, each with the most writes that come before it is awaited.
/// Without a moment, the power fails after the answer to a write.
const PLANS: [(Option<Moment>, usize); 10] = [
    (Some(Moment::InTurn), 100),
    (None, 8),
    (Some(Moment::InTurn), 40),
    (Some(Moment::InTurn), 0),
    (Some(Moment::Rare), 8),
    (Some(Moment::InTurn), 20),
    (None, 20),
    (Some(Moment::InTurn), 4),
    (Some(Moment::Rare), 8),
    (Some(Moment::InTurn), 20),
];
/// Number of writes for which a round waits for its moment.
const AWAITED_WRITES_MAX: usize = 1_500;
const ROUNDS_PER_CUT_RECOVERY: usize = 3;

/// What the rounds have covered.
#[derive(Default)]
pub struct Coverage {
    cut_recoveries: u64,
    /// The state of each folder that has lost something.
    states: Vec<CrashState>,
    /// As in [`PowerCut`], for all disks.
    kinds_of_syncs: (usize, usize),
}

impl Coverage {
    pub const fn is_complete(&self) -> bool {
        self.kinds_of_syncs.0 == self.kinds_of_syncs.1
    }

    /// Returns the words that follow the number of rounds in a verdict.
    pub fn describe(&self, crowd: &Crowd, faults: &Injector) -> String {
        use CrashState::*;
        let (met, kinds) = self.kinds_of_syncs;
        let [data, names, torn, zeros] = [LostData, LostNames, TornWrites, Zeros]
            .map(|state| self.states.iter().filter(|it| **it == state).count());
        let zeros = if faults.allows_zeros { zeros.to_string() } else { "left out".to_owned() };
        format!(
            " and {} during recovery, {}; crash states: lost data {data}, lost names {names}, \
             torn writes {torn}, zeros {zeros}; {met} of {kinds} kinds of syncs met each state",
            self.cut_recoveries,
            crowd.describe_keys()
        )
    }
}

pub async fn cut_during_writes(
    crowd: &mut Crowd,
    faults: &mut Injector,
    coverage: &mut Coverage,
) -> Round {
    let (totals, round) = (Arc::clone(&crowd.totals), crowd.round);
    if crowd.round.is_multiple_of(10) {
        totals.progress.send_replace(format!("power failure {}", crowd.round + 1));
    }
    let (moment, writes_max) = PLANS[crowd.round % PLANS.len()];
    // With several writers, the sync of one often covers for another. But a replica may refuse writes.
    let mut writers = crowd.clients.len();
    if round == 0 || crowd.endpoints > 1 {
        losses::settle(crowd).await?;
    } else {
        writers = moment.map_or(1, |_| writers.min([1, 3, writers][fastrand::usize(..3)]));
    }
    faults.arm_disks()?;
    let cut = async |stream: &Stream| {
        stream.await_writes(fastrand::usize(writes_max / 4..=writes_max)).await;
        moment.map_or_else(|| stream.end_with_kind(round / 5), |moment| faults.aim_disk(moment));
        let count = moment.map_or(AWAITED_WRITES_MAX / 10, |_| AWAITED_WRITES_MAX);
        let has_hit = tokio::select! {
            () = faults.hanging_disk() => true,
            () = stream.await_writes(count) => false,
        };
        faults.check_servers_run()?;
        Ok((faults.cut_power(|| stream.stop(), &totals).await?, has_hit))
    };
    let (writes, (mut cuts, has_hit)) = Stream::run(crowd, writers, cut).await?;
    let (doubt, mut notes) = (doubt_of_survival(&cuts), Vec::from_iter(PowerCut::describe(&cuts)));
    coverage.kinds_of_syncs =
        cuts.iter().map(|it| it.kinds_of_syncs).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1));
    if (crowd.round + 1).is_multiple_of(ROUNDS_PER_CUT_RECOVERY) {
        let again = cut_during_recovery(crowd, faults).await?;
        notes.extend(PowerCut::describe(&again).map(|it| format!("during the recovery, {it}")));
        coverage.cut_recoveries += 1;
        cuts.extend(again);
    }
    coverage.states.extend(cuts.iter().filter_map(PowerCut::effect));
    if let Some(reason) = cuts.iter().find_map(|cut| cut.blind_spot.as_ref()) {
        return Err(Error::unavailable(reason.clone()).into());
    }

    faults.restart()?;
    let recovery = recovery::recover(crowd, faults).await?;
    if !is_complete(&recovery) {
        return Ok(report(crowd, faults, recovery, notes).await?);
    } else if writes.is_empty() && !(has_hit && writes_max == 0) {
        return Err(crowd.unanswered());
    } else if let Some(doubt) = doubt {
        return Err(Stop::Undecided(doubt));
    }
    crowd.keeps(Promise::PowerDurability);
    Ok(())
}

/// Starts the store, and cuts the power at one of its syncs, or else as soon as it answers.
async fn cut_during_recovery(crowd: &mut Crowd, faults: &mut Injector) -> Result<Vec<PowerCut>> {
    faults.aim_disk(Moment::InTurn);
    faults.restart()?;
    crowd.totals.record_event("the store starts again".to_owned());
    let hanging_disk = faults.hanging_disk();
    // A store that fails here will also fail at its next start, and is judged then.
    tokio::select! {
        () = hanging_disk => {}
        _ = faults.await_start(&*crowd.driver) => {}
    }
    faults.cut_power(|| {}, &crowd.totals).await
}

fn is_complete(recovery: &Recovery) -> bool {
    recovery.as_ref().is_ok_and(|losses| losses.lost.is_empty())
}

/// Counts a violation, after a restart with all data as a control.
async fn report(
    crowd: &mut Crowd,
    faults: &mut Injector,
    recovery: Recovery,
    notes: Vec<String>,
) -> Result<()> {
    crowd.totals.suspects_loss.store(true, Ordering::Relaxed);
    let mut crash = Crash { notes, ..Crash::with_folder(faults, &crowd.totals)? };
    let control = async {
        crash.folder.iter().try_for_each(|folder| faults.undo_power_failure(folder))?;
        faults.restart()?;
        crowd.driver.replace_shared_client();
        recovery::recover(crowd, faults).await
    };
    let control = match control.await {
        Ok(control) if is_complete(&control) => "the store has all its keys".to_owned(),
        Ok(_) => {
            "the store fails too, so a plain kill or an earlier failure is the cause".to_owned()
        }
        Err(error) => format!("there is no result: {}", error.message()),
    };
    crash.notes.push(format!("control: if the same crash takes nothing from the disk, {control}"));
    match recovery {
        Ok(losses) => {
            losses::report(crowd, Promise::PowerDurability, &losses.lost, FAULT);
            crowd.crash = Some(crash);
        }
        Err(it) => _ = it.report(crowd, faults, (Promise::PowerDurability, FAULT), crash).await?,
    }
    Ok(())
}

/// Returns the reason why writes may have survived only because the power failure has missed them.
fn doubt_of_survival(cuts: &[PowerCut]) -> Option<String> {
    if let Some(file) = cuts.iter().find_map(|cut| cut.outside_file.as_ref()) {
        return Some(format!("the store uses {}; keep all its data in {{dir}}", file.display()));
    }
    let has_synced = cuts.iter().any(|cut| cut.syncs > 0);
    (!has_synced)
        .then(|| "the writes survived without any sync; keep the store's data in {dir}".to_owned())
}
