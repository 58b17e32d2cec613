//! What either simulator does with a failed run: it shrinks the run, saves it, and reports it.

use std::fs;
use std::io::{IsTerminal as _, Write as _, stderr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use plimsoll::explain::{self, Page};

use super::options::{Options, VERSION};
use super::own_bug::SimulatorKind;
use super::quote::{json_object, json_string, shell_path};
use crate::promises::Violation;
use crate::report::text::counted;
use crate::shrink::Budget;

/// Number of lines of a report. With the progress and the summary, the output has at most 40.
const LINES_MAX: usize = 34;
/// Time between two lines of progress if they go to a log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A run that has failed, or that the user wants to see.
pub(super) struct Drawing {
    /// Name of the run in reports.
    pub name: String,
    /// Name of its files, without an extension.
    pub file_stem: String,
    /// The arguments that repeat the run as it was found.
    pub arguments: String,
    pub violation: Option<Violation>,
    pub step: u64,
    pub faults: usize,
    /// Schedule of the run as it was found. A script has none.
    pub schedule: Option<String>,
    /// Faults of the shrunk run, and true if it is 1-minimal. None if the run was not shrunk.
    pub shrunk: Option<(usize, bool)>,
    /// Page of the shrunk run, or else of the run as it was found.
    pub page: Page,
}

/// Calls `shrink` with the time and the threads that the options allow, unless they forbid it.
pub(super) fn within_budget<T>(
    options: &Options,
    shrink: impl FnOnce(&Budget<'_>) -> Option<T>,
) -> Option<T> {
    let (time, start) = (options.shrink_time()?, Instant::now());
    let next_line = std::cell::Cell::new(LOG_INTERVAL);
    let show_progress = |faults, runs| {
        let (spent, limit) = (start.elapsed().as_secs(), time.as_secs());
        let line = format!(
            "shrinking: {faults} faults left after {runs} runs, {spent} of at most {limit} s"
        );
        if stderr().is_terminal() {
            let _ = write!(stderr(), "\r\x1b[2K{line}");
        } else if start.elapsed() > next_line.get() {
            next_line.set(next_line.get() + LOG_INTERVAL);
            let _ = writeln!(stderr(), "{line}");
        }
    };
    let (threads, bug) = (options.thread_count(), options.mutant.as_deref());
    let result = shrink(&Budget { time, threads, bug, show_progress: &show_progress });
    if stderr().is_terminal() {
        let _ = write!(stderr(), "\r\x1b[2K");
    }
    result
}

impl Drawing {
    /// Saves the files and prints the report. Returns false if the page could not be saved.
    pub fn publish(mut self, kind: SimulatorKind, options: &Options) -> bool {
        let folder = options.schedule_folder.clone().unwrap_or_else(|| kind.suite().folder());
        let in_folder = |extension| folder.join(format!("{}.{extension}", self.file_stem));
        let command =
            |arguments: &str| format!("{} {arguments}{}", kind.command(), options.bug_argument());
        let replay = |file: &PathBuf| command(&format!("--replay {}", shell_path(file)));
        let save_schedule = |extension, text: &String| {
            save(in_folder(extension), &format!("# Recorded by plimsoll-sim {}.\n{text}", VERSION))
        };
        let (mut original, mut file) = (None, options.replay.clone());
        if let (Some(_), Some(schedule)) = (&self.violation, &self.schedule) {
            original = self.shrunk.and_then(|_| save_schedule("full.schedule", schedule));
            file = save_schedule("schedule", &self.page.schedule);
        }
        let reproduce = command(&self.arguments);
        let shrunk_file = file.as_ref().filter(|_| self.shrunk.is_some());
        self.page.title = format!("{}{}", self.name, self.page.title);
        self.page.command = shrunk_file.map_or_else(|| reproduce.clone(), replay);
        let mut footer = Vec::new();
        if let Some((left, is_minimal)) = self.shrunk {
            if left < self.faults {
                self.page.size +=
                    &format!(" Shrunk from {}.", counted(self.faults as u64, "fault"));
            }
            self.page.size += match (is_minimal, left) {
                (_, 0) => "",
                (true, _) => " Without any one of these faults, the invariant holds.",
                (false, _) => " Some faults may be needless, because the time ran out.",
            };
            footer.extend(
                (!is_minimal).then(|| format!("shrink further: {} --shrink 5m", self.page.command)),
            );
        }

        let path = options.page.clone().unwrap_or_else(|| in_folder("html"));
        let page = save(path, &explain::to_html(std::slice::from_ref(&self.page)));
        footer.extend(page.iter().map(|path| format!("page: {}", shell_path(path))));
        let json_path = |path: Option<&Path>| {
            path.map_or("null".to_owned(), |it| json_string(&it.to_string_lossy()))
        };
        match &self.violation {
            None if options.json => {
                println!("{}", json_object(&[("page", json_path(page.as_deref()))]))
            }
            None => footer.iter().for_each(|line| println!("{line}")),
            Some(violation) if options.json => {
                let mut fields = self.json_fields(violation);
                fields.extend(
                    [("page", &page), ("full_schedule", &original), ("schedule", &file)]
                        .map(|(key, path)| (key, json_path(path.as_deref()))),
                );
                fields.push(("reproduce", json_string(&reproduce)));
                println!("{}", json_object(&fields));
            }
            Some(_) => {
                // A seed reproduces the run only at this commit, but its schedule survives changes.
                let is_new = self.shrunk.is_some() || options.replay.is_none();
                footer.extend(
                    file.iter().filter(|_| is_new).map(|it| format!("replay: {}", replay(it))),
                );
                footer.push(format!("reproduce: {reproduce}"));
                println!("{}{}", self.page.to_text(LINES_MAX - footer.len()), footer.join("\n"));
            }
        }
        page.is_some()
    }

    /// Describes the run as it was found. Scripts read the keys, so they must not change.
    fn json_fields(&self, violation: &Violation) -> Vec<(&'static str, String)> {
        let (shrunk_faults, is_minimal) = self.shrunk.unwrap_or((self.faults, false));
        vec![
            ("failed", json_string(&self.name)),
            ("step", self.step.to_string()),
            ("promise", json_string(violation.name)),
            ("sentence", json_string(violation.sentence)),
            ("details", json_string(&violation.details)),
            ("faults", self.faults.to_string()),
            ("shrunk_faults", shrunk_faults.to_string()),
            ("minimal", is_minimal.to_string()),
        ]
    }
}

/// Writes a file and returns its path. An error is printed, and must not hide the failure.
fn save(path: PathBuf, text: &str) -> Option<PathBuf> {
    let saved =
        path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&path, text));
    let advice = "name a writable place with --schedules or --page";
    saved.inspect_err(|error| eprintln!("error: {}: {error}; {advice}", shell_path(&path))).ok()?;
    Some(path)
}
