//! Judges a store that does not come back from a crash, or can't read its keys afterwards.

use std::sync::Arc;

use tokio::time::sleep;

use super::crowd::{Crowd, Stop};
use super::losses::{self, Losses};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{is_breakdown, wait_until_available};
use crate::tools::fuzz::faults::{Injector, SECOND_ATTEMPT_PAUSE};
use crate::tools::fuzz::promise::Promise;
use crate::tools::fuzz::results::Crash;

/// The store does not serve after a fault.
pub struct Breakdown {
    is_down: bool,
    problem: String,
}

pub type Recovery = Result<Losses, Breakdown>;

/// Waits for the end of a fault, and reads all keys.
pub async fn recover(crowd: &mut Crowd, faults: &mut Injector) -> Result<Recovery> {
    let (driver, totals) = (Arc::clone(&crowd.driver), Arc::clone(&crowd.totals));
    match faults.end_fault(&*driver, &totals).await {
        Ok(()) => read_all(crowd, faults).await,
        Err(error) => Breakdown::of_start(error).map(Err),
    }
}

pub async fn read_all(crowd: &mut Crowd, faults: &mut Injector) -> Result<Recovery> {
    let mut losses = losses::read_back(crowd).await;
    if matches!(&losses, Err(Stop::Failed(error)) if is_breakdown(error)) {
        sleep(SECOND_ATTEMPT_PAUSE).await;
        losses = losses::read_back(crowd).await;
    }
    let problem = match (losses, faults.check_servers_run()) {
        (Ok(losses), _) => return Ok(Ok(losses)),
        (_, Err(error)) | (Err(Stop::Failed(error)), _) => Breakdown::of_start(error)?.problem,
        (Err(Stop::Undecided(reason)), _) => reason,
    };
    if crowd.clients.iter().any(|client| client.patience.has_timed_out)
        && wait_until_available(&*crowd.driver, false).await.is_ok()
    {
        return Err(Error::unavailable(
            "one client can connect, but not all in time; use a faster machine or driver",
        ));
    }
    Ok(Err(Breakdown { is_down: false, problem }))
}

impl Breakdown {
    /// Fails with the error if it is no evidence against the store.
    pub fn of_start(error: Error) -> Result<Self> {
        match is_breakdown(&error) {
            true => Ok(Self { is_down: true, problem: error.message().to_owned() }),
            false => Err(error),
        }
    }

    /// Counts a violation, and returns it as an error that can end the run. `fault` names the cause,
    /// as in "a kill". Fails if the start command may be to blame instead.
    pub async fn report(
        self,
        crowd: &mut Crowd,
        faults: &mut Injector,
        (promise, fault): (Promise, &str),
        mut crash: Crash,
    ) -> Result<Error> {
        let what = if self.is_down { "did not come back" } else { "can't read its keys" };
        let (sentence, problem) = (format!("the store {what} after {fault}"), self.problem);
        if self.is_down
            && let Some(doubt) = faults.doubt_of_start_command(&*crowd.driver).await?
        {
            crash.folder.iter().for_each(|folder| _ = std::fs::remove_dir_all(folder));
            return Err(Error::invalid(format!("{sentence}; {doubt}\n{problem}")));
        }
        crash.notes.splice(..0, problem.trim_start_matches("--start: ").lines().map(str::to_owned));
        let write = crowd.ledger.latest_write().cloned();
        crowd.violates(promise, sentence.clone(), &write);
        if let Some((_, Some(contradiction))) = crowd.situations.last_mut() {
            contradiction.decisive_calls.clear();
        }
        crowd.crash = Some(crash);
        Ok(Error::unavailable(format!("{sentence}\n{problem}")))
    }
}
