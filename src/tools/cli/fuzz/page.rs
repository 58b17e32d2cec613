//! The file of `--page`: each violation, with its calls on a time axis.

use super::report::Report;
use crate::adapters::explain::{self, Contradiction, Event, Page};
use crate::core::check::history::Call;
use crate::core::types::error::{Error, Result};
use crate::tools::cli::args::FuzzArgs;
use crate::tools::fuzz::Failure;
use crate::tools::fuzz::drivers::without_secrets;

/// Writes the file that `--page` names, if any. Without a report, it says that there is no result.
pub fn write_page(args: &FuzzArgs, report: Option<&Report>) -> Result<()> {
    let Some(path) = &args.page else { return Ok(()) };
    let Some(report) = report else {
        let details = "The run did not finish, so the store was not tested.".to_owned();
        return explain::save(path, &[Page { details, ..Page::default() }]).map_err(Error::invalid);
    };
    let title = format!("plimsoll fuzz {}", without_secrets(&args.target));
    let failures = report.evidence.failures.iter();
    let mut pages: Vec<_> =
        failures.map(|it| Page { title: title.clone(), ..draw(report, it) }).collect();
    if pages.is_empty() {
        let details = format!("Verdict: {}.\n{}", report.verdict(), report.lines().join("\n"));
        pages.push(Page { title, details, ..Page::default() });
    }
    explain::save(path, &pages).map_err(Error::invalid)
}

fn draw(report: &Report, failure: &Failure) -> Page {
    let Failure { promise, contradiction, .. } = failure;
    let seconds = |time_us: u64| format!("{:.6} s", time_us as f64 / 1e6);
    let describe = |call: &Call| {
        let Call { id, request, outcome, .. } = call;
        let sender = contradiction.calls[*id as usize - 1].sender();
        contradiction.shorten(&format!("call {id} of {sender}: {request} -> {outcome}"))
    };
    let (calls, guilty) = contradiction.all_and_guilty_calls();
    let mut why = Contradiction::of_calls(&guilty, describe, seconds);
    why.reasons.iter_mut().for_each(|reason| *reason = contradiction.shorten(reason));
    why.reasons.push(contradiction.sentence.clone());

    let mut events = Vec::new();
    for (call, exchange) in calls.iter().zip(&contradiction.calls) {
        let is_guilty = guilty.iter().any(|it| it.id == call.id);
        events.extend(explain::events_of_call(call, &describe(call), is_guilty, seconds));
        if let Some((_, end)) = events.last_mut() {
            end.changes.push((
                end.lane.clone(),
                "messages".to_owned(),
                exchange.transcript.clone(),
            ));
        }
    }
    events.extend(failure.events.iter().map(|it| {
        let (time, text) = (seconds(it.at_us), it.text.clone());
        (it.at_us, Event { time, text, is_fault: true, rank: Some(0), ..Event::default() })
    }));
    events.sort_by_key(|(at_us, _)| *at_us);

    let origin = match failure.frequency {
        Some(_) => format!("The program `{}`", failure.program),
        None => format!("The workload for {promise}"),
    };
    Page {
        invariant: Some((promise.to_string(), promise.sentence().to_owned())),
        // The lines have the time of the store, whose clock a test may set.
        details: [
            vec![contradiction.sentence.clone()],
            contradiction.lines.clone(),
            failure.crash.lines(),
        ]
        .concat()
        .join("\n"),
        command: report.repeat_command(failure),
        why,
        size: format!("{origin}. Violated in {}.", report.evidence.finding(*promise).text),
        faults: failure
            .events
            .iter()
            .map(|it| format!("{}: {}", seconds(it.at_us), it.text))
            .collect(),
        events: events.into_iter().map(|(_, event)| event).collect(),
        ..Page::default()
    }
}
