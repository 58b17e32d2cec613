//! Runs the comparison: chooses the connections and the order, and prints each measurement as JSON.
//!
//! Every round measures every operation on every system, one system after the other. Each round
//! begins with a different system, so that a temporary disturbance of the machine affects all of
//! them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::ContestArgs;
use crate::load::{Load, Measured, Operation, Work, fill};
use crate::machine::{Machine, processor_time};
use crate::systems::{Cluster, Link, System};

/// Connections that the clients of a system use.
#[derive(Clone, Copy, Debug)]
struct Wiring {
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
    leader: usize,
    /// Open connections, by whether they use gRPC and whether they are spread.
    links: BTreeMap<(bool, bool), Vec<Link>>,
    /// Fastest connections, by whether they use gRPC and whether they write.
    fastest: BTreeMap<(bool, bool), Wiring>,
}

/// Runs all measurements.
pub async fn run(args: &ContestArgs, clusters: Vec<Cluster>) -> Result<(), String> {
    let mut contenders = Vec::new();
    for cluster in clusters {
        contenders.push(Contender::new(cluster, args.keys).await?);
    }
    let time = Duration::from_millis(args.milliseconds);
    for round in 1..=args.rounds {
        settle(&contenders).await?;
        let Machine { fdatasync_us: sync, round_trip_us: trip } = Machine::measure(&args.folder)?;
        println!("{}", json!({ "round": round, "fdatasync_us": sync, "round_trip_us": trip }));
        for &work in &args.rows {
            let load = Load { work, keys: args.keys, time };
            for place in 0..contenders.len() {
                let system = contenders[place].cluster.system;
                if system.leaves_out(work) {
                    continue;
                }
                let failed = |why| format!("{system}: {work}: {why}");
                let wiring = match args.connections {
                    Some(connections) => Wiring { connections: connections.into(), spread: false },
                    None => contenders[place].wire(load).await.map_err(failed)?,
                };
                let wiring = Wiring { connections: wiring.connections.min(work.clients), ..wiring };
                settle(&contenders).await?;
                let of = contenders[place].measure(load, wiring).await.map_err(failed)?;
                let rounded = |figure: f64| (figure * 10.0).round() / 10.0;
                let line = json!({
                    "round": round, "system": system.to_string(), "work": work.to_string(),
                    "connections": wiring.to_string(), "per_second": of.per_second.round(),
                    "p50_us": rounded(of.p50_us), "p99_us": rounded(of.p99_us),
                    "max_us": rounded(of.max_us), "server_cpu_us": rounded(of.server_cpu_us),
                    "client_cpu_us": rounded(of.client_cpu_us), "failures": of.failures,
                    "last_failure": of.last_failure, "watch_failure": of.watch_failure,
                });
                println!("{line}");
            }
        }
        contenders.rotate_left(1);
    }
    Ok(())
}

impl Contender {
    /// Waits until a cluster is ready, and fills it.
    async fn new(cluster: Cluster, keys: u64) -> Result<Self, String> {
        let (system, leader) = (cluster.system, cluster.ready().await?);
        let mut contender =
            Self { cluster, leader, links: BTreeMap::new(), fastest: BTreeMap::new() };
        let links =
            contender.links(false, Wiring { connections: CONNECTIONS, spread: false }).await?;
        let began = Instant::now();
        fill(&links, keys).await.map_err(|why| format!("{system}: {why}"))?;
        eprintln!("{system}: {keys} keys written in {:.1?}", began.elapsed());
        Ok(contender)
    }

    /// Returns the fastest connections for a load. The first load of its kind tries several sets.
    async fn wire(&mut self, load: Load) -> Result<Wiring, String> {
        if load.work.clients == 1 {
            return Ok(WIRINGS[0]);
        }
        let writes = matches!(load.work.operation, Operation::Put | Operation::Cas);
        if let Some(wiring) = self.fastest.get(&(load.work.grpc, writes)) {
            return Ok(*wiring);
        }
        let operation = if writes { Operation::Put } else { Operation::Get };
        let work = Work { operation, watches: 0, ..load.work };
        let trial = Load { work, time: load.time.min(TRIAL_TIME), ..load };
        let (mut best, mut best_rate) = (WIRINGS[0], 0.0);
        for wiring in WIRINGS {
            let rate = self.measure(trial, wiring).await?.per_second;
            eprintln!("{}: {work}, connections: {wiring}: {rate:.0}/s", self.cluster.system);
            if rate > best_rate {
                (best, best_rate) = (wiring, rate);
            }
        }
        self.fastest.insert((work.grpc, writes), best);
        Ok(best)
    }

    async fn measure(&mut self, load: Load, wiring: Wiring) -> Result<Measured, String> {
        let links = self.links(load.work.grpc, wiring).await?;
        // The gRPC client does not reconnect, so it keeps no idle connections.
        self.links.retain(|(grpc, _), _| !grpc);
        load.run(&self.cluster, &links).await
    }

    async fn links(&mut self, grpc: bool, wiring: Wiring) -> Result<Vec<Link>, String> {
        let cluster = &self.cluster;
        let links = self.links.entry((grpc, wiring.spread)).or_default();
        for number in links.len()..wiring.connections {
            let place = if wiring.spread { number % cluster.servers.len() } else { self.leader };
            links.push(if grpc {
                cluster.connect_grpc(place).await?
            } else {
                cluster.connect(place).await?
            });
        }
        Ok(links[..wiring.connections].to_vec())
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
    /// Returns true if a row is not measured on this system.
    ///
    /// NATS has no gRPC. Its bucket keeps one value for each key, so a watch may skip puts. Lists
    /// from many clients queue up, and the server still works on them long after the clients have left.
    fn leaves_out(self, work: Work) -> bool {
        let many_lists = work.operation == Operation::List && work.clients > 16;
        self == Self::Nats && (work.grpc || work.watches > 0 || many_lists)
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
pub const CONNECTIONS: usize = 32;
/// Maximum duration of each trial.
const TRIAL_TIME: Duration = Duration::from_millis(700);
/// Time for which the servers must be idle before each measurement. The wait ends after
/// `SETTLE_TIME` in any case.
const SETTLE_PERIOD: Duration = Duration::from_millis(150);
const SETTLE_TIME: Duration = Duration::from_secs(10);
