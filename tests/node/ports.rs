//! Tests the assignment of ports, on which all tests with servers rely.

use std::collections::BTreeSet;
use std::net::TcpListener;

use crate::support::ports::Ports;

/// Each `Ports` stands for one test process.
#[test]
fn port_is_assigned_once_even_if_no_server_uses_it_yet() {
    let mut processes = [Ports::new(), Ports::new()];
    let mut assigned = BTreeSet::new();
    for count in [1, 30, 1, 50, 30, 1] {
        for process in &mut processes {
            let first = process.assign(count);
            assert!((first..first + count).all(|port| assigned.insert(port)), "{first}");
        }
    }
}

#[test]
fn port_of_a_running_server_is_skipped() {
    let mut ports = Ports::new();
    let taken = ports.assign(1) + 5;
    let _server = TcpListener::bind(("127.0.0.1", taken)).unwrap();
    let first = ports.assign(10);
    assert!(!(first..first + 10).contains(&taken));
}
