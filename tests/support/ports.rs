//! Loopback ports for the servers of all tests. No two tests get the same port.
//!
//! A probe alone cannot ensure that: a port looks free until its server starts, and again while a
//! test has killed that server. So each test process reserves blocks of ports, by listening on the
//! first port of a block until it ends, and assigns the other ports once each.

use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::Mutex;

use tokio::net::TcpSocket;

/// `plimsoll demo` uses the ports above this range, and the system assigns still higher ones to
/// connections.
const TEST_PORTS: Range<u16> = 10_000..20_000;
const BLOCK_SIZE: u16 = 100;

static PORTS: Mutex<Ports> = Mutex::new(Ports::new());

/// Ports that one process has reserved.
pub struct Ports {
    /// Listener on the first port of each reserved block.
    reservations: Vec<TcpListener>,
    /// Ports of the newest block that are not assigned yet.
    unassigned: Range<u16>,
}

impl Ports {
    pub const fn new() -> Self {
        Self { reservations: Vec::new(), unassigned: 0..0 }
    }

    /// Assigns `count` consecutive free ports, and returns the first one.
    pub fn assign(&mut self, count: u16) -> u16 {
        assert!(count < BLOCK_SIZE, "a block has fewer than {count} ports");
        loop {
            if self.unassigned.len() < count.into() {
                self.reserve_block();
            }
            let first = self.unassigned.start;
            self.unassigned.start += count;
            if (first..first + count).all(is_free) {
                return first;
            }
        }
    }

    fn reserve_block(&mut self) {
        let mut blocks = TEST_PORTS.step_by(BLOCK_SIZE.into());
        let reserve = |first| Some((first, TcpListener::bind(loopback(first)).ok()?));
        let (first, listener) = blocks.find_map(reserve).expect("all blocks of ports are reserved");
        self.reservations.push(listener);
        self.unassigned = first + 1..first + BLOCK_SIZE;
    }
}

/// Returns the first of `count` consecutive free ports.
pub fn free_ports(count: u16) -> u16 {
    PORTS.lock().unwrap().assign(count)
}

pub fn free_port() -> u16 {
    free_ports(1)
}

pub fn free_address() -> String {
    loopback(free_port()).to_string()
}

/// Returns true if no server listens on the port.
///
/// The probe does not listen itself, because a child process that another test starts at this moment
/// would inherit the listener and block the port for a while.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(loopback(port)).is_ok()
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}
