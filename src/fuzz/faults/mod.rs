//! Faults between the clients and their servers, one at a time.
//!
//! A [`Proxy`] in front of each server disturbs the network. A [`Server`] is a process that the run
//! has started, and may therefore kill and pause.

mod proxy;
mod server;

use std::fmt;
use std::time::Duration;

use clap::ValueEnum as _;
use fastrand::Rng;
use tokio::time::sleep;

use super::client::CALL_TIMEOUT;
use super::driver::{Driver, wait_until_available};
use crate::error::{Error, Result};
pub use proxy::Proxy;
pub use server::Server;

/// Time without a fault before each fault, in milliseconds.
const CALM_MS: std::ops::Range<u64> = 100..400;
const NETWORK_FAULT_MS: std::ops::Range<u64> = 100..300;
/// Length of an outage. Plimsoll's client gives up a write after five seconds.
const OUTAGE_TIME: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// Requests and answers arrive late
    Delay,
    /// Connections break, in either direction
    Cut,
    /// The server executes a request, and its answer is lost
    DropAnswer,
    /// A connection breaks, and its last requests arrive after the client has connected again
    LateRequest,
    /// Answers are lost, and then no server is reachable for six seconds; only on request
    Outage,
    /// SIGKILL, and a restart on the same data; needs --start
    Kill,
    /// SIGSTOP for about a second; needs --start
    Pause,
}

impl Fault {
    pub const fn needs_proxy(self) -> bool {
        !matches!(self, Self::Kill | Self::Pause)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no fault is hidden").get_name())
    }
}

/// Injects faults into the servers of a run.
#[derive(Default)]
pub struct Injector {
    /// Kinds of faults to inject. Each needs at least one proxy or at least one server.
    pub kinds: Vec<Fault>,
    pub proxies: Vec<Proxy>,
    pub servers: Vec<Server>,
}

impl Injector {
    pub const fn is_enabled(&self) -> bool {
        !self.kinds.is_empty()
    }

    /// Returns the time after which a client gives up a call.
    ///
    /// Clients sit out an outage, to see how the store's own client handles it.
    pub(super) fn call_timeout(&self) -> Duration {
        if self.kinds.contains(&Fault::Outage) { 2 * OUTAGE_TIME } else { CALL_TIMEOUT }
    }

    pub(super) async fn wait_between_faults() {
        sleep(Duration::from_millis(fastrand::u64(CALM_MS))).await;
    }

    /// Injects a random fault, and returns when it is over.
    pub(super) async fn inject_one(&mut self, driver: &dyn Driver) -> Result<()> {
        // No seed could repeat the timing of a real server.
        let mut rng = Rng::new();
        self.check_servers_run()?;
        let fault = *rng.choice(&self.kinds).expect("faults are enabled");
        if fault == Fault::Outage {
            self.proxies.iter().for_each(|proxy| proxy.start_fault(fault));
            sleep(OUTAGE_TIME).await;
            for proxy in &self.proxies {
                proxy.end_fault().await;
            }
            return self.while_servers_run(wait_until_available(driver)).await;
        }
        if fault.needs_proxy() {
            let proxy = rng.choice(&self.proxies).expect("a network fault has a proxy");
            proxy.start_fault(fault);
            sleep(Duration::from_millis(rng.u64(NETWORK_FAULT_MS))).await;
            proxy.end_fault().await;
            return Ok(());
        }

        let server = rng.choice(&mut self.servers).expect("a process fault has a server");
        if fault == Fault::Kill {
            server.kill_and_restart()?;
        } else {
            // Some pauses outlast the patience of the clients, whose writes then take effect late.
            server.pause_for(CALL_TIMEOUT.mul_f64(0.3 + rng.f64())).await;
        }
        self.while_servers_run(wait_until_available(driver)).await
    }

    /// Waits for a future, but fails as soon as a server ends by itself.
    pub async fn while_servers_run<T>(
        &mut self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let server_error = async {
            loop {
                self.check_servers_run()?;
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            result = work => result,
            result = server_error => result,
        }
    }

    fn check_servers_run(&mut self) -> Result<(), Error> {
        self.servers.iter_mut().try_for_each(Server::check_runs)
    }
}
