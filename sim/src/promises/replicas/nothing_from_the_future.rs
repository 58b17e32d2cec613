//! A replica accepts no write whose timestamp is ahead of its clock by more than the clock bound.
//!
//! Such a write would win against later writes of its key. Checked for every newly received write.
//! A clock can jump back, so the check uses the highest time that it has shown.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::WriteId;

use super::{Promise, Violation, WriteLog};
use crate::names::NodeName;

pub(crate) const NOTHING_FROM_THE_FUTURE: Promise = Promise {
    name: "nothing from the future",
    sentence: "a replica does not accept a write whose timestamp is ahead of its clock by more \
               than the clock bound",
};

impl WriteLog {
    pub(super) fn check_no_future_write(
        &self,
        node: u8,
        newly_received: &[WriteId],
        highest_clock_reading: UnixMillis,
    ) -> Result<(), Violation> {
        let max_clock_skew_ms = self.max_clock_skew_ms;
        let latest_allowed_time = highest_clock_reading.after(max_clock_skew_ms);
        for id in newly_received {
            let write_time = self.writes[id].wall_clock_time();
            if write_time > latest_allowed_time {
                let node = NodeName(node);
                let write = self.describe_write(*id);
                return Err(NOTHING_FROM_THE_FUTURE.broken(format!(
                    "{node} has accepted this write, whose timestamp is {write_time:?}: {write}. \
                     Its own clock has shown at most {highest_clock_reading:?} since the \
                     write arrived, and the clock bound is {max_clock_skew_ms} ms"
                )));
            }
        }
        Ok(())
    }
}
