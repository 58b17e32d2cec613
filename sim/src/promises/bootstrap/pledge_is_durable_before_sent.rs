//! A founder sends its pledge only after the pledge is durable.
//!
//! Otherwise, the founder could forget the pledge in a crash and start a second cluster, while
//! others rely on the first pledge. Checked for every hello that a node sends.

use plimsoll::raft::Hello;

use super::{BootstrapChecker, Promise, Violation, describe_pledge};
use crate::names::MemberName;

pub(crate) const PLEDGE_DURABLE_BEFORE_SENT: Promise = Promise {
    name: "pledge is durable before sent",
    sentence: "a founder sends its pledge to start a cluster only after the pledge is durable",
};

impl BootstrapChecker {
    pub fn check_hello(&self, hello: &Hello) -> Result<(), Violation> {
        // A pledge is a node's agreement to start a cluster. It must be on disk before it is sent.
        let Some(sent_pledge) = &hello.agreement else { return Ok(()) };
        let sender = hello.member.id;
        let saved_pledge = self.saved_pledges.get(&sender);
        if saved_pledge == Some(sent_pledge) {
            return Ok(());
        }
        Err(PLEDGE_DURABLE_BEFORE_SENT
            .broken(format!(
                "{} sends its pledge to start {}, but has saved {}",
                MemberName(sender.0),
                describe_pledge(Some(sent_pledge)),
                describe_pledge(saved_pledge)
            ))
            .witness(format_args!("{} has saved its pledge or starts", MemberName(sender.0))))
    }
}
