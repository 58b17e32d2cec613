//! The workload that cuts the power during writes and during recovery, and reads all keys again.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::crowd::{Crowd, Round, Stop};
use super::losses::{self, Losses};
use super::recovery::{self, Recovery};
use super::stream::Stream;
use super::{sizes, tears};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::faults::{Control, CrashState, Injector, Moment, PowerCut};
use crate::tools::fuzz::promise::Promise;
use crate::tools::fuzz::results::Crash;

const FAULT: &str = "a power failure";
/// The moments of consecutive rounds, each with the most writes that come before it is awaited.
/// Without a moment, the power fails after the answer to a write.
const PLANS: [(Option<Moment>, usize); 11] = [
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
    (None, 4),
];
/// Number of writes for which a round waits for its moment.
const AWAITED_WRITES_MAX: usize = 1_500;
const ROUNDS_PER_CUT_RECOVERY: usize = 3;
const NAMED_SET_UP_FILES_MAX: usize = 6;

/// What the rounds have covered.
#[derive(Default)]
pub struct Coverage {
    cut_recoveries: u64,
    /// Number of failures that have followed the answer to a write.
    cuts_after_answers: usize,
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
        let count = |state| match faults.crash_states.contains(&state) {
            true => self.states.iter().filter(|met| **met == state).count().to_string(),
            false => "left out".to_owned(),
        };
        let [data, names, torn, zeros] = [LostData, LostNames, TornWrites, Zeros].map(count);
        format!(
            " and {} during recovery, {}; crash states: lost data {data}, lost names {names}, \
             torn writes {torn}, zeros {zeros}; {met} of {kinds} kinds of syncs were tried with every state",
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
    let totals = Arc::clone(&crowd.totals);
    if crowd.round.is_multiple_of(10) {
        totals.progress.send_replace(format!("power failure {}", crowd.round + 1));
    }
    let (moment, writes_max) = PLANS[crowd.round % PLANS.len()];
    // With several writers, the sync of one often covers for another. But a replica may refuse writes.
    let mut writers = crowd.clients.len();
    if crowd.round == 0 || crowd.endpoints > 1 {
        losses::settle(crowd).await?;
    } else {
        writers = moment.map_or(1, |_| writers.min([1, 3, writers][fastrand::usize(..3)]));
    }
    sizes::find_largest(crowd, faults).await?;
    faults.begin_writes()?;
    let turn = coverage.cuts_after_answers;
    coverage.cuts_after_answers += usize::from(moment.is_none());
    let cut = async |stream: &Stream| {
        stream.await_writes(fastrand::usize(writes_max / 4..=writes_max)).await;
        moment.map_or_else(|| stream.end_with_kind(turn), |moment| faults.aim_disk(moment));
        let count = moment.map_or(AWAITED_WRITES_MAX / 10, |_| AWAITED_WRITES_MAX);
        let has_hit = tokio::select! {
            () = faults.hanging_disk() => true,
            () = stream.await_writes(count) => false,
        };
        faults.check_servers_run()?;
        Ok((faults.cut_power(|| stream.stop(), &totals).await?, has_hit))
    };
    let (writes, (mut cuts, has_hit)) = Stream::run(crowd, writers, cut).await?;
    let doubt = doubt_of_survival(&cuts, faults);
    let mut notes = Vec::from_iter(PowerCut::describe(&cuts));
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
        let set_up_files = cuts.into_iter().flat_map(|cut| cut.set_up_files).collect();
        return Ok(report(crowd, faults, recovery, notes, set_up_files).await?);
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
    recovery.as_ref().is_ok_and(Losses::is_harmless)
}

/// Counts a violation, after controls that look for its cause.
async fn report(
    crowd: &mut Crowd,
    faults: &mut Injector,
    recovery: Recovery,
    notes: Vec<String>,
    set_up_files: Vec<PathBuf>,
) -> Result<()> {
    crowd.totals.suspects_loss.store(true, Ordering::Relaxed);
    let mut crash = Crash { notes, ..Crash::with_folder(faults, &crowd.totals)? };
    let control = async {
        crash.folder.iter().try_for_each(|folder| faults.save_crash(folder))?;
        survives(crowd, faults, Control::NothingLost).await
    };
    let control = control.await;
    let result = match &control {
        Ok(true) => "the store has all its keys".to_owned(),
        Ok(false) => {
            "the store fails too, so a plain kill or an earlier failure is the cause".to_owned()
        }
        Err(error) => format!("there is no result: {}", error.message()),
    };
    crash.notes.push(format!("control: if the same crash takes nothing from the disk, {result}"));

    // Most stores leave some unsynced file of their start, such as a log for people. The set-up is
    // named only if it explains the violation.
    if !set_up_files.is_empty()
        && matches!(control, Ok(true))
        && matches!(survives(crowd, faults, Control::SetUpSynced).await, Ok(true))
    {
        crash.notes.extend(about_set_up(set_up_files));
    }

    match recovery {
        Ok(Losses { lost, torn, .. }) if lost.is_empty() => {
            tears::report(crowd, Promise::PowerDurability, &torn, FAULT);
            crowd.crash = Some(crash);
        }
        Ok(Losses { lost, .. }) => {
            losses::report(crowd, Promise::PowerDurability, &lost, FAULT);
            crowd.crash = Some(crash);
        }
        Err(it) => _ = it.report(crowd, faults, (Promise::PowerDurability, FAULT), crash).await?,
    }
    Ok(())
}

/// Starts the store on a milder outcome of the latest power failure. Returns true if it has all its keys.
async fn survives(crowd: &mut Crowd, faults: &mut Injector, control: Control) -> Result<bool> {
    faults.rewind_disks(control)?;
    faults.restart()?;
    crowd.driver.replace_shared_client();
    // A write without an answer that this outcome shows is not binding for another outcome.
    let ledger = crowd.ledger.clone();
    let recovery = recovery::recover(crowd, faults).await;
    crowd.ledger = ledger;
    Ok(is_complete(&recovery?))
}

/// Returns the notes on files whose unsynced data from the set-up has caused a violation.
///
/// The calls do not show whether the store or a script has written them, so the notes cover both.
fn about_set_up(mut files: Vec<PathBuf>) -> [String; 2] {
    // The servers of a cluster have the same files.
    files.sort();
    files.dedup();
    let named = files.iter().take(NAMED_SET_UP_FILES_MAX).map(|file| file.display().to_string());
    let mut names = Vec::from_iter(named).join(", ");
    if files.len() > NAMED_SET_UP_FILES_MAX {
        names += &format!(" and {} more", files.len() - NAMED_SET_UP_FILES_MAX);
    }
    [
        format!(
            "control: if the files that date from the set-up are synced, the store has all its keys. \
             They were written before its first answer: {names}"
        ),
        "remedy: if your start script has prepared them, let it run `sync -f {dir}` afterwards. If the \
         store has created them, the store must sync them"
            .to_owned(),
    ]
}

/// Returns the reason why writes may have survived only because the power failure has missed them.
fn doubt_of_survival(cuts: &[PowerCut], faults: &Injector) -> Option<String> {
    if let Some(file) = cuts.iter().find_map(|cut| cut.outside_file.as_ref()) {
        return Some(format!("the store uses {}; keep all its data in {{dir}}", file.display()));
    }
    let has_synced = cuts.iter().any(|cut| cut.syncs > 0);
    let fix = match faults.crash_states.contains(&CrashState::LostData) {
        true => "keep the store's data in {dir}",
        false => "don't leave out the state lost-data",
    };
    (!has_synced).then(|| format!("the writes survived without any sync; {fix}"))
}
