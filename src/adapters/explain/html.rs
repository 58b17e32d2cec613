//! Pages as one HTML file that loads nothing.
//!
//! Keys and values of users can be part of any text. Each text therefore passes through `escape`,
//! or through JSON into `textContent`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::json;

use super::{Bar, Event, Page};
use crate::core::types::quote::visible;

/// Room for the events of all pages of a file, which leaves the file below 2 MB.
const EVENT_BYTES_MAX: usize = 1_500_000;
/// Longest text, in characters. A value can have a megabyte.
const TEXT_CHARS_MAX: usize = 1_000;
/// Longest list of faults, bars or reasons.
const ITEMS_MAX: usize = 40;

/// Writes pages to a file.
///
/// # Errors
/// Names the file and the problem.
pub fn save(path: &Path, pages: &[Page]) -> Result<(), String> {
    std::fs::write(path, to_html(pages))
        .map_err(|error| format!("cannot write the page {}: {error}", path.display()))
}

/// Returns a document with one article for each page.
#[must_use]
pub fn to_html(pages: &[Page]) -> String {
    let title = pages.first().map_or(String::new(), |page| escape(&page.title));
    let articles: String =
        pages.iter().map(|page| article(page, EVENT_BYTES_MAX / pages.len())).collect();
    format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'">
<title>Plimsoll: {title}</title>
<style>{}</style>
<main>{articles}</main>
<script type="module">{}</script>
</html>
"#,
        include_str!("page.css"),
        include_str!("timeline.js"),
    )
}

fn article(page: &Page, event_bytes_max: usize) -> String {
    let mut html = format!("<article>\n<p class=run>{}</p>\n", escape(&page.title));
    let (first, rest) = page.details.split_once('\n').unwrap_or((&page.details, ""));
    html += &match &page.invariant {
        Some((name, sentence)) => format!(
            "<h1 class=failed>Violated: {}</h1>\n<section class=wrong><h2>What is wrong</h2>\n\
             <p><b>Expected:</b> {}</p>\n<p><b>Instead:</b> {}</p>\n",
            escape(name),
            escape(sentence),
            escape(first)
        ),
        None => format!("<h1>No violation found</h1>\n<section><p>{}</p>\n", escape(first)),
    };
    if !rest.is_empty() {
        html += &format!("<pre class=details>{}</pre>\n", escape_lines(rest));
    }
    if !page.command.is_empty() {
        let command = escape_whole(&visible(page.command.as_bytes()));
        html += &format!("<p>Repeat it:</p><pre class=command>{command}</pre>");
    }
    html += "</section>\n";

    if !page.why.bars.is_empty() {
        let (bars, reasons) = (bars(&page.why.bars), list("ol", &page.why.reasons));
        html += &format!("<section class=why><h2>Why</h2>\n{bars}{reasons}</section>\n");
    }
    if !page.size.is_empty() {
        let (size, faults) = (escape(&page.size), list("ul", &page.faults));
        html += &format!("<section class=took><h2>What it took</h2>\n<p>{size}</p>\n{faults}");
        if !page.schedule.is_empty() {
            let file = escape_lines(&page.schedule);
            html += &format!(
                "<details><summary>Input of the replay</summary><pre>{file}</pre></details>"
            );
        }
        html += "</section>\n";
    }
    if !page.events.is_empty() {
        html += &format!(
            "<section class=happened data-total={}><h2>What happened</h2>\n\
             <noscript>This part needs JavaScript.</noscript>\n\
             <script type=application/json>[{}]</script></section>\n",
            page.events.len(),
            events_json(&page.events, event_bytes_max)
        );
    }
    html + "</article>\n"
}

/// Draws the bars. The axis keeps the order of the times and not their distances, because a call
/// takes microseconds, and the next one may come seconds later.
fn bars(bars: &[Bar]) -> String {
    let omitted = bars.len().saturating_sub(ITEMS_MAX);
    let bars = &bars[omitted..];
    let ends = bars.iter().flat_map(|bar| [Some(&bar.from), bar.to.as_ref()]);
    let times: BTreeSet<u64> = ends.flatten().map(|(at, _)| *at).collect();
    let percent = |at: u64| (2 * times.range(..at).count() + 1) * 50 / times.len();
    let mut html = "<div class=bars>\n".to_owned();
    for bar in bars {
        let left = percent(bar.from.0);
        let width = bar.to.as_ref().map_or(100, |(at, _)| percent(*at)).saturating_sub(left);
        let class = if bar.to.is_some() { "bar" } else { "bar open" };
        html += &format!(
            "<p>{} <small>{}</small></p><div class=track>\
             <i class='{class}' style='left:{left}%;width:{width}%'></i></div>\n",
            escape(&bar.text),
            escape(&bar.period())
        );
    }
    let note = if omitted > 0 { format!("after {omitted} earlier calls") } else { String::new() };
    html + &format!("<small>{note}</small><small class=axis>time, not to scale →</small></div>\n")
}

fn list(tag: &str, items: &[String]) -> String {
    let omitted = items.len().saturating_sub(ITEMS_MAX);
    let note = (omitted > 0).then(|| format!("{omitted} earlier ones are left out"));
    let items = note.iter().chain(&items[omitted..]).map(|item| format!("<li>{}\n", escape(item)));
    format!("<{tag}>{}</{tag}>\n", items.collect::<String>())
}

/// Encodes as many events as fit, and prefers those near the events on which the page opens.
fn events_json(events: &[Event], bytes_max: usize) -> String {
    let shown: Vec<_> = (0..events.len()).filter(|at| events[*at].rank.is_some()).collect();
    let mut nearest_first: Vec<_> = (0..events.len()).collect();
    nearest_first.sort_by_cached_key(|at| {
        let next = shown.partition_point(|other| other < at);
        let neighbors = shown[next.saturating_sub(1)..].iter().take(2);
        (neighbors.map(|other| other.abs_diff(*at)).min(), events[*at].rank)
    });
    // No event takes fewer bytes than this.
    let mut count = events.len().min(bytes_max / 40);
    loop {
        let json = encode(events, &nearest_first[..count].iter().copied().collect());
        if json.len() <= bytes_max {
            return json;
        }
        count = (count as u64 * bytes_max as u64 / json.len() as u64) as usize * 19 / 20;
    }
}

/// Encodes the events at the positions `kept`. One row stands for each run of other events, and has
/// their changes, so that the state stays right.
fn encode(events: &[Event], kept: &BTreeSet<usize>) -> String {
    let mut rows = Vec::new();
    let mut next = 0;
    let changes_of = |events: &[Event]| {
        let changes = events.iter().flat_map(|event| &event.changes);
        let last: BTreeMap<_, _> =
            changes.map(|(lane, name, value)| ((lane, name), value)).collect();
        Vec::from_iter(last.into_iter().map(|((a, b), c)| [a, b, c].map(|text| printable(text))))
    };
    for &at in kept {
        if at > next {
            let text = format!("({} events are left out to keep the page small)", at - next);
            rows.push(json!(["", "", text, "o", null, changes_of(&events[next..at])]).to_string());
        }
        next = at + 1;
        let Event { time, lane, text, arrow, is_fault, is_guilty, rank, .. } = &events[at];
        let flags = [(rank.is_some(), 's'), (*is_fault, 'f'), (*is_guilty, 'g')];
        let flags: String = flags.iter().filter(|flag| flag.0).map(|flag| flag.1).collect();
        let changes = changes_of(&events[at..next]);
        rows.push(json!([time, lane, printable(text), flags, arrow, changes]).to_string());
    }
    // Inside a script element, only `<` can end the data.
    rows.join(",\n").replace('<', "\\u003c")
}

fn printable(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => visible(&text.as_bytes()[..end]) + "…",
        None => visible(text.as_bytes()),
    }
}

fn escape(text: &str) -> String {
    escape_whole(&printable(text))
}

fn escape_lines(text: &str) -> String {
    text.lines().map(escape).collect::<Vec<_>>().join("\n")
}

/// Escapes the content of an element. No text of a page goes into an attribute.
fn escape_whole(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_run_keeps_its_relevant_events_and_its_state_within_the_size() {
        let filler = Event { text: "<".repeat(50), ..Event::default() };
        let mut events = vec![filler; 30_000];
        events[0].changes = vec![("n0".into(), "role".into(), "early leader".into())];
        events[20_000] = Event { text: "the cause".into(), rank: Some(0), ..Event::default() };
        let html = to_html(&[Page { events, ..Page::default() }]);
        assert!((1_000_000..2_000_000).contains(&html.len()), "{}", html.len());
        assert!(html.contains("the cause"));
        assert!(html.contains(r#"page small)","o",null,[["n0","role","early leader"]]]"#));
    }
}
