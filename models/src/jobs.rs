//! Runs several checks at the same time, and prints their reports in the order of the checks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Sender};
use std::thread;

use crate::check::{Report, ShowProgress};
use crate::search::replace_progress_line;

/// A check of one model or mutant.
pub type Job = Box<dyn Fn(ShowProgress<'_>) -> Report + Sync>;

enum Update {
    Progress(String),
    Finished(Report),
}

/// Runs the jobs on a number of threads, and passes each report to `print`.
pub fn run_in_parallel(
    jobs: &[Job],
    thread_count: usize,
    shows_progress: bool,
    mut print: impl FnMut(Report),
) {
    let next_to_start = AtomicUsize::new(0);
    let (sender, updates) = mpsc::channel();
    thread::scope(|scope| {
        for sender in vec![sender; thread_count] {
            scope.spawn(|| work(jobs, &next_to_start, sender));
        }

        // Show the progress of the job whose report is next. Later reports wait for it.
        let mut finished = BTreeMap::new();
        let mut next_to_print = 0;
        for (position, update) in updates {
            match update {
                Update::Progress(line) if shows_progress && position == next_to_print => {
                    replace_progress_line(&line);
                }
                Update::Progress(_) => {}
                Update::Finished(report) => _ = finished.insert(position, report),
            }
            while let Some(report) = finished.remove(&next_to_print) {
                if shows_progress {
                    replace_progress_line("");
                }
                print(report);
                next_to_print += 1;
            }
        }
    });
}

/// Takes the next unstarted job and runs it, until no job is left.
fn work(jobs: &[Job], next_to_start: &AtomicUsize, sender: Sender<(usize, Update)>) {
    loop {
        let position = next_to_start.fetch_add(1, Ordering::Relaxed);
        let Some(job) = jobs.get(position) else { return };
        let report = job(&|line| _ = sender.send((position, Update::Progress(line))));
        if sender.send((position, Update::Finished(report))).is_err() {
            return;
        }
    }
}
