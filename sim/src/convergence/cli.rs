//! Command line of `cargo sim convergence`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;

use super::plot;
use super::repair::{Repair, ReplicaPair};
use super::spread::{self, Spread};

/// Exit code for a diagram that cannot be written to its file.
const EXIT_WRITE_FAILED: u8 = 2;

/// Measures how soon CRDT writes reach all nodes of a simulated cluster, and how many bytes that takes.
#[derive(Clone, Debug, Parser)]
#[command(name = "cargo sim convergence")]
struct Args {
    /// Cluster sizes to measure
    #[arg(long, value_delimiter = ',', default_values_t = [3, 16, 128])]
    nodes: Vec<u64>,
    /// Message loss rates to simulate, in percent
    #[arg(long, value_delimiter = ',', default_values_t = [0, 5])]
    loss: Vec<u32>,
    /// Number of writes in each measurement
    #[arg(long, default_value_t = 100)]
    writes: usize,
    /// Number of keys with which to measure the repair of an outdated replica; 0 skips that measurement
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Seed that determines the run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write a diagram of the results to this SVG file
    #[arg(long)]
    svg: Option<PathBuf>,
}

/// Runs `cargo sim convergence` and prints its results. `args` begins with the program name.
#[must_use]
pub fn main(args: impl Iterator<Item = String>) -> ExitCode {
    let args = Args::parse_from(args);
    let measurements = measure_propagation(&args);
    if let Some(path) = &args.svg {
        let write_result = std::fs::write(path, plot::svg(&measurements));
        if let Err(error) = write_result {
            eprintln!("error: {}: {error}", path.display());
            return ExitCode::from(EXIT_WRITE_FAILED);
        }
    }

    if args.keys > 0 {
        measure_repairs(args.keys);
    }
    ExitCode::SUCCESS
}

/// Measures and prints how soon writes reach all nodes, for each cluster size and loss rate.
fn measure_propagation(args: &Args) -> Vec<Spread> {
    // The columns show the time until a write is on half or on all of the nodes. Then follow the bytes
    // per write, and the bytes per second of idle replicas and of the failure detector (SWIM).
    println!("a write on half of the nodes, and on all of them; bytes that each node sent");
    println!(" nodes  lost      half   all p50   all p99  B/write   idle B/s  SWIM B/s");
    let mut measurements = Vec::new();
    for node_count in &args.nodes {
        for loss_percent in &args.loss {
            let start = Instant::now();
            let measurement = spread::measure(*node_count, *loss_percent, args.writes, args.seed);
            print_propagation(&measurement);
            eprintln!("{:.1} s", start.elapsed().as_secs_f64());
            measurements.push(measurement);
        }
    }
    measurements
}

fn print_propagation(measurement: &Spread) {
    let Spread { nodes, loss_percent, bytes_per_write, .. } = measurement;

    // Times until a write has reached half of the nodes, and until it has reached all nodes.
    let half_of_nodes_ms = measurement.half_ms();
    let all_p50_ms = measurement.percentile_ms(50);
    let all_p99_ms = measurement.percentile_ms(99);
    let (idle_replica_bytes, idle_failure_detector_bytes) = measurement.idle_bytes;
    println!(
        "{nodes:>6} {loss_percent:>4}% {half_of_nodes_ms:>6} ms {all_p50_ms:>6} ms {all_p99_ms:>6} ms \
         {bytes_per_write:>8.0} {idle_replica_bytes:>10.0} {idle_failure_detector_bytes:>9.0}"
    );
}

/// Measures and prints the traffic that makes two replicas equal again.
fn measure_repairs(key_count: usize) {
    // The overhead consists of all bytes except the payload, which is the missing keys and values.
    println!("traffic that makes two differing replicas of {key_count} keys equal again");
    println!("   how        differing       bytes     payload    overhead  messages");
    let mut pair = ReplicaPair::new(key_count);

    // The usual case: one replica has missed some writes. Its coverage (the set of ids of the writes
    // that it has) shows which.
    for missed_count in [10, 1_000, key_count / 10] {
        print_repair("by coverage", pair.measure_repair_of_missed_writes(missed_count));
    }

    // The rare case: a restored replica has keys that were deleted. It finds these keys by comparing
    // tries of key hashes.
    for deleted_count in [10, 1_000] {
        print_repair("by trie", pair.measure_repair_after_restore(deleted_count));
    }
}

fn print_repair(method: &str, repair: Repair) {
    let Repair { differing, bytes, payload, messages, .. } = repair;
    let overhead = bytes - payload;
    println!(
        "   {method:<12} {differing:>7} {bytes:>11} {payload:>11} {overhead:>11} {messages:>9}"
    );
}
