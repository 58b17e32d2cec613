//! Load generator of `benches/cluster.sh`. It measures Plimsoll and the systems that it is compared
//! with, all with the same loop, clock and way of counting.
//!
//! The load generator does not start or stop servers. Its arguments are their addresses and process IDs.
//!
//! Invariants:
//! 1. All compared systems are measured in the same run, in turn. The speed of the disk and the
//!    network is measured in that run too.
//! 2. An operation counts only if its response is as expected. All others are reported as failures.

mod contest;
mod load;
mod machine;
mod million;
mod report;
mod systems;
mod watches;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use load::Work;
use systems::{Cluster, Server, System};

#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measure all given clusters in turn
    Contest(ContestArgs),
    /// Fill a Plimsoll cluster, and print the throughput and the longest pause between writes
    Fill(FillArgs),
    /// Wait until a linearizable read from Plimsoll succeeds, and print the time
    FirstRead(ClusterArgs),
    /// Print the table for the measurements on stdin
    Report,
}

#[derive(Args)]
struct ClusterArgs {
    /// Plimsoll nodes as HOST:PORT=PID, separated by commas; PORT is the client port
    #[arg(long, value_delimiter = ',')]
    plimsoll: Vec<Server>,
    /// Nodes of another build of Plimsoll, in the same format
    #[arg(long, value_delimiter = ',')]
    baseline: Vec<Server>,
    /// etcd nodes, in the same format
    #[arg(long, value_delimiter = ',')]
    etcd: Vec<Server>,
    /// NATS servers, in the same format
    #[arg(long, value_delimiter = ',')]
    nats: Vec<Server>,
    /// File with the secret of the Plimsoll clusters
    #[arg(long)]
    secret_file: PathBuf,
}

#[derive(Args)]
struct ContestArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// Folder on the servers' disk, used to measure fdatasync
    #[arg(long)]
    folder: PathBuf,
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Duration of each measurement in milliseconds
    #[arg(long, default_value_t = 2_000)]
    milliseconds: u64,
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(100..))]
    keys: u64,
    /// Number of connections to the leader; by default, the fastest of several trials
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=contest::CONNECTIONS as i64))]
    connections: Option<u8>,
    /// Rows to measure, such as put256, grpc-get1, or put256+100 with 100 open watches
    rows: Vec<Work>,
}

#[derive(Args)]
struct FillArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    #[arg(long, default_value_t = 256)]
    clients: u64,
}

impl ClusterArgs {
    /// Returns the given clusters: at least one.
    fn all(&self) -> Result<Vec<Cluster>, String> {
        let secret = plimsoll::transport::Secret::from_file(&self.secret_file);
        let secret = secret.map_err(|error| error.to_string())?;
        let given = [
            (System::Plimsoll, &self.plimsoll),
            (System::Baseline, &self.baseline),
            (System::Etcd, &self.etcd),
            (System::Nats, &self.nats),
        ];
        let mut clusters = Vec::from(given.map(|(system, servers)| Cluster {
            system,
            servers: servers.clone(),
            secret: secret.clone(),
        }));
        clusters.retain(|cluster| !cluster.servers.is_empty());
        if clusters.is_empty() {
            return Err("no servers; set --plimsoll".to_owned());
        }
        Ok(clusters)
    }
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let done = runtime.map_err(|error| error.to_string()).and_then(|runtime| {
        let done = runtime.block_on(run(cli.command));
        // The connections end when their tasks end.
        runtime.shutdown_timeout(Duration::from_secs(1));
        done
    });
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("plimsoll-peers: {why}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command) -> Result<(), String> {
    match command {
        Command::Contest(args) => contest::run(&args, args.clusters.all()?).await,
        Command::Fill(args) => million::fill(&args, &args.clusters.all()?[0]).await,
        Command::FirstRead(args) => million::first_read(&args.all()?[0]).await,
        Command::Report => report::print(),
    }
}
