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
    /// Number of keys in the benchmark of replica repair; 0 skips that benchmark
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

    // First, print how fast writes spread through a cluster. On request, also plot the results.
    let measurements = measure_and_print_spread(&args);
    if let Some(path) = &args.svg
        && let Err(error) = std::fs::write(path, plot::svg(&measurements))
    {
        eprintln!("error: {}: {error}", path.display());
        return ExitCode::from(EXIT_WRITE_FAILED);
    }

    // Second, print how much traffic it takes to repair an outdated replica, unless `--keys` is 0.
    if args.keys > 0 {
        measure_and_print_repairs(args.keys);
    }
    ExitCode::SUCCESS
}

/// Measures and prints how soon writes reach all nodes, for each cluster size and loss rate.
fn measure_and_print_spread(args: &Args) -> Vec<Spread> {
    // Measure how fast writes spread, with one table row for each cluster size and loss rate.
    print_latency_and_traffic_header();
    let mut measurements = Vec::new();
    for &node_count in &args.nodes {
        for &loss_percent in &args.loss {
            let start = Instant::now();
            let measurement = spread::measure(node_count, loss_percent, args.writes, args.seed);
            print_latency_and_traffic_row(&measurement);
            measurements.push(measurement);

            // The real time that the measurement took varies, so it goes to stderr, not the table.
            eprintln!("{:.1} s", start.elapsed().as_secs_f64());
        }
    }
    measurements
}

fn print_latency_and_traffic_header() {
    // The table shows how long a write takes to reach half of the nodes and all of them, and how
    // many bytes each node sends: for each write, while idle, and for failure detection (SWIM).
    println!("a write on half of the nodes, and on all of them; bytes that each node sent");
    println!(" nodes  lost      half   all p50   all p99  B/write   idle B/s  SWIM B/s");
}

fn print_latency_and_traffic_row(measurement: &Spread) {
    // Each row starts with the cluster's size and its rate of message loss.
    print!("{:>6} {:>4}%", measurement.nodes, measurement.loss_percent);

    // Print how long a write takes to reach half of the nodes, and then to reach all nodes.
    print!(" {:>6} ms", measurement.half_ms());
    for percentile in [50, 99] {
        print!(" {:>6} ms", measurement.percentile_ms(percentile));
    }

    // Print the bytes that a node sends for each write, and per second while it is idle.
    let (replication_bytes_per_s, failure_detection_bytes_per_s) = measurement.idle_bytes;
    print!(" {:>8.0}", measurement.bytes_per_write);
    println!(" {replication_bytes_per_s:>10.0} {failure_detection_bytes_per_s:>9.0}");
}

/// Measures and prints how much traffic it takes to repair an outdated CRDT replica.
fn measure_and_print_repairs(key_count: usize) {
    println!("traffic that makes two differing replicas of {key_count} keys equal again");
    println!("   how        differing       bytes     payload    overhead  messages");
    let mut pair = ReplicaPair::new(key_count);

    // A replica that has missed writes requests them by id. Its "coverage" is the ids that it has.
    for missed_count in [10, 1_000, key_count / 10] {
        print_repair("by writes", pair.measure_repair_of_missed_writes(missed_count));
    }

    // A replica restored from an old snapshot finds deleted keys by comparing Merkle tries.
    for deleted_count in [10, 1_000] {
        print_repair("by trie", pair.measure_repair_after_restore(deleted_count));
    }
}

fn print_repair(method: &str, repair: Repair) {
    let Repair { differing, bytes, payload, messages, .. } = repair;

    // The payload is the size of the missing keys and values. All other bytes are overhead.
    let overhead = bytes - payload;
    println!(
        "   {method:<12} {differing:>7} {bytes:>11} {payload:>11} {overhead:>11} {messages:>9}"
    );
}
