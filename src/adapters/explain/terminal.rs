//! A page as text that fits on one screen.

use super::{Event, Page};
use crate::core::types::quote::visible;

/// Largest number of lines for each of: the details, the bars, the reasons and the faults.
const PART_LINES_MAX: usize = 6;

impl Page {
    /// Returns the four parts. The most relevant events get what the others leave of `lines_max`.
    #[must_use]
    pub fn to_text(&self, lines_max: usize) -> String {
        let mut lines = Vec::new();
        if let Some((name, sentence)) = &self.invariant {
            lines.push(format!("FAILED: {}", self.title));
            lines.push(format!("violated invariant \"{name}\": {sentence}"));
            lines.extend(part(self.details.lines().map(str::to_owned).collect()));
        }
        if !self.why.bars.is_empty() {
            lines.push("why:".to_owned());
            let bars = self.why.bars.iter().map(|bar| format!("{}: {}", bar.period(), bar.text));
            lines.extend(part(bars.collect()).chain(part(self.why.reasons.clone())));
        }
        lines.push(format!("what it took: {}", self.size));
        lines.extend(part(self.faults.clone()));

        lines.push("what happened:".to_owned());
        let mut ranks: Vec<_> = self.events.iter().filter_map(|event| event.rank).collect();
        ranks.sort_unstable();
        let end = ranks.get(lines_max.saturating_sub(lines.len())).copied().unwrap_or(usize::MAX);
        let shown = self.events.iter().filter(|event| event.rank.is_some_and(|rank| rank < end));
        lines.extend(
            shown.map(|Event { time, lane, text, .. }| format!("  {time:>12} {lane:<2} {text}")),
        );
        lines.iter().map(|line| visible(line.as_bytes()).replace('\n', " ") + "\n").collect()
    }
}

impl super::Bar {
    pub(super) fn period(&self) -> String {
        match (&self.from, &self.to) {
            ((_, from), None) => format!("from {from}, outcome unknown"),
            ((_, from), Some((_, to))) if from == to => from.clone(),
            ((_, from), Some((_, to))) => format!("{from} to {to}"),
        }
    }
}

/// Indents a part. If it is too long, its last line stays, because that often draws the conclusion.
fn part(mut lines: Vec<String>) -> impl Iterator<Item = String> {
    if lines.len() > PART_LINES_MAX {
        let omitted = PART_LINES_MAX - 2..lines.len() - 1;
        lines.splice(omitted.clone(), [format!("… {} more on the page", omitted.len())]);
    }
    lines.into_iter().map(|line| format!("  {line}"))
}
