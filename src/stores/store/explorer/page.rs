//! The page of an explored test.

use crate::adapters::explain::{Bar, Contradiction, Event, Page};
use crate::core::explore::{Report, Verdict};

/// Number of last steps that the page draws as the reason of a failure.
const BARS_MAX: usize = 12;

impl Report {
    /// Returns the page that the simulators have. `command` repeats the run.
    #[must_use]
    pub fn page(&self, test: &str, command: String) -> Page {
        if self.verdict != Verdict::Failed {
            return Page {
                title: test.to_owned(),
                details: self.lines(test).join("\n"),
                ..Page::default()
            };
        }
        let mut page = Page {
            title: test.to_owned(),
            invariant: Some((
                test.to_owned(),
                "No order of the calls and no fault makes the test fail.".to_owned(),
            )),
            details: self.message.clone(),
            command,
            why: Contradiction { reasons: vec![self.message.clone()], ..Contradiction::default() },
            size: format!(
                "Steps: {}. Runs until the first failure: {}.",
                self.story.len(),
                self.runs
            ),
            ..Page::default()
        };
        for (index, line) in self.story.iter().enumerate() {
            let time = format!("step {}, {} s", index + 1, line.at_ms as f64 / 1e3);
            let fault = line.fault.as_ref().map(|fault| format!("FAULT: {fault}"));
            let parts = [Some(&line.site), line.store.as_ref(), Some(&line.text), fault.as_ref()];
            let text =
                Vec::from_iter(parts.into_iter().flatten().filter(|it| !it.is_empty()).cloned())
                    .join("  ");
            let with_actor = format!("{}  {text}", line.actor).trim_start().to_owned();
            let (is_fault, rest) = (fault.is_some(), self.story.len() - index);
            page.faults.extend(is_fault.then(|| format!("{time}: {with_actor}")));
            let is_guilty = is_fault || rest <= BARS_MAX;
            if is_guilty {
                let at = (index as u64, time.clone());
                page.why.bars.push(Bar { text: with_actor, from: at.clone(), to: Some(at) });
            }
            let (lane, rank) = (line.actor.clone(), Some(if is_fault { 0 } else { rest }));
            page.events.push(Event {
                time,
                lane,
                text,
                is_fault,
                is_guilty,
                rank,
                ..Event::default()
            });
        }
        page
    }
}
