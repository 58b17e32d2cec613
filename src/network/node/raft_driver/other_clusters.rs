//! Finds other clusters while the node is the only member of its own. [`SoleMember`] decides what
//! follows.
//!
//! The node asks for their status as a client, because nodes of every release and of every cluster
//! answer a client.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::error;

use super::RunningMember;
use crate::adapters::transport::{Greeting, Role, Secret, connect};
use crate::core::raft::sole_member::{LOOK_MS, OtherCluster, Service, SoleMember};
use crate::core::raft::{ClusterId, Member};
use crate::core::types::limits::RAFT_MEMBERS_MAX;
use crate::network::client::ask_for_status;
use crate::network::node::driver_inbox::{Input, PendingRequest};
use crate::network::node::events::NODE;
use crate::network::node::owned_task::OwnedTask;
use crate::network::protocol::MET_ANOTHER_CLUSTER;

/// Time limit of a question, and the pause before the next one to the same address.
const QUESTION_TIME: Duration = Duration::from_millis(LOOK_MS);

/// State of the search for other clusters.
#[derive(Default)]
pub(super) struct Lookout {
    pub sole_member: SoleMember,
    /// Requests that wait while the node looks.
    pub held_requests: Vec<PendingRequest>,
    questions: BTreeMap<String, OwnedTask>,
    last_tick: Option<Instant>,
}

impl RunningMember {
    fn is_sole_member(&self) -> bool {
        self.node.members().keys().eq([&self.driver.identity.id])
    }

    pub(super) fn start_lookout(&mut self) {
        if let Some(network) = &self.driver.options.network
            && network.member_listen_address().is_some()
        {
            let revision = self.node.machine().revision();
            self.lookout.sole_member =
                SoleMember::at_start(revision, &network.join, &network.advertise);
        }
        self.tick_lookout();
    }

    pub(super) fn tick_lookout(&mut self) {
        // A busy node skips ticks, so they do not measure time. A paused one hears nobody, so a long gap counts less.
        let elapsed_ms = self.lookout.last_tick.replace(Instant::now()).map_or(0, |last| {
            (last.elapsed().as_millis() as u64)
                .min(LOOK_MS / 4)
                .max(self.driver.options.raft.tick_ms)
        });
        self.lookout.questions.retain(|_, task| !task.is_finished());
        if !self.is_sole_member() {
            self.lookout.sole_member = SoleMember::default();
        } else if let Some(network) = &self.driver.options.network {
            self.lookout.sole_member.handle_tick(elapsed_ms);
            network.join.clone().into_iter().for_each(|address| self.ask(address));
        }
        self.driver.monitor.set_service(self.lookout.sole_member.service());

        self.driver.fail_expired_requests(&mut self.lookout.held_requests);
        let held = std::mem::take(&mut self.lookout.held_requests);
        if !held.is_empty() {
            self.handle_inputs(held.into_iter().map(Input::Request));
        }
    }

    pub(super) fn handle_other_cluster(&mut self, address: String, other: Option<OtherCluster>) {
        if !self.is_sole_member() {
            return;
        }
        let sole_member = &mut self.lookout.sole_member;
        let before = sole_member.service();
        sole_member.handle_meeting(self.node.machine().revision(), other);
        if sole_member.service() != before {
            self.driver.monitor.set_service(Service::Refuses);
            let (node, why) = (&self.driver.options.name, MET_ANOTHER_CLUSTER);
            error!(target: NODE, node, address, why, "refuses calls");
        }
        self.ask(address);
    }

    /// Asks the node at an address for its cluster, unless it was just asked.
    fn ask(&mut self, address: String) {
        let (driver, questions) = (&self.driver, &mut self.lookout.questions);
        let Some(network) = &driver.options.network else { return };
        if address == network.advertise
            || questions.contains_key(&address)
            || questions.len() >= network.join.len() + RAFT_MEMBERS_MAX
        {
            return;
        }
        let (secret, inbox) = (network.secret.clone(), driver.links.raft_inbox.clone());
        let (own, cluster) = (driver.own_member(), driver.identity.cluster);
        let (key, names) = (address.clone(), driver.links.names.clone());
        let task = OwnedTask::spawn(async move {
            let mut answer = None;
            for ip in names.resolve(&address).await.unwrap_or_default() {
                let question = cluster_at(ip, &secret, &own, cluster);
                answer = timeout(QUESTION_TIME, question).await.ok().flatten();
                if answer.is_some() {
                    break;
                }
            }
            if let Some(inbox) = inbox.upgrade() {
                if let Some(other) = answer {
                    _ = inbox.send(Input::OtherCluster(address.clone(), Some(other))).await;
                }
                _ = inbox.send(Input::Asked(address)).await;
            }
            sleep(QUESTION_TIME).await;
        });
        questions.insert(key, task);
    }
}

/// Returns the cluster of the node at an address, if it responds and belongs to another one.
async fn cluster_at(
    address: SocketAddr,
    secret: &Secret,
    own: &Member,
    own_cluster: Option<ClusterId>,
) -> Option<OtherCluster> {
    let name = own.name.clone();
    let greeting =
        Greeting { role: Role::Client, cluster: None, id: None, name, address: String::new() };
    let mut connection =
        connect(&address.to_string(), secret, &greeting, QUESTION_TIME).await.ok()?;
    // A copy of this node's folder has the same ids, and is its own majority too.
    let peer = &connection.peer;
    let is_copy = peer.id == Some(own.id) && (peer.name != own.name || peer.address != own.address);
    if peer.cluster? == own_cluster? && !is_copy {
        return None;
    }
    let other = ask_for_status(&mut connection).await?;
    let is_this_node = |it: &Member| it.name == own.name || it.address == own.address;
    Some(OtherCluster {
        revision: other.revision,
        member_count: other.members.len(),
        lists_this_node: !is_copy && other.members.values().any(is_this_node),
    })
}
