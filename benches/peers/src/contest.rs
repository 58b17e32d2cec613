//! Runs the comparison: chooses the operations, the numbers of clients, the connections and the order.
//!
//! Every round measures every operation on every system, one system after the other. Each round
//! begins with a different system, so that a temporary disturbance of the machine affects all of
//! them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::ContestArgs;
use crate::load::{Load, Measured, Operation, fill};
use crate::machine::{Machine, processor_time};
use crate::report::{Report, Row};
use crate::systems::{Cluster, Link, System};

/// Connections that the clients of a system use.
#[derive(Clone, Copy, Debug)]
pub struct Wiring {
    connections: usize,
    /// True if the connections go to all servers in turn, false if all go to the leader.
    spread: bool,
}

impl fmt::Display for Wiring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let to = if self.spread { "all servers" } else { "the leader" };
        write!(f, "{} to {to}", self.connections)
    }
}

/// Measured system with its connections.
struct Contender {
    cluster: Cluster,
    /// Connections to the leader.
    to_leader: Vec<Link>,
    /// Connections to all servers in turn.
    to_all: Vec<Link>,
    /// Fastest connections for writes.
    writes: Wiring,
    /// Fastest connections for reads.
    reads: Wiring,
}

/// Runs all measurements and prints the results.
pub async fn run(args: &ContestArgs, clusters: Vec<Cluster>) -> Result<(), String> {
    let mut contenders = Vec::new();
    for cluster in clusters {
        contenders.push(Contender::new(cluster, args.keys).await?);
    }
    let most = args.clients.iter().copied().max().ok_or("no number of clients is given")?;
    let time = Duration::from_millis(args.milliseconds);
    for contender in &mut contenders {
        contender.wire(most, args.keys, time.min(TRIAL_TIME)).await?;
    }
    let mut report = Report::default();
    for round in 1..=args.rounds {
        let machine = Machine::measure(&args.folder)?;
        report.machine(round, machine);
        for operation in [Operation::Put, Operation::Cas, Operation::Get, Operation::List] {
            for &clients in &args.clients {
                let load = Load { operation, clients, keys: args.keys, time };
                let count = contenders.len();
                for place in 0..count {
                    let contender = &contenders[(place + round as usize) % count];
                    if contender.cluster.system.leaves_out(load) {
                        continue;
                    }
                    settle(&contenders).await?;
                    let (wiring, measured) = contender.measure(load).await?;
                    let system = contender.cluster.system;
                    report.row(Row { round, system, operation, clients, wiring, measured });
                }
            }
        }
    }
    report.print();
    Ok(())
}

impl Contender {
    /// Waits until a cluster is ready, connects to it and fills it.
    async fn new(cluster: Cluster, keys: u64) -> Result<Self, String> {
        let leader = cluster.ready().await?;
        let (mut to_leader, mut to_all) = (Vec::new(), Vec::new());
        for number in 0..CONNECTIONS {
            to_leader.push(cluster.connect(leader).await?);
            to_all.push(cluster.connect(number % cluster.servers.len()).await?);
        }
        let began = Instant::now();
        fill(&to_leader, keys).await.map_err(|why| format!("{}: {why}", cluster.system))?;
        let took = began.elapsed().as_secs_f64();
        eprintln!("{}: {keys} keys written in {took:.1} s", cluster.system);
        let one = Wiring { connections: 1, spread: false };
        Ok(Self { cluster, to_leader, to_all, writes: one, reads: one })
    }

    /// Tries several sets of connections and keeps the one with the highest throughput.
    async fn wire(&mut self, clients: usize, keys: u64, time: Duration) -> Result<(), String> {
        for operation in [Operation::Put, Operation::Get] {
            let mut tried = BTreeMap::new();
            for wiring in WIRINGS {
                let load = Load { operation, clients, keys, time };
                let measured = load.run(&self.cluster, &self.links(wiring, clients)).await?;
                let rate = measured.per_second as u64;
                eprintln!("{}: {operation}, connections: {wiring}: {rate}/s", self.cluster.system);
                tried.insert(rate, wiring);
            }
            let Some((_, best)) = tried.last_key_value() else { continue };
            match operation {
                Operation::Put => self.writes = *best,
                _ => self.reads = *best,
            }
        }
        Ok(())
    }

    /// Measures a load over the fastest connections. A single client uses one connection to the leader.
    async fn measure(&self, load: Load) -> Result<(Wiring, Measured), String> {
        let wiring = match load.operation {
            _ if load.clients == 1 => Wiring { connections: 1, spread: false },
            Operation::Put | Operation::Cas => self.writes,
            Operation::Get | Operation::List => self.reads,
        };
        let links = self.links(wiring, load.clients);
        let measured = load.run(&self.cluster, &links).await;
        let measured = measured.map_err(|why| format!("{}: {why}", self.cluster.system))?;
        Ok((Wiring { connections: links.len(), ..wiring }, measured))
    }

    fn links(&self, wiring: Wiring, clients: usize) -> Vec<Link> {
        let links = if wiring.spread { &self.to_all } else { &self.to_leader };
        links[..wiring.connections.min(clients)].to_vec()
    }
}

/// Waits until the servers of all systems have finished their earlier work.
async fn settle(contenders: &[Contender]) -> Result<(), String> {
    let until = Instant::now() + SETTLE_TIME;
    while Instant::now() < until {
        let pids = || contenders.iter().flat_map(|contender| contender.cluster.pids());
        let before = processor_time(pids())?;
        sleep(SETTLE_PERIOD).await;
        if processor_time(pids())?.saturating_sub(before) <= SETTLE_PERIOD / 5 {
            break;
        }
    }
    Ok(())
}

impl System {
    /// Returns true if a load is not measured on this system. NATS 2.9 scans all keys for a list.
    /// With many clients, the requests queue up, and the server still works on them long after the
    /// clients have left.
    fn leaves_out(self, load: Load) -> bool {
        self == Self::Nats && load.operation == Operation::List && load.clients > 16
    }

    /// Returns the reason why the system's guarantees are weaker than the aims require, or None if
    /// they are not.
    pub const fn caveat(self) -> Option<&'static str> {
        match self {
            Self::Plimsoll | Self::Etcd => None,
            Self::Nats => Some(
                "not the same promises: NATS 2.9 answers a write before it is on any disk (it syncs every two \
                 minutes, and has no option to sync each write), and its get is answered by any replica, \
                 which may be behind; neither is compared with an aim",
            ),
        }
    }
}

/// Sets of connections to try.
const WIRINGS: [Wiring; 4] = [
    Wiring { connections: 1, spread: false },
    Wiring { connections: 8, spread: false },
    Wiring { connections: CONNECTIONS, spread: false },
    Wiring { connections: 9, spread: true },
];
/// Maximum number of connections in a set.
const CONNECTIONS: usize = 32;
/// Maximum duration of each trial.
const TRIAL_TIME: Duration = Duration::from_millis(700);
/// Time for which the servers must be idle before each measurement. The wait ends after
/// `SETTLE_TIME` in any case.
const SETTLE_PERIOD: Duration = Duration::from_millis(150);
const SETTLE_TIME: Duration = Duration::from_secs(10);
