//! Tests that idle connections between nodes use little memory.
//!
//! The measurement runs in a process of its own, because other tests use memory too.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::helpers::transport::pair;
use plimsoll::transport::FrameReceiver;

/// Resident memory of this process, in bytes.
fn resident() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    let kilobytes: usize = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kilobytes << 10)
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc/self/status")]
fn two_thousand_idle_connections_use_little_memory() {
    if std::env::var_os(MEASURE).is_some() {
        return measure_idle_connections();
    }
    let name = "transport_idle::two_thousand_idle_connections_use_little_memory";
    let measured = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env(MEASURE, "1")
        .output()
        .unwrap();
    assert!(measured.status.success(), "{measured:?}");
    assert!(String::from_utf8_lossy(&measured.stdout).contains(MEASURED), "{measured:?}");
}

/// Set for the process that measures.
const MEASURE: &str = "PLIMSOLL_TEST_MEASURE_IDLE";
/// Printed when the measurement took place.
const MEASURED: &str = "idle connections measured";

#[tokio::main(flavor = "current_thread")]
async fn measure_idle_connections() {
    const CONNECTIONS: usize = 2_000;
    let before = resident();
    let waiting = Arc::new(AtomicUsize::new(0));
    let wait = |mut receiver: FrameReceiver<_>| {
        let waiting = waiting.clone();
        tokio::spawn(async move {
            waiting.fetch_add(1, Ordering::Relaxed);
            receiver.receive().await
        })
    };
    let (mut senders, mut receivers) = (Vec::new(), Vec::new());
    for _ in 0..CONNECTIONS {
        // A pipe of this size is what memory holds of it.
        let (mut one, mut other) = pair(1_000).await;
        // A connection does not keep the buffers of a large frame.
        one.sender.push(&[7; 70_000]).unwrap();
        let (sent, received) = tokio::join!(one.sender.flush(), other.receiver.receive());
        sent.unwrap();
        assert_eq!(received.unwrap().unwrap().len(), 70_000);
        senders.extend([one.sender, other.sender]);
        receivers.extend([wait(one.receiver), wait(other.receiver)]);
    }
    while waiting.load(Ordering::Relaxed) < receivers.len() {
        tokio::task::yield_now().await;
    }
    let (before, now) = before.zip(resident()).expect("this test needs /proc/self/status");
    let each = now.saturating_sub(before) / CONNECTIONS;
    assert!(each < 12 << 10, "a connection, with both of its ends, costs {each} bytes");
    for sender in senders {
        sender.finish().await.unwrap();
    }
    for receiver in receivers {
        assert_eq!(receiver.await.unwrap(), Ok(None));
    }
    println!("{MEASURED}");
}
