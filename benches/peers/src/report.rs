//! Turns measurements into a Markdown table of medians and ratios.
//!
//! A measurement is a line of JSON with `round`, `system`, `work` and any figures. A ratio is the
//! median of the ratios of all rounds, so it stays valid even if the machine's speed drifts.

use std::collections::BTreeMap;

use serde_json::{Deserializer, Value};

/// JSON key and label of each figure, in the order of the table.
const FIGURES: [(&str, &str); 16] = [
    ("per_second", "operations/s"),
    ("server_cpu_us", "server CPU each, µs"),
    ("client_cpu_us", "generator CPU each, µs"),
    ("p50_us", "median, µs"),
    ("p99_us", "p99, µs"),
    ("max_us", "slowest of a round, µs"),
    ("slowest_ms", "slowest write, ms"),
    ("stall_ms", "longest time without an answer, ms"),
    ("memory_mb", "memory of the largest node, MB"),
    ("restarted_mb", "memory after a restart, MB"),
    ("peak_mb", "peak memory in fill and backup, MB"),
    ("restart_ms", "restart of all nodes until a read, ms"),
    ("restart_one_ms", "restart of a follower until a read, ms"),
    ("files_mb", "files of a node, MB"),
    ("backup_mb", "backup, MB"),
    ("backup_ms", "backup, ms"),
];

/// Prints the report for the measurements on stdin. Then fails if a watch has missed events.
pub fn print() -> Result<(), String> {
    let lines: Result<Vec<Value>, _> =
        Deserializer::from_reader(std::io::stdin().lock()).into_iter().collect();
    let lines = lines.map_err(|error| format!("measurements: {error}"))?;
    print_table(&lines);

    let [sync, trip] = ["fdatasync_us", "round_trip_us"]
        .map(|key| median(lines.iter().filter_map(|line| line[key].as_f64())));
    if let (Some(sync), Some(trip)) = (sync, trip) {
        println!(
            "\nAn append with its fdatasync took {sync:.0} µs, and a loopback round trip {trip:.0} µs. \
             A put needs one sync and two round trips (to the leader, and from it to a follower), \
             so its floor is {:.0} µs.",
            sync + 2.0 * trip
        );
    }

    let failures: u64 = lines.iter().filter_map(|line| line["failures"].as_u64()).sum();
    println!("\nOperations that failed, of all systems: {failures}");
    for line in &lines {
        for why in ["last_failure", "watch_failure"].iter().filter_map(|key| line[key].as_str()) {
            println!("- {}, {}, round {}: {why}", line["system"], line["work"], line["round"]);
        }
    }
    if lines.iter().any(|line| line["watch_failure"].is_string()) {
        return Err("watches have not reported every put once".to_owned());
    }
    Ok(())
}

fn print_table(lines: &[Value]) {
    let systems = distinct(lines, "system");
    let others = systems.get(1..).unwrap_or_default();
    let ratios: String = others.iter().map(|other| format!(" vs {other} |")).collect();
    println!("\n| work | figure | {} |{ratios}", systems.join(" | "));
    println!("|---|---|{}", "--:|".repeat(systems.len() + others.len()));
    for work in distinct(lines, "work") {
        let mut title = work;
        for (key, label) in FIGURES {
            let by_round = |system: &str| -> BTreeMap<u64, f64> {
                let lines = lines.iter().filter(|of| of["work"] == work && of["system"] == system);
                lines.filter_map(|line| line["round"].as_u64().zip(line[key].as_f64())).collect()
            };
            let columns: Vec<_> = systems.iter().map(|system| by_round(system)).collect();
            if columns.iter().all(BTreeMap::is_empty) {
                continue;
            }
            let figures = columns.iter().map(|column| {
                let figure = median(column.values().copied())?;
                Some(format!("{figure:.*}", usize::from(key.ends_with("cpu_us"))))
            });
            let ratios = columns[1..].iter().map(|theirs| {
                let ours = columns[0].iter();
                let ratio = median(ours.filter_map(|(round, our)| Some(our / theirs.get(round)?)))?;
                Some(format!("{ratio:.2}x"))
            });
            let cells: Vec<_> = figures.chain(ratios).map(Option::unwrap_or_default).collect();
            println!("| {} | {label} | {} |", std::mem::take(&mut title), cells.join(" | "));
        }
    }
    println!(
        "\nEach cell is the median of the rounds. A ratio divides Plimsoll's figure by the other \
         system's in the same round."
    );
}

/// Returns the values of a field in the order of their first appearance.
fn distinct<'a>(lines: &'a [Value], key: &str) -> Vec<&'a str> {
    let mut values = Vec::new();
    for value in lines.iter().filter_map(|line| line[key].as_str()) {
        if !values.contains(&value) {
            values.push(value);
        }
    }
    values
}

/// Returns the median, or the lower of the two figures in the middle.
fn median(figures: impl Iterator<Item = f64>) -> Option<f64> {
    let mut figures: Vec<_> = figures.filter(|figure| figure.is_finite()).collect();
    figures.sort_unstable_by(f64::total_cmp);
    figures.get(figures.len().saturating_sub(1) / 2).copied()
}
