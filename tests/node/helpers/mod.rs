//! Helpers of this test program: clients, peers, replicas and loads.

#[cfg(unix)]
pub mod book;
pub mod client;
#[cfg(unix)]
pub mod load;
pub mod replicas;
#[cfg(unix)]
pub mod residents;
pub mod transport;
