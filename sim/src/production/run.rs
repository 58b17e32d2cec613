//! Runs one seed, from the start of its cluster to the final checks.
//!
//! A run proceeds in *slots* of 100 ms. After each slot, it finds the leader, ends the faults whose
//! time is over, begins new ones, and restarts hosts that are down. At the end it repairs all
//! faults.
//!
//! Then these conditions must hold:
//! 1. The cluster elects a leader, and every pending operation gets a known outcome.
//! 2. The members are the expected hosts and have the same state.
//! 3. Every watch has received all changes, and the replicas have converged.
//! 4. The history of all clients is linearizable.
//!
//! `setup` derives the settings from the seed. `inject`, `network_faults` and `membership_faults`
//! begin the faults, and `membership_rules` checks the leader's own membership changes. `recovery`,
//! `convergence`, `small_faults`, `load`, `operations` and `clock_faults` contain the final checks, and
//! `report` reports the result.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId as ProcessId;
use madsim::time::{sleep, timeout};
use plimsoll::protocol::{MemberStatus, Phase};
use plimsoll::raft::Role;

use super::crash::DataLoss;
use super::event_log::{EventKind, EventLog};
use super::faults::{FaultKind, FaultRates};
use super::hosts::{Host, HostRole, ProcessState};
use super::membership::MembershipRules;
use super::proxy::{
    Link, OPERATOR, PROXY_IP, Proxy, client_listen_address, client_proxy_address,
    member_listen_address,
};
use super::runtime::{create_process, now, now_us, spawn_in};
use super::schedule::{Fault, Schedule};
use super::state::SharedState;
use crate::promises::Violation;
use crate::report::recording::raft_state;
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::world::{Summary, Workload};

mod clock_faults;
mod convergence;
mod dated_writes;
mod inject;
mod load;
mod membership_faults;
mod membership_rules;
mod network_faults;
mod operations;
mod recovery;
mod report;
mod setup;
mod small_faults;

use membership_rules::MembershipMonitor;
pub(super) use report::run;
use setup::draw_remote_clients;
pub(crate) use setup::has_automatic_membership;

/// Length of one step of the simulation. New faults begin only between two steps.
const TIME_SLOT: Duration = Duration::from_millis(100);
/// Delay between the start of one node and the next at the beginning of a run, in milliseconds.
const START_STAGGER_MS: u64 = 7;
/// Shortest time until a node that has stopped by itself starts again, in milliseconds.
const RESTART_MS_MIN: u64 = 100;
/// Longest time until a node that has stopped by itself starts again, in milliseconds.
const RESTART_MS_MAX: u64 = 2_000;
/// Time within which a running node must return its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(50);
/// Arbitrary constant that is mixed into the simulation's seed to get the seed for random faults.
const FAULT_SEED_SALT: u64 = 0x6661_756c;

/// One simulation: a cluster, its network, and the faults that are in effect.
struct Run {
    shared: SharedState,
    proxy: Proxy,
    fault_rates: FaultRates,
    /// The faults to replay, or None to draw them from `fault_rng`.
    recorded_faults: Option<Vec<Fault>>,
    fault_rng: Rng,
    /// Decides the details of faults and checks. Each fault seeds it anew.
    rng: Rng,
    /// Future events in the order in which they are due. The key is the due time in microseconds,
    /// plus a sequence number that breaks ties.
    scheduled_events: BTreeMap<(u64, u64), ScheduledEvent>,
    /// Number of events scheduled so far. It gives each event a unique sequence number.
    scheduled_count: u64,
    /// Network links that are currently blocked, grouped by the id of the partition that blocks
    /// them.
    blocked_links: BTreeMap<u64, BTreeSet<Link>>,
    /// Number of network partitions so far, which is also the id of the next one.
    partition_count: u64,
    helper_processes: HelperProcesses,
    /// Index of the only host whose wall clock the simulator disturbs. A cluster must tolerate one
    /// wrong clock, but not several.
    wrong_clock_host: u8,
    monitor: MembershipMonitor,
}

/// Action that the simulator performs at a later time, such as ending a fault or restarting a node.
#[derive(Clone, Copy, Debug)]
enum ScheduledEvent {
    /// Starts the node on the host with this index.
    StartNode(u8),
    /// Crashes a host, and restarts it after a random downtime.
    Crash { host: u8, data_loss: DataLoss },
    /// Shuts down the node on the host with this index cleanly.
    CloseNode(u8),
    /// Resumes the paused process of the host with this index.
    Resume(u8),
    /// Ends the network partition with this id.
    EndPartition(u64),
    /// Closes the connections that the network partition with this id blocks.
    CutPartition(u64),
    /// Ends the loss of long packets.
    PassLongPackets,
    /// Ends the fault that blocks the network traffic of this simulated process.
    UnblockTraffic(ProcessId),
    /// Shuts down the host with this index, after its node was removed from the cluster.
    ShutDownRemoved(u8),
    /// Restores the usual disk speed on the host with this index.
    EndSlowDisk(u8),
    /// Gives the host with this index free disk space again.
    EndFullDisk(u8),
    /// Sets the wall clock of a host back, and restarts its node. The seed decides whether the
    /// node shuts down cleanly or crashes.
    RestartWithEarlierClock { host: u8, seed: u64 },
}

impl ScheduledEvent {
    const fn begins_fault(self) -> bool {
        matches!(
            self,
            Self::Crash { .. } | Self::CloseNode(_) | Self::RestartWithEarlierClock { .. }
        )
    }
}

/// Ids of the simulated processes that run no node: client timers, proxy and operator.
///
/// Faults never crash or pause these processes.
struct HelperProcesses {
    /// Process that runs the timers of the simulated clients.
    clients: ProcessId,
    /// Process of the network proxy, which forwards all connections to the hosts.
    proxy: ProcessId,
    /// Process that plays a human operator, and sends requests such as the removal of a member.
    operator: ProcessId,
}

impl HelperProcesses {
    fn create() -> Self {
        let runtime = Handle::current();
        Self {
            clients: runtime.create_node().name("clients").build().id(),
            proxy: runtime.create_node().name("proxy").ip(PROXY_IP).build().id(),
            operator: create_process("operator", OPERATOR),
        }
    }
}

impl Run {
    /// Creates the hosts, the proxy and the clients. No node runs yet.
    fn new(
        plan: Plan,
        membership_rules: Option<MembershipRules>,
        schedule: &Schedule,
        event_log: EventLog,
    ) -> Self {
        let seed = schedule.seed;
        let mut rng = Rng::for_purpose(seed, FAULT_SEED_SALT);
        let hosts = new_hosts(&plan, membership_rules, &mut rng);
        let host_count = u8::try_from(hosts.len()).expect("a run has few hosts");
        let helper_processes = HelperProcesses::create();

        // Decide at random which host gets the clock faults, and which clients use the network.
        let wrong_clock_host = random_host(&mut rng, host_count);
        let remote_clients = draw_remote_clients(&plan, seed);

        let client_process = helper_processes.clients;
        let shared = SharedState::new(plan, hosts, membership_rules, client_process, event_log);
        let run = Self {
            shared,
            proxy: Proxy::default(),
            fault_rates: FaultRates::draw(&mut rng),
            recorded_faults: schedule.faults.clone(),
            fault_rng: Rng::for_purpose(rng.next(), FAULT_SEED_SALT),
            rng,
            scheduled_events: BTreeMap::new(),
            scheduled_count: 0,
            blocked_links: BTreeMap::new(),
            partition_count: 0,
            helper_processes,
            wrong_clock_host,
            monitor: MembershipMonitor::default(),
        };

        // All connections pass through the proxy, so that it can inject network faults.
        run.start_proxy_for_all_hosts();
        run.shared.start_remote_clients(&remote_clients);
        run.shared.start_replica_clients(&run.proxy, seed);
        run
    }

    fn start_proxy_for_all_hosts(&self) {
        // Each host has one proxy address for the other members, and one for clients.
        for host in self.host_indexes() {
            let member_proxy_address = self.shared.lock().host(host).member_proxy_address();
            self.start_proxy(host, member_proxy_address, member_listen_address(host));
            self.start_proxy(host, client_proxy_address(host), client_listen_address(host));
        }
    }

    /// Makes the proxy forward connections at `proxy_address` to a host, which listens at
    /// `host_address`.
    fn start_proxy(&self, host: u8, proxy_address: SocketAddr, host_address: SocketAddr) {
        let task = self.proxy.clone().accept_connections(host, proxy_address, host_address);
        spawn_in(self.helper_processes.proxy, task);
    }

    /// Runs the whole simulation: injects faults into a cluster, repairs the faults, and checks
    /// that the cluster recovers.
    async fn simulate(&mut self) -> Result<Summary, Violation> {
        if let Some(bytes) = plimsoll::system::memory_bytes() {
            let text = format_args!("each node has {bytes} bytes of memory");
            self.shared.lock().event_log.add(None, EventKind::Major, text);
        }

        // Start the nodes, one shortly after the other, and the clients.
        for host_index in self.expected_member_hosts() {
            let start_ms = u64::from(host_index) * START_STAGGER_MS;
            self.schedule(start_ms, ScheduledEvent::StartNode(host_index));
        }
        self.shared.notify_clients(|clients, context| clients.start(context));

        // Inject random faults for the planned duration of the run.
        let duration = Duration::from_millis(self.shared.lock().plan.duration_ms);
        for slot in (1..).take_while(|_| now() < duration) {
            self.run_cluster_briefly().await?;
            self.inject_faults(slot).await;
        }

        // After the repair of all faults, the cluster must recover completely.
        self.repair_all_faults();
        self.expect_leader().await?;
        self.expect_known_outcomes().await?;
        let revision = self.expect_equal_state_machines().await?;
        self.expect_watches_to_catch_up(revision).await?;
        self.expect_equal_replicas().await?;
        self.check_no_replica_call_is_pending()?;
        self.expect_stable_voters().await?;
        self.expect_tolerance_of_small_faults().await?;
        let summary = self.check_history()?;
        self.expect_full_capacity().await?;
        self.expect_constant_memory().await?;
        self.expect_quiet_nodes().await?;
        if self.shared.lock().plan.natural.is_multiple_of(3) {
            self.expect_log_time_to_survive_clock_faults().await?;
        } else {
            self.expect_tolerance_of_operations().await?;
        }
        Ok(summary)
    }

    /// Checks that the history of all clients is linearizable.
    fn check_history(&self) -> Result<Summary, Violation> {
        let mut state = self.shared.lock();
        state.event_log.add(None, EventKind::Major, format_args!("end of the run"));
        state.is_checking_history = true;
        state.clients.finish().inspect(|_| state.is_checking_history = false)
    }

    /// Lets the cluster work for 100 ms. Then checks the invariants, and handles the scheduled
    /// events whose time has come.
    async fn run_cluster_briefly(&mut self) -> Result<(), Violation> {
        sleep(TIME_SLOT).await;
        self.shared.lock().check_violations()?;
        self.restart_exited_nodes();
        self.schedule_shutdown_of_removed_hosts();
        self.handle_due_events();
        self.record_host_and_network_health();
        self.update_leader_and_check_membership().await
    }

    fn handle_due_events(&mut self) {
        while let Some(entry) = self.scheduled_events.first_entry() {
            let (due_us, _) = *entry.key();
            if due_us > now_us() {
                break;
            }
            let event = entry.remove();
            self.handle_event(event);
        }
    }

    /// Schedules a restart of each node that has exited, as a service manager would.
    fn restart_exited_nodes(&mut self) {
        for host_index in self.host_indexes() {
            let process_state = self.shared.lock().host(host_index).process_state;
            let data_loss = match process_state {
                // The node is running, so there is nothing to restart.
                ProcessState::Up => continue,
                // The host is unused, or the start of its node is already scheduled.
                ProcessState::Down => continue,
                // The node has hit a disk error, so it may lose unsynced data.
                ProcessState::NodeStoppedByItself => self.random_loss_of_unsynced_data(),
                // A node must sync all its data when it closes. Test that by dropping the rest.
                ProcessState::NodeClosedOnRequest => DataLoss::AllUnsynced,
            };

            let downtime_ms = self.rng.between(RESTART_MS_MIN, RESTART_MS_MAX);
            self.crash_and_schedule_restart(host_index, data_loss, downtime_ms);
        }
    }

    /// Records which host is the leader, and checks the membership that the leader reports.
    async fn update_leader_and_check_membership(&mut self) -> Result<(), Violation> {
        let Some((host_index, status)) = self.find_leader().await else {
            self.shared.lock().leader = None;
            return Ok(());
        };

        let previous_leader = self.shared.lock().leader.replace(host_index);
        if previous_leader != Some(host_index) {
            let text = format_args!("is the leader of term {}", status.raft.term);
            self.shared.lock().event_log.add(Some(host_index), EventKind::Major, text);
        }
        self.check_membership(&status)
    }

    /// Asks all nodes for their status, and returns the leader's host index and status.
    async fn find_leader(&mut self) -> Option<(u8, MemberStatus)> {
        // An isolated node may still believe that it leads, so take the leader of the highest term.
        let mut leader = None;
        let mut leader_term = 0;
        for host_index in self.host_indexes() {
            let Some(status) = self.status(host_index).await else { continue };
            self.record_raft_id(host_index, status.raft.id); // The membership checks need it.
            if status.raft.role == Role::Leader && status.raft.term > leader_term {
                leader_term = status.raft.term;
                leader = Some((host_index, status));
            }
        }
        leader
    }

    /// Returns the status of the node on a host, or None if it is not a running member or does not
    /// respond in time.
    async fn status(&self, host_index: u8) -> Option<MemberStatus> {
        let node = {
            let state = self.shared.lock();
            let host = state.host(host_index);
            if !host.can_respond() {
                return None;
            }
            host.node_handle.clone()?
        };

        // Give up if the node is too slow, has stopped, or is not a member of the cluster.
        let response = timeout(STATUS_TIMEOUT, node.status()).await.ok()??;
        let Phase::Member(boxed_status) = response.phase else { return None };
        let status = *boxed_status;

        let mut state = self.shared.lock();
        state.host_mut(host_index).status = Some(status.clone());
        state.event_log.observe(host_index, || raft_state(&status.raft));
        Some(status)
    }

    fn host_count(&self) -> u8 {
        self.shared.lock().host_count()
    }

    /// Decides at random which unsynced data a simulated crash will destroy.
    fn random_loss_of_unsynced_data(&mut self) -> DataLoss {
        DataLoss::Random { seed: self.rng.next() }
    }

    /// Crashes a simulated host now, and schedules its node to start again after `downtime_ms`.
    fn crash_and_schedule_restart(&mut self, host_index: u8, loss: DataLoss, downtime_ms: u64) {
        self.shared.crash_host(host_index, loss);
        self.schedule(downtime_ms, ScheduledEvent::StartNode(host_index));
    }

    /// Counts and logs a fault that the simulator injects on a host. `details` may be empty.
    fn record_fault(&self, kind: FaultKind, host_index: u8, details: &str) {
        self.shared.lock().record_fault(kind, Some(host_index), details);
    }

    fn host_indexes(&self) -> std::ops::Range<u8> {
        0..self.host_count()
    }

    /// Returns the hosts that should be members of the cluster.
    fn expected_member_hosts(&self) -> Vec<u8> {
        let state = self.shared.lock();
        let expected = state.hosts.iter().filter(|host| host.role.should_be_member());
        expected.map(|host| host.index).collect()
    }

    /// Schedules a host's node to start as soon as possible. The simulator handles scheduled events
    /// every 100 ms.
    fn start_node_soon(&mut self, host_index: u8) {
        self.schedule(0, ScheduledEvent::StartNode(host_index));
    }

    /// Schedules an event to happen after `delay_ms`. It can be up to 100 ms late, because the
    /// simulator handles due events only that often.
    fn schedule(&mut self, delay_ms: u64, event: ScheduledEvent) {
        self.scheduled_count += 1;
        let at_us = now_us() + delay_ms * 1_000;
        self.scheduled_events.insert((at_us, self.scheduled_count), event);
    }
}

/// Creates the hosts of a run, with slightly different wall clocks.
fn new_hosts(plan: &Plan, membership_rules: Option<MembershipRules>, rng: &mut Rng) -> Vec<Host> {
    let host_count = u8::try_from(plan.nodes + plan.spares).expect("a run has few hosts");
    let mut hosts = Vec::new();
    for host_index in 0..host_count {
        let role = if u64::from(host_index) < plan.nodes {
            HostRole::Bootstrapper
        } else if membership_rules.is_some() {
            // The leader replaces failed voters with learners, so the spare hosts join at once.
            HostRole::Joiner
        } else {
            HostRole::Spare
        };
        hosts.push(Host::new(host_index, role, draw_clock_offset_ms(plan, rng)));
    }
    hosts
}

/// Picks at random how far a new host's wall clock is ahead of the correct time, in milliseconds.
fn draw_clock_offset_ms(plan: &Plan, rng: &mut Rng) -> i64 {
    // Take a random fraction of half the clock skew that the cluster tolerates.
    let offset_max_ms = plan.clock_bound_ms / 2;
    let thousandths = rng.below(1_000);
    i64::try_from(offset_max_ms * thousandths / 1_000).expect("the clock skew is small")
}

/// Returns the index of a random host. The host may be down or unused.
fn random_host(rng: &mut Rng, host_count: u8) -> u8 {
    u8::try_from(rng.below(u64::from(host_count))).expect("the index is below the host count")
}
