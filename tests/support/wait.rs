//! Waits for a condition by looking at it repeatedly, and lets the cases of a test wait together.

use std::time::{Duration, Instant};

/// Longest wait for a condition, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// Calls `look` until it returns Ok. Returns its last error after `patience`.
pub fn retry<T, E>(patience: Duration, mut look: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let start = Instant::now();
    loop {
        let result = look();
        if result.is_ok() || start.elapsed() >= patience {
            return result;
        }
        // The pauses grow, because many looks start a process.
        let pause = start.elapsed() / 2;
        std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(100)));
    }
}

/// Waits until a condition holds, or panics with its description `what`.
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    retry(PATIENCE, || holds().then_some(()).ok_or(what)).expect("not in time");
}

/// Waits in a task until `look` returns a value, or panics with the description `what`.
pub async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let start = tokio::time::Instant::now();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(start.elapsed() < PATIENCE, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Runs `check` for all cases at once, each in a thread, so that their waits overlap.
pub fn side_by_side<T: Send>(cases: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    // The scope panics if one of its threads does.
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| check(case));
        }
    });
}
