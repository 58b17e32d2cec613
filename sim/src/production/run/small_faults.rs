//! Checks that a healthy cluster tolerates small faults.
//!
//! The run cuts the connections of a client while the client waits for a response, and pauses hosts
//! for a moment. All calls must succeed, and no node may start an election. The library's client
//! must hide a broken connection: it reconnects, and repeats the request if this is safe.

use std::time::Duration;

use madsim::time::sleep;
use plimsoll::client::Client;

use plimsoll::kv::{Action, Command};
use tokio::sync::oneshot;

use super::operations::key;
use super::{Run, TIME_SLOT};
use crate::names::NodeName;
use crate::production::event_log::EventKind;
use crate::production::proxy::{Link, OPERATOR};
use crate::production::remote_clients::client_options;
use crate::production::runtime::spawn_in;
use crate::promises::{CALLS_SURVIVE_BROKEN_CONNECTIONS, ELECTIONS_HAVE_A_CAUSE, Violation};

/// Number of client calls that the simulator interrupts on purpose, to test that the client
/// reconnects.
const INTERRUPTED_CALL_COUNT: u32 = 4;
/// Longest time from the start of a client's call until the simulator cuts its connection, in
/// microseconds.
const CUT_WITHIN_US: u64 = 30_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which the simulator pauses the leader, to test that a short pause causes no election.
///
/// It is shorter than any election timeout. It is also below the tolerated clock skew, because the
/// leader would mistake messages that waited longer for a sign of a wrong clock.
const LEADER_PAUSE: Duration = Duration::from_millis(200);
/// Time for which the simulator pauses a follower, to test that the follower starts no election.
///
/// The pause is longer than the election timeout, but too short for the leader to demote a voter.
const FOLLOWER_PAUSE: Duration = Duration::from_millis(2_200);
/// Time for which the simulator watches for an election after a paused node resumes, in
/// milliseconds.
const REACTION_TIME_MS: u128 = 800;

impl Run {
    /// Checks that a healthy cluster tolerates broken client connections and short pauses of nodes.
    ///
    /// No call may fail, and no node may start an election.
    pub(super) async fn expect_tolerance_of_small_faults(&mut self) -> Result<(), Violation> {
        // The simulator has just set all clocks. A leader that still has older readings of the others
        // takes its own for wrong, and transfers its role.
        self.let_nodes_react().await?;
        let election_count_before = self.count_elections();
        self.check_calls_over_cut_connections().await?;
        self.check_pauses_cause_no_election(election_count_before).await?;

        // A small cluster skips the pauses and their checks, so check for elections here too.
        self.check_no_election_since(election_count_before, "some connections of a client broke")
    }

    async fn check_pauses_cause_no_election(
        &mut self,
        election_count_before: u64,
    ) -> Result<(), Violation> {
        // A cluster of one or two voters loses its majority if one of them pauses, so skip it.
        let leader = self.find_leader().await.filter(|(_, status)| status.raft.voters.len() > 2);
        let Some((leader, _)) = leader else { return Ok(()) };
        let members = self.expected_member_hosts();
        let Some(follower) = members.into_iter().find(|member| *member != leader) else {
            return Ok(());
        };

        // Pause the leader, and then a follower. Neither pause may cause an election.
        for (host_index, pause) in [(leader, LEADER_PAUSE), (follower, FOLLOWER_PAUSE)] {
            self.pause_for(host_index, pause).await?;
            let cause = format!("{} paused for {pause:?}", NodeName(host_index));
            self.check_no_election_since(election_count_before, &cause)?;
        }
        Ok(())
    }

    /// Checks that the number of elections is still `count_before`. `cause` describes the latest
    /// fault, for the failure report.
    fn check_no_election_since(&self, count_before: u64, cause: &str) -> Result<(), Violation> {
        if self.count_elections() == count_before {
            return Ok(());
        }
        Err(ELECTIONS_HAVE_A_CAUSE.broken(format!("a node started an election after {cause}")))
    }

    /// Returns the number of elections that the running nodes have started.
    fn count_elections(&self) -> u64 {
        let state = self.shared.lock();
        let handles = state.hosts.iter().filter_map(|host| host.node_handle.as_ref());
        handles.map(|handle| handle.metrics().elections_started.value()).sum()
    }

    /// Pauses a host for the given time. Then lets the cluster run briefly, so that any election
    /// caused by the pause has time to start.
    async fn pause_for(&mut self, host_index: u8, pause: Duration) -> Result<(), Violation> {
        {
            let mut state = self.shared.lock();
            state.pause(host_index);
            let text = format_args!("pauses for {pause:?}");
            state.event_log.add(Some(host_index), EventKind::Major, text);
        }
        sleep(pause).await;
        self.shared.lock().resume(host_index);

        self.let_nodes_react().await
    }

    async fn let_nodes_react(&mut self) -> Result<(), Violation> {
        let time_slot_count = REACTION_TIME_MS / TIME_SLOT.as_millis();
        for _ in 0..time_slot_count {
            self.run_cluster_briefly().await?;
        }
        Ok(())
    }

    /// Checks that a client's calls succeed even if the simulator cuts the client's connections.
    async fn check_calls_over_cut_connections(&mut self) -> Result<(), Violation> {
        let host_count = self.host_count();
        let client_endpoint = OPERATOR; // Our client borrows the operator's network address.
        let client = Client::new(client_options(client_endpoint, host_count));
        for call_number in 0..INTERRUPTED_CALL_COUNT {
            let pending_call = self.start_call_in_background(client.clone(), call_number);

            // Cut the client's connections to all hosts, usually before the response has arrived.
            sleep(Duration::from_micros(self.rng.below(CUT_WITHIN_US))).await;
            let links = (0..host_count).map(|host| Link { from: client_endpoint, to: host });
            self.proxy.cut(links.collect());

            // The client must reconnect and complete the call. Anything else breaks the invariant.
            let call_result = pending_call.await.unwrap_or(Err("a call has panicked".to_owned()));
            call_result.map_err(|details| CALLS_SURVIVE_BROKEN_CONNECTIONS.broken(details))?;
        }
        Ok(())
    }

    /// Sends one read or write to the cluster from a background task. Returns a channel that
    /// receives the result.
    fn start_call_in_background(
        &self,
        client: Client,
        call_number: u32,
    ) -> oneshot::Receiver<Result<(), String>> {
        let (result_sender, result_receiver) = oneshot::channel();
        spawn_in(self.helper_processes.operator, async move {
            let call_result = perform_call(&client, call_number).await;
            // Sending only fails if the receiver was dropped, which we can ignore.
            let _ = result_sender.send(call_result);
        });
        result_receiver
    }
}

/// Sends one request to the cluster: a write if `call_number` is even, otherwise a read.
///
/// Neither request touches the keys that the simulation's other clients use.
async fn perform_call(client: &Client, call_number: u32) -> Result<(), String> {
    // Alternate between a write and a read.
    if call_number.is_multiple_of(2) {
        // Opening a client session is a write that changes no key.
        let response = client.write(Command::new(Action::OpenSession), CALL_TIMEOUT).await;
        return response.answer.map(drop).map_err(|error| format!("opening a session: {error}"));
    }

    let result = client.has(key(), CALL_TIMEOUT).await;
    result.map(drop).map_err(|error| format!("reading a key: {error}"))
}
