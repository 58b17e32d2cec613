//! Part 5 of the demo: a checker verifies the recorded history.
//!
//! As a test of the checker, the demo then falsifies the history, and the checker must reject it.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::sync::Arc;
use std::time::Instant;

use super::{DemoResult, text};
use crate::adapters::history::file as history_file;
use crate::core::check::history::{Call, CallResult, History, Observation, Request, ReturnValue};
use crate::core::check::verdict::{Verdict, judge};
use crate::core::types::entry::Key;

/// Part 5 of the demo: checks that the recorded history is linearizable. Also saves the history to
/// `file`, if given.
pub(super) fn check_history(mut history: History, file: Option<&File>) -> DemoResult<()> {
    text::title("Part 5: were all answers right?");
    text::paragraph(
        "The demo recorded every call of part 3 with its time and its answer. A checker now searches for \
         an order of these calls in which a single machine would have given the same answers. If there \
         is one, the history is linearizable, and no client saw lost or outdated data.",
    );
    if let Some(file) = file {
        save(&history, file).map_err(|error| format!("the history can't be written: {error}"))?;
    }
    let began = Instant::now();
    let calls = history.calls.len();
    match judge(&history) {
        Verdict::Linearizable(_) => {}
        Verdict::Violated(why) => return Err(format!("not linearizable: {why}")),
        Verdict::Undecided(why) => return Err(format!("undecided: {why}")),
        Verdict::Empty => return Err("nothing was recorded".to_owned()),
    }
    let seconds = began.elapsed().as_secs_f64();
    text::event(&format!("linearizable: {calls} calls, checked in {seconds:.1} s"));

    // A checker that accepts every history is useless, so this one must also reject a falsified history.
    inject_stale_read(&mut history)
        .ok_or("the key of the last read was never read with another version")?;
    let Verdict::Violated(why) = judge(&history) else {
        return Err("the checker accepted a stale answer".to_owned());
    };
    text::event(&format!(
        "as a test of the checker, one answer is now replaced by an older one; \
         the checker finds {} calls that contradict each other",
        why.calls.len()
    ));
    text::gap();
    Ok(())
}

fn save(history: &History, file: &File) -> std::io::Result<()> {
    if file.metadata()?.is_file() {
        file.set_len(0)?;
    }
    let mut to = BufWriter::new(file);
    history_file::write(history, &mut to)?;
    to.flush()
}

/// Replaces the result of the last successful read by an older result for the same key.
///
/// Returns None if the history contains no suitable reads.
fn inject_stale_read(history: &mut History) -> Option<()> {
    let calls = &mut history.calls;
    let last_read = calls.iter().rposition(|call| entry_read(call).is_some())?;
    let (key, latest) = entry_read(&calls[last_read])?;

    // Give the last read the result of an earlier read that saw another version of the key.
    let mut earlier_reads = calls[..last_read].iter().rev().filter_map(entry_read);
    let (_, stale) = earlier_reads
        .find(|(read_key, entry)| *read_key == key && entry.version != latest.version)?;
    let stale = Arc::clone(stale);
    calls[last_read].outcome = CallResult::Ok(ReturnValue::Entry(stale));
    Some(())
}

/// Returns the key and the observed entry if the call is a successful single-key read.
const fn entry_read(call: &Call) -> Option<(&Key, &Arc<Observation>)> {
    match (&call.request, &call.outcome) {
        (Request::Entry(key), CallResult::Ok(ReturnValue::Entry(entry))) => Some((key, entry)),
        _ => None,
    }
}
