//! Programs count with `update` and `increment`.
//!
//! Each call adds a number of its own to a total, so the steps of that key show how often it has taken effect.

use madsim::time::sleep;
use plimsoll::{Entry, ErrorKind, StoreHandle, Ttl, UpdateOptions, Value};

use super::calls::is_in_doubt;
use super::ledger::{DEADLINE_ERROR_MS, revision};
use super::program::{Program, SECOND};
use crate::production::event_log::EventKind;
use crate::production::meetings::{PLAIN, StoreKind};
use crate::production::runtime::now;
use crate::promises::{EXECUTED_ONCE, NOT_EARLY, NOT_LATE};

fn count(value: Option<&Value>) -> i64 {
    value.and_then(Value::as_integer).unwrap_or(0)
}

impl Program {
    pub(super) async fn count(self, store: StoreHandle) {
        let options = UpdateOptions::default().timeout(10 * SECOND);
        let ttl = |ms| Ttl::from_ms(ms).expect("the ttl is within its limit");
        while !self.is_closing() {
            let (start, step) = (now(), self.shared.lock().next_number().cast_signed());
            let method = self.pick(&["increment", "increment", "update", "update_as"]);
            let window = ("initial_ttl", options.initial_ttl(ttl(8_000)));
            let (option, options) = self.pick(&[
                window,
                window,
                (PLAIN, options),
                ("ttl", options.ttl(ttl(1_000_000_000))),
                ("timeout", options.timeout(self.up_to(1_000))),
            ]);
            let (key, by) = if option == window.0 { ("window", 1) } else { ("total", step) };
            let what = format!("update {step}");
            self.log(
                EventKind::Normal,
                format_args!("starts {what} of the {key}: {method}({option})"),
            );
            let call = async {
                let add = |old: Option<Value>| Ok(Value::from(count(old.as_ref()) + by));
                match method {
                    "increment" => store.increment(key, by, options).await.map(drop),
                    "update" => store.update(key, options, add).await.map(drop),
                    _ => store.update_as(key, options, add).await.map(drop),
                }
            };
            let result = self.in_steps(&what, call).await;
            self.meet(StoreKind::Raft, method, option, start);
            match &result {
                Err(error) if option == "timeout" && error.kind() == ErrorKind::Timeout => {}
                Err(error) => self.check_error(&what, start, error),
                Ok(()) => {}
            }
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
            self.fail(EXECUTED_ONCE.broken(details));
        }
    }

    fn check_windows(&self, entries: &[Entry]) {
        let deadline = |entry: &Entry| entry.expires_at.map_or(u64::MAX, |it| it.0);
        let exact_from = self.shared.lock().ledger.exact_from.unwrap_or(u64::MAX);
        for pair in entries.windows(2).filter(|pair| count(Some(&pair[1].value)) > 1) {
            let (old, new) = (deadline(&pair[0]), deadline(&pair[1]));
            let is_allowed = revision(Some(pair[1].version)) < exact_from
                && (old - DEADLINE_ERROR_MS..u64::MAX).contains(&new);
            if new != old && !is_allowed {
                self.fail(if new < old { NOT_EARLY } else { NOT_LATE }.broken(format!(
                    "an increment moves the deadline from {:?} to {:?}",
                    pair[0], pair[1]
                )));
            }
        }
    }
}
