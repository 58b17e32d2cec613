//! Drives nodes and clients to their limits, and checks that they return from there.
//!
//! During a run, overload is a fault like any other, and its errors count as temporary. A leaked
//! permit causes the same errors. So after the repair, the clients that have lived through the
//! faults must get the full capacity of their connections and sessions, even after they have
//! abandoned as many calls as the limits allow.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use madsim::time::{sleep, timeout};
use plimsoll::client::Client;
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::entry::ListQuery;
use plimsoll::error::{Error, Result};
use plimsoll::kv::{Action, Command};
use plimsoll::limits::{self, CLIENT_BACKUPS_MAX, simulated};
use plimsoll::node::NodeHandle;
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::operations::{client_of, download_backup, key, keyspace, put};
use super::{FaultKind, Run};
use crate::heap;
use crate::names::NodeName;
use crate::production::disk::replayed_bytes;
use crate::production::proxy::client_proxy_address;
use crate::production::quiet::expect_quiet_node;
use crate::production::runtime::spawn_in;
use crate::promises::{MEMORY_IS_RESPECTED, TEMPORARY_ERRORS_END, Violation, check_compacted};

const PATIENCE: Duration = Duration::from_secs(5);
/// Most sessions, connections, watches or requests that a run uses to reach a limit.
const AFFORDABLE: usize = 48;
/// Number of reads in a round of the check for leaks.
const READS_PER_ROUND: isize = 100;
/// A socket of madsim grows once, at its 32nd message. With keepalives alone, that takes eight rounds.
const ROUNDS_MAX: usize = 9;
/// Memory that a read may seem to leave behind, in bytes. Timers and queues of the runtime vary.
const BYTES_PER_READ_MAX: isize = 150;

impl Run {
    /// Evicts all client sessions while the clients wait for responses, and then cuts their
    /// connections. They repeat writes that the cluster has executed and forgotten.
    pub(super) fn end_sessions(&mut self, host: u8) {
        let sessions = simulated::value("CLIENT_SESSIONS_MAX", limits::CLIENT_SESSIONS_MAX);
        if sessions > AFFORDABLE {
            return;
        }
        self.record_fault(FaultKind::EndSessions, host, "");
        self.lose_responses(1_000);
        let client = client_of(&[host]);
        spawn_in(self.helper_processes.operator, async move {
            sleep(Duration::from_millis(400)).await;
            let open = |client: Client| async move {
                client.write(Command::new(Action::OpenSession), PATIENCE).await.answer
            };
            _ = all_at_once(sessions, || open(client.clone())).await;
        });
    }

    /// Sends a node more than it may accept, from within its process and over the network.
    pub(super) fn flood(&mut self, host: u8) {
        let Some(node) = self.shared.lock().host(host).node_handle.clone() else { return };
        self.record_fault(FaultKind::Flood, host, "");
        spawn_in(self.shared.lock().host(host).process, async move {
            let ask = |node: NodeHandle| async move {
                tokio::join!(node.read(PATIENCE), node.crdt().status()).0
            };
            _ = all_at_once(2 * AFFORDABLE, || ask(node.clone())).await;
        });
        let client = client_of(&[host]);
        spawn_in(self.helper_processes.operator, async move {
            let _unread_watches = all_at_once(12, || watch(client.clone())).await;
            _ = all_at_once(2 * CLIENT_BACKUPS_MAX, || download_backup(client.clone())).await;
            _ = all_at_once(AFFORDABLE, || read(client.clone())).await;
            let connect = || TcpStream::connect(client_proxy_address(host));
            let _silent_connections = all_at_once(AFFORDABLE, connect).await;
            sleep(Duration::from_millis(limits::HANDSHAKE_MS_MAX + 500)).await;
        });
    }

    /// Checks that every node and every remote client has its full capacity.
    pub(super) async fn expect_full_capacity(&mut self) -> Result<(), Violation> {
        for host in self.expected_member_hosts() {
            let session = ClusterSession::new(ClusterAccess::Client(client_of(&[host])));
            self.check_capacity(&format!("a new client of {}", NodeName(host)), Arc::new(session))
                .await?;
        }
        let sessions = self.shared.lock().remote_sessions.clone();
        for (index, session) in sessions {
            self.check_capacity(&format!("client {index}"), session).await?;
        }
        self.run_cluster_briefly().await?;

        let state = self.shared.lock();
        let mut members = state.hosts.iter().filter(|host| host.role.should_be_member());
        members.try_for_each(|host| check_compacted(host.index, host.raft_disk.copy(), &state.plan))
    }

    /// Checks that reads leave no memory behind. A buffer can grow once, but a leak grows in each round.
    pub(super) async fn expect_constant_memory(&mut self) -> Result<(), Violation> {
        // A pause makes the run a fifth longer.
        if self.rng.below(3) != 0 {
            return Ok(());
        }
        let hosts = self.expected_member_hosts();
        let host = self.rng.pick(&hosts);
        let (sender, result) = oneshot::channel();
        spawn_in(self.helper_processes.operator, async move {
            let (client, mut least) = (client_of(&[host]), isize::MAX);
            for _ in 0..ROUNDS_MAX {
                let before = heap::bytes_in_use();
                // A node serves these two on different paths.
                for _ in 0..READS_PER_ROUND / 2 {
                    let time_limit = Duration::from_millis(200);
                    _ = client.has(key(), time_limit).await;
                    _ = client.page(&keyspace("operator"), &ListQuery::new(), time_limit).await;
                }
                // The runtime keeps even a canceled timer until it is due.
                sleep(Duration::from_secs(21)).await;
                least = least.min((heap::bytes_in_use() - before) / READS_PER_ROUND);
                if least <= BYTES_PER_READ_MAX {
                    break;
                }
            }
            _ = sender.send(least);
        });
        match result.await.expect("no fault ends the operator") {
            ..=BYTES_PER_READ_MAX => Ok(()),
            bytes => Err(TEMPORARY_ERRORS_END
                .broken(format!("each read at {} leaks about {bytes} bytes", NodeName(host)))),
        }
    }

    /// Checks that no node holds anything for the calls and faults that have ended.
    pub(super) async fn expect_quiet_nodes(&self) -> Result<(), Violation> {
        for host in self.expected_member_hosts() {
            let node = self.shared.lock().host(host).node_handle.clone();
            expect_quiet_node(host, &node.expect("all faults are repaired")).await?;

            // A node may have freed most of its log, but a start reads all of it from the disk.
            let Some(memory) = plimsoll::system::memory_bytes() else { continue };
            let state = self.shared.lock();
            let log =
                replayed_bytes(state.host(host).raft_disk.copy(), state.plan.storage_options());
            if log > memory / 24 {
                let name = NodeName(host);
                let details = format!(
                    "{name} has {memory} bytes of memory, and a start would read a log of {log}"
                );
                return Err(MEMORY_IS_RESPECTED.broken(details));
            }
        }
        Ok(())
    }

    async fn check_capacity(
        &self,
        name: &str,
        session: Arc<ClusterSession>,
    ) -> Result<(), Violation> {
        let (sender, result) = oneshot::channel();
        spawn_in(self.helper_processes.operator, async move {
            _ = sender.send(use_full_capacity(session).await);
        });
        let result = result.await.expect("no fault ends the operator");
        result.map_err(|error| TEMPORARY_ERRORS_END.broken(format!("{name} received: {error}")))
    }
}

async fn use_full_capacity(session: Arc<ClusterSession>) -> Result<()> {
    let ClusterAccess::Client(client) = session.access().clone() else {
        unreachable!("the session is that of a remote client")
    };
    let write = || {
        let session = Arc::clone(&session);
        async move { put(&session, PATIENCE).await }
    };
    // The other clients have their watches and probes on the same node.
    let requests = simulated::value("RAFT_REQUESTS_MAX", AFFORDABLE) - 4;
    let writes = requests.min(simulated::value("SESSION_REPLIES_MAX", 8));
    let watches = requests.min(simulated::value("CLIENT_WATCHES_MAX", 4)) - 1;

    write().await?;
    let moment = Duration::from_micros(50);
    _ = all_at_once(writes, || timeout(moment, write())).await;
    _ = all_at_once(watches, || timeout(moment, watch(client.clone()))).await;
    _ = all_at_once(requests, || timeout(moment, read(client.clone()))).await;
    for _ in 0..2 {
        sleep(Duration::from_millis(500)).await;
        all_at_once(writes, write).await?;
        all_at_once(requests, || read(client.clone())).await?;
        all_at_once(watches, || watch(client.clone())).await?;
        all_at_once(CLIENT_BACKUPS_MAX, || download_backup(client.clone())).await?;
    }
    Ok(())
}

/// Runs `count` calls at the same time. Returns their results, or the first error.
async fn all_at_once<T, E, F>(count: usize, call: impl Fn() -> F) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<T, E>> + Send + 'static,
    T: Send + 'static,
    E: Send + 'static,
{
    let tasks: Vec<_> = (0..count).map(|_| tokio::spawn(call())).collect();
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.expect("a panic ends the run"));
    }
    results.into_iter().collect()
}

async fn read(client: Client) -> Result<bool, Error> {
    client.has(key(), PATIENCE).await
}

async fn watch(client: Client) -> Result<impl Send, Error> {
    client.watch(&keyspace("left"), Bytes::new(), None, PATIENCE).await
}
