//! Keeps fencing tokens growing when entries move to another store.
//!
//! An export does not contain the counter behind the tokens. So the target continues at the wall
//! clock in microseconds, which no counter overtakes. A restore does the same.

use std::io::{self, IsTerminal as _};
use std::time::SystemTime;

use super::endpoint::Endpoint;
use crate::core::raft::lineage::RESTORED_REVISION;
use crate::core::types::entry::{ListQuery, Version};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::RESTORED_TOKEN_MAX;
use crate::stores::store::{Backend, StoreHandle};
use crate::tools::cli::output;

/// Raises the counter of the target before its first write, or says that it can't.
///
/// `source` is None for an export, which may come from any store.
pub(super) async fn raise_tokens(target: &Endpoint, source: Option<&Endpoint>) -> Result<()> {
    let Endpoint::Store(store) = target else { return Ok(()) };
    let clock_us = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
    let Some(floor) = u64::try_from(clock_us).ok().filter(|floor| *floor <= RESTORED_TOKEN_MAX)
    else {
        return Err(Error::invalid(
            "fencing tokens continue at the clock in microseconds, but the clock is centuries \
             ahead; correct it",
        ));
    };
    let is_raised = store.raise_tokens(floor).await?;

    let may_have_greater_tokens = match source {
        None => true,
        // The Raft stores of one command share their counter.
        Some(Endpoint::Store(source)) => {
            let lacks_locks = source.info().is_ok_and(|info| !info.conditional_put);
            source.backend() == Backend::Sql && !lacks_locks
        }
        Some(Endpoint::Namespace(_)) => false,
    };
    if !is_raised && store.backend() == Backend::KvRaft && may_have_greater_tokens {
        report_unraised_counter(store).await;
    }
    Ok(())
}

async fn report_unraised_counter(store: &StoreHandle) {
    let id = store.id();
    let read = store.read_page(&ListQuery::new().limit(1).without_values()).await;
    match read.ok().and_then(|read| read.position) {
        // Only a source that was itself raised later can be ahead, so scripts are spared this note.
        Some(Version::Numbered { revision: revision @ RESTORED_REVISION.., .. }) => {
            if io::stderr().is_terminal() {
                output::progress(&format!(
                    "the fencing tokens of {id} continue above {revision}, from the clock of an \
                     earlier import or restore"
                ));
            }
        }
        _ => output::warning(&format!(
            "{id} is in an existing folder or cluster, whose fencing tokens can't be raised; if \
             locks move here, back it up and restore it before they are taken"
        )),
    }
}
