//! Helpers of this test program: clients, peers, replicas and loads.

pub mod book;
pub mod client;
pub mod load;
pub mod replicas;
pub mod residents;
pub mod transport;
