//! Programs count with `update` and `increment`.
//!
//! Each call adds a number of its own to a total, so the steps of that key show how often it has taken effect.

use madsim::time::sleep;
use plimsoll::{Entry, StoreHandle, Ttl, UpdateOptions, Value};

use super::calls::is_in_doubt;
use super::ledger::DEADLINE_ERROR_MS;
use super::program::{Program, SECOND, each_second};
use crate::production::event_log::EventKind;
use crate::production::runtime::now;
use crate::promises::{CALLS_END, EXECUTED_ONCE, NOT_LATE};

/// The timeout, and then the read and the write of a last attempt.
const UPDATE_SECONDS_MAX: u32 = 50;

fn count(value: Option<&Value>) -> i64 {
    value.and_then(Value::as_integer).unwrap_or(0)
}

impl Program {
    pub(super) async fn count(self, store: StoreHandle) {
        let options = UpdateOptions::default().timeout(10 * SECOND);
        let in_window = options.initial_ttl(Ttl::from_ms(8_000).expect("the ttl is short"));
        while !self.is_closing() {
            let (start, step) = (now(), self.shared.lock().next_number().cast_signed());
            let key = self.pick(&["total", "total", "window"]);
            self.log(EventKind::Normal, format_args!("starts update {step} of the {key}"));
            let call = async {
                match key {
                    "window" => store.increment(key, 1, in_window).await.map(drop),
                    _ if step % 2 == 0 => store.increment(key, step, options).await.map(drop),
                    _ => store
                        .update(key, options, |old| Ok((count(old.as_ref()) + step).into()))
                        .await
                        .map(drop),
                }
            };
            let result = each_second(call, |seconds| {
                if seconds == UPDATE_SECONDS_MAX {
                    self.fail(
                        CALLS_END
                            .broken(format!("update {step} has not returned after {seconds} s")),
                    );
                }
            });
            let result =
                result.await.inspect_err(|error| self.check_error("an update", start, error));
            let entries =
                self.shared.lock().ledger.entries_of(&("locks".to_owned(), key.to_owned()));
            match key {
                "window" => self.check_windows(&entries),
                _ => self.check_total(&entries, step, &result),
            }
            sleep(self.up_to(self.pick(&[5, 2_500]))).await;
        }
    }

    fn check_total(&self, entries: &[Entry], step: i64, result: &plimsoll::Result<()>) {
        let totals =
            Vec::from_iter([0].into_iter().chain(entries.iter().map(|it| count(Some(&it.value)))));
        let effects = totals.windows(2).filter(|pair| pair[1] - pair[0] == step).count();
        let is_right = effects == usize::from(result.is_ok())
            || (effects == 1 && result.as_ref().is_err_and(is_in_doubt));
        if !is_right {
            let details =
                format!("update {step} returns {result:?}, and has taken effect {effects} times");
            self.fail(
                EXECUTED_ONCE
                    .broken(details)
                    .witness(format_args!("program {} starts update {step} of", self.seat)),
            );
        }
    }

    fn check_windows(&self, entries: &[Entry]) {
        let deadline = |entry: &Entry| entry.expires_at.map_or(u64::MAX, |it| it.0);
        for pair in entries.windows(2).filter(|pair| count(Some(&pair[1].value)) > 1) {
            if deadline(&pair[1]) > deadline(&pair[0]).saturating_add(DEADLINE_ERROR_MS) {
                self.fail(NOT_LATE.broken(format!(
                    "an increment moves the deadline from {:?} to {:?}",
                    pair[0], pair[1]
                )));
            }
        }
    }
}
