//! Reports a run that loops or eats memory. A thread can't be killed, so the whole command then ends.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use super::options::Options;
use super::quote::{json_object, json_string};
use crate::heap::{ALARM, RUN_BYTES_MAX};
use crate::promises::RUN_ENDS;

const TICK: Duration = Duration::from_millis(200);

/// Calls `run`, which gets `extra_time` beyond `--timeout`. `command` repeats the run with this name.
pub(super) fn watched<T>(
    options: &Options,
    (name, command): (String, String),
    extra_time: Duration,
    run: impl FnOnce() -> T,
) -> T {
    let alarm = ALARM.get().unwrap_or_else(|| Box::leak(Box::default()));
    ALARM.set(Some(alarm));
    let limit = options.run_time().saturating_add(extra_time);
    let command = match options.run_time() {
        Duration::MAX => command,
        time => format!("{command} --timeout {}s", time.as_secs()),
    };
    let ((_running, ended), as_json) = (channel::<()>(), options.json);
    std::thread::spawn(move || {
        // Ticks leave out the time for which the process was stopped.
        let mut spent = Duration::ZERO;
        while spent < limit && !alarm.load(Ordering::Relaxed) {
            if ended.recv_timeout(TICK) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            spent += TICK;
        }
        let details = match alarm.load(Ordering::Relaxed) {
            true => format!("the run has allocated more than {} GB", RUN_BYTES_MAX / 1_000_000_000),
            false => format!(
                "the run has not ended after {limit:?}; if it is only slow, raise --timeout"
            ),
        };
        report(&name, &details, &command, as_json);
        std::process::exit(1);
    });
    run()
}

fn report(name: &str, details: &str, command: &str, as_json: bool) {
    let (promise, sentence) = (RUN_ENDS.name, RUN_ENDS.sentence);
    if as_json {
        let fields = [
            ("failed", name),
            ("promise", promise),
            ("sentence", sentence),
            ("details", details),
            ("reproduce", command),
        ];
        return println!("{}", json_object(&fields.map(|(key, text)| (key, json_string(text)))));
    }
    println!("\nFAILED: {name}\nviolated invariant \"{promise}\": {sentence}\n{details}");
    println!(
        "No further seed runs. With --trace, the last lines show where this one stays.\nreproduce: {command}"
    );
}
