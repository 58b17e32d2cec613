//! Runs `cargo sim --replay FILE.script`, and prints the result.

use std::path::Path;
use std::time::Instant;

use super::Args;
use super::output::{self, json_object, json_string};
use super::own_bug::Verdict;
use super::totals::Totals;
use crate::runner::run_script;
use crate::world::script::Script;

pub(super) fn replay(args: &Args, path: &Path, script: &Script) -> Verdict {
    let start = Instant::now();
    let (report, early_end) = run_script(script, &args.run_options());

    let file = path.to_string_lossy();
    let name = format!("the script {file}");
    if let Err(violation) = &report.result {
        let command = output::command_to_replay_file(args, &file);
        if args.json {
            println!(
                "{}",
                output::failure_object(&name, &report, violation, Some(&file), &command)
            );
        } else {
            let failure = report.failure.clone().unwrap_or_default();
            println!("{}reproduce: {command}", failure.report(&name, violation));
        }
    }
    match early_end {
        Some(sentence) if args.json => {
            println!("{}", json_object(&[("ended", json_string(&sentence))]))
        }
        Some(sentence) => println!("{sentence}"),
        None => {}
    }
    if args.print_hashes {
        output::print_hash(args, &name, &report);
    }

    // A script tests exactly the events that it lists, so its run never counts as weak.
    let mut totals = Totals::default();
    totals.add_counts(0, &report);
    let has_failed = output::print_summary(args, &totals, start.elapsed());
    Verdict { runs: 1, first_violation: totals.first_violation, has_failed, is_replay: true }
}
