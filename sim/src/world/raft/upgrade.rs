//! The scenario `upgrade`: the cluster begins in an older format version, as an earlier release left it.
//!
//! Its first leaders have to switch the format while nodes crash and members change. Meanwhile, clients
//! already send what only the newer versions can express: shapes, deadlines and increments.

use plimsoll::clock::UnixMillis;
use plimsoll::entry::Ttl;
use plimsoll::kv::{Action, NEWEST_FORMAT, Write};
use plimsoll::raft::Request;

use super::RaftPart;
use crate::rng::Rng;

impl RaftPart<'_> {
    /// Returns the format version in which the cluster begins.
    pub(super) fn first_format(&self) -> u8 {
        if !self.run.plan.is_upgrade() {
            return NEWEST_FORMAT;
        }
        Rng::new(self.run.plan.fault_free_seed()).between(1, u64::from(NEWEST_FORMAT) - 1) as u8
    }

    /// Gives some puts a deadline.
    pub(super) fn add_deadlines(&self, request: &mut Request) {
        let (Request::Write(command), true) = (request, self.run.plan.is_upgrade()) else { return };
        let writes = match &mut command.action {
            Action::Write { write, .. } => std::slice::from_mut(write),
            Action::Transact { writes, .. } => writes,
            _ => &mut [],
        };
        for write in writes {
            // A deadline in the past also gives 1 ms, so the history holds with and without it.
            if let Write::Put { ttl: Some(ttl), .. } = write
                && ttl.as_ms() == 1
            {
                *ttl = Ttl::until(UnixMillis(1), UnixMillis(1));
            }
        }
    }
}
