//! Join requests and membership changes.

use std::collections::BTreeMap;

use tracing::{debug, info, warn};

use super::RunningMember;
use crate::core::gossip::Verdict;
use crate::core::raft::{Body, Envelope, ForwardRejection, Hello, Member, Now, Request};
use crate::network::node::events::NODE;
use crate::network::node::frames::Frame;
use crate::network::node::membership::{
    JoinRejection, JoinRequest, JoinResponse, ProposedChange, describe_risk, word_for,
};

impl RunningMember {
    /// Runs the periodic membership work. A leader proposes the next membership change, and a node
    /// that is not a voter yet asks the leader to let it join.
    pub(super) fn manage_membership(&mut self, now: Now) {
        self.hold_removals(now);

        // The membership controller decides what to do, and we carry out its actions.
        let actions = {
            let gossip = self.driver.gossip.borrow();
            self.membership.tick(&self.node, gossip.as_ref(), now)
        };
        self.driver.metrics.trailing_ms.send_replace(self.membership.trailing_ms(now));
        self.check_vote(false);
        if self.node.is_removed() {
            let health = &self.driver.monitor.health;
            health.send_if_modified(|it| !std::mem::replace(&mut it.is_removed, true));
        }
        if let Some(why) = actions.name_warning {
            let node = &self.driver.options.name;
            warn!(target: NODE, node, why, "two nodes have the same name");
        }
        // A member that returns just now must go on writing, so nobody asks it to pause.
        for member in actions.members_to_replace {
            self.driver.removals.inquire(member, false);
        }
        if let Some(change) = actions.proposed_change {
            self.propose_membership_change(change, now);
        }
        if let Some((address, request)) = actions.join_request {
            self.driver.links.send_to_all_at(&address, Frame::JoinRequest(request));
        }
    }

    /// Keeps Raft and the membership rules from removing a member whose durable writes could be lost.
    fn hold_removals(&mut self, now: Now) {
        for member in std::mem::take(&mut self.node.removals.wanted) {
            self.driver.removals.inquire(member, true);
        }

        // A follower does this too, because it may lead before its next tick.
        let mut verdicts = BTreeMap::new();
        let mut objections = BTreeMap::new();
        for id in self.node.members().keys().copied() {
            let verdict = self.driver.removals.verdict(id, now);
            verdicts.insert(id, verdict);
            let objection = match verdict {
                Verdict::Allowed => continue,
                // The node that has the request repeats it at each tick.
                Verdict::Open => ForwardRejection::Busy,
                Verdict::Refused => {
                    ForwardRejection::Refused(describe_risk(&word_for(self.node.members(), id)))
                }
            };
            objections.insert(id, objection);
        }
        self.node.removals.objections = objections;
        self.membership.verdicts = verdicts;
    }

    /// Publishes whether this node still waits for a vote. `is_current` follows a linearizable read.
    pub(super) fn check_vote(&mut self, is_current: bool) {
        if !self.first_vote.needs_check(&self.node, &self.driver.options) {
            return;
        }
        let is_due = {
            let gossip = self.driver.gossip.borrow();
            let now = self.driver.now();
            self.first_vote.is_due(
                &self.node,
                &self.driver.options,
                gossip.as_ref(),
                is_current,
                now,
            )
        };
        let health = &self.driver.monitor.health;
        health.send_if_modified(|health| {
            std::mem::replace(&mut health.awaits_vote, is_due) != is_due
        });
    }

    fn propose_membership_change(&mut self, change: ProposedChange, now: Now) {
        let ProposedChange { changes, reason } = change;
        let node = &self.driver.options.name;
        debug!(target: NODE, node, ?changes, why = reason, "proposes a membership change");

        // The Raft node may retry a request until its deadline, but this change could be outdated
        // by then. So we set the deadline to now, which allows just one attempt. We don't wait for
        // the response either: if the change is still needed, a later tick proposes it again.
        let deadline_ms = now.monotonic_ms;
        let id = self.next_request_id();
        self.node.handle_request(id, Request::Change(changes), deadline_ms, now);
    }

    /// Handles a hello: the message with which a new node looks for a cluster. We respond with the
    /// id of our cluster.
    pub(super) fn handle_hello(&mut self, hello: Hello, now: Now) {
        let cluster = self.driver.identity.cluster.expect("a member has a cluster");
        if let Some(answer) = hello.answer(self.driver.own_member(), cluster, now) {
            self.driver.links.send_frame(&hello.member.address, Frame::Hello(answer));
        }
    }

    /// Responds to a node that asks to join the cluster, or forwards the request to the leader.
    pub(super) fn handle_join_request(&mut self, request: JoinRequest, now: Now) {
        let response = {
            let gossip = self.driver.gossip.borrow();
            self.membership.handle_join_request(&request, &self.node, gossip.as_ref(), now)
        };
        match response {
            // The leader adds the node at a later tick. Until then, the node repeats its request.
            JoinResponse::Pending => {}
            JoinResponse::Forward { leader_address } => {
                self.driver.links.send_frame(&leader_address, Frame::JoinRequest(request));
            }
            JoinResponse::Rejected(reason) => {
                let address = &request.member.address;
                self.driver.links.send_frame(address, Frame::JoinRejected(reason));
            }
            JoinResponse::Removed => self.send_removal_notice(&request.member, now),
        }
    }

    /// Informs a former member that it was removed from the cluster. It then stops asking to join.
    fn send_removal_notice(&mut self, removed: &Member, now: Now) {
        // Include our log index, so that the receiver can ignore the notice if we are behind.
        let notice = Body::NotMember { index: self.node.applied() };
        let identity = &self.driver.identity;
        let envelope = Envelope {
            from: identity.id,
            to: removed.id,
            cluster: identity.cluster.expect("a member has a cluster"),
            wall: now.wall,
            body: notice,
        };
        self.driver.links.send(Some(&removed.address), envelope);
    }

    /// Records that the leader has rejected this node's request to join. The node will try again.
    pub(super) fn handle_join_rejection(&mut self, reason: JoinRejection, now: Now) {
        let why = reason.to_string();
        let is_repeated = self.membership.was_recently_rejected(&reason, now);
        let needs_operator =
            matches!(reason, JoinRejection::PlacesBlocked(_) | JoinRejection::WritesAtRisk(_));
        self.membership.record_rejection(reason, now);
        let node = &self.driver.options.name;
        if !is_repeated && needs_operator {
            warn!(target: NODE, node, why, "join request rejected; retrying");
        } else if !is_repeated {
            info!(target: NODE, node, why, "join request rejected; retrying");
        }
    }
}
