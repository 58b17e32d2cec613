//! Starts the servers of a run, puts a proxy in front of each, and opens the store behind them.

use std::sync::Arc;

use clap::ValueEnum as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::adapters::transport::Secret;
use crate::core::types::error::{Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::network::client::ClientOptions;
use crate::stores::config::CLIENT_PORT;
use crate::stores::config::HostAddress;
use crate::stores::store::Backend;
use crate::tools::cli::args::{FaultList, FuzzArgs};
use crate::tools::cli::open_store::OpenStore;
use crate::tools::cli::{output, secret_file};
use crate::tools::fuzz::drivers::{PlimsollDriver, Target};
use crate::tools::fuzz::faults::{Fault, Injector, Proxy, Server};
use crate::tools::fuzz::{CONNECT_TIMEOUT, Driver, Mode, wait_until_available};

/// An open store, with its servers and proxies.
pub struct Setup {
    pub driver: Arc<dyn Driver>,
    pub faults: Injector,
    /// Name and version of the server, if it tells them.
    pub server: Option<String>,
    /// The engine, if the store is one of Plimsoll's.
    own_store: Option<OpenStore>,
}

impl Setup {
    pub async fn open(args: &FuzzArgs) -> Result<Self> {
        let foreign = foreign_target(args)?;
        let mut addresses = server_addresses(args, foreign.as_ref())?;
        let cluster = if foreign.is_some() { None } else { cluster_options(args, &addresses)? };
        let secret = cluster.as_ref().map(|cluster| cluster.secret.clone());
        let kinds = choose_faults(args, &addresses, cluster.is_some())?;
        let mut faults = Injector { kinds, cluster, ..Injector::default() };
        let is_starting = !args.start_commands.is_empty();
        // The client of a cluster needs only one of its nodes, but each other endpoint has clients.
        let group_size = if foreign.is_some() { 1 } else { addresses.len().max(1) };
        for group in addresses.chunks(group_size) {
            check_addresses(group, is_starting).await?;
        }

        for command in &args.start_commands {
            faults.servers.push(Server::start(command)?);
        }
        if faults.kinds.iter().any(|fault| fault.needs_proxy()) {
            for address in &mut addresses {
                let cannot_start = |error| Error::unavailable(format!("no proxy: {error}"));
                let proxy = Proxy::start(address, secret.clone()).await.map_err(cannot_start)?;
                address.clone_from(&proxy.address);
                faults.proxies.push(proxy);
            }
        }

        let (driver, own_store) =
            faults.while_servers_run(open_driver(args, foreign, addresses)).await?;
        let mut setup = Self { driver, faults, server: None, own_store };
        if let Err(error) = setup.check_store(args).await {
            setup.close().await;
            return Err(error);
        }
        Ok(setup)
    }

    async fn check_store(&mut self, args: &FuzzArgs) -> Result<()> {
        if !self.driver.capabilities().is_linearizable() {
            if args.faults.as_ref().is_some_and(|FaultList(faults)| !faults.is_empty()) {
                return Err(Error::invalid(
                    "--faults: an eventually consistent store is tested without faults",
                ));
            }
            self.faults.kinds.clear();
        }
        self.faults.while_servers_run(wait_until_available(&*self.driver, true)).await?;
        self.server = timeout(CONNECT_TIMEOUT, self.driver.server_version()).await.ok().flatten();
        Ok(())
    }

    pub async fn close(self) {
        // The data of a server that the run has started is usually removed with it.
        if let Ok(Err(error)) = timeout(3 * CONNECT_TIMEOUT, self.driver.close()).await
            && self.faults.servers.is_empty()
        {
            output::warning(error.message());
        }
        if let Some(store) = self.own_store {
            store.close().await;
        }
    }
}

/// Returns the target with its endpoints and headers, or None for a store of Plimsoll.
fn foreign_target(args: &FuzzArgs) -> Result<Option<Target>> {
    let Some(mut target) = Target::parse(&args.target)? else {
        if !args.endpoints.is_empty() || !args.headers.is_empty() {
            return Err(Error::invalid(
                "--endpoint and --header are for other stores; name Plimsoll's nodes with --cluster",
            ));
        }
        return Ok(None);
    };
    args.endpoints.iter().try_for_each(|endpoint| target.add_endpoint(endpoint))?;
    args.headers.iter().try_for_each(|header| target.add_header(header))?;
    Ok(Some(target))
}

async fn open_driver(
    args: &FuzzArgs,
    foreign: Option<Target>,
    addresses: Vec<String>,
) -> Result<(Arc<dyn Driver>, Option<OpenStore>)> {
    if let Some(mut target) = foreign {
        for (endpoint, address) in target.endpoints.0.iter_mut().zip(addresses) {
            endpoint.address = address;
        }
        let is_starting = !args.start_commands.is_empty();
        return Ok((target.open(is_starting, output::warning).await?, None));
    }
    let opened = OpenStore::open_at(&args.location, &addresses, &args.target).await?;
    let mut driver = PlimsollDriver::new(opened.store.clone())?;
    if opened.store.backend() == Backend::KvRaft
        && let Some(options) = cluster_options(args, &addresses)?
    {
        driver.remote = Some((options, Keyspace::new(&args.target)?));
    }
    Ok((Arc::new(driver), Some(opened)))
}

/// Returns the addresses of the servers that the user has named, in a URL or with `--cluster`.
fn server_addresses(args: &FuzzArgs, foreign: Option<&Target>) -> Result<Vec<String>> {
    if let Some(target) = foreign {
        return Ok(target.endpoints.0.iter().map(|endpoint| endpoint.name.clone()).collect());
    }
    let with_port = |address: &String| Ok(HostAddress::parse(address, CLIENT_PORT)?.to_string());
    args.location.cluster.addresses().iter().map(with_port).collect()
}

/// Returns the options for a client of the nodes that `--cluster` names, or None without nodes.
fn cluster_options(args: &FuzzArgs, addresses: &[String]) -> Result<Option<ClientOptions>> {
    if addresses.is_empty() {
        return Ok(None);
    }
    let secret = Secret::from_file(secret_file(&args.location.cluster)?)
        .map_err(|error| Error::invalid(error.to_string()))?;
    Ok(Some(ClientOptions { addresses: addresses.to_vec(), secret, name: "fuzz".to_owned() }))
}

/// Returns the faults to inject. Fails if the user has asked for one that is not possible.
fn choose_faults(args: &FuzzArgs, addresses: &[String], is_cluster: bool) -> Result<Vec<Fault>> {
    let obstacle = |fault: &Fault| {
        if fault.needs_cluster() && !is_cluster {
            Some("needs a Plimsoll cluster; name its nodes with --cluster")
        } else if fault.needs_proxy() && addresses.is_empty() {
            Some("needs a server; name one with a URL, --endpoint or --cluster")
        } else if fault.needs_own_server() && args.start_commands.is_empty() {
            Some("needs a server that --start has started")
        } else {
            None
        }
    };
    let Some(FaultList(requested)) = &args.faults else {
        let all_faults = Fault::value_variants().iter().copied();
        return Ok(all_faults.filter(|fault| obstacle(fault).is_none()).collect());
    };
    for fault in requested {
        if let Some(obstacle) = obstacle(fault) {
            return Err(Error::invalid(format!("--faults: {fault} {obstacle}")));
        }
    }
    if args.mode == Some(Mode::One) && !requested.is_empty() {
        return Err(Error::invalid("--faults: --mode one has no faults; use --mode many"));
    }
    Ok(requested.clone())
}

/// Checks that a server listens, or with `is_starting`, that no other server has taken an address.
async fn check_addresses(addresses: &[String], is_starting: bool) -> Result<()> {
    let mut problems = Vec::new();
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) if is_starting => {
                return Err(Error::invalid(format!(
                    "--start: a server already listens at {address}; stop it, or use another port"
                )));
            }
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => problems.push(format!("cannot connect to {address}: {error}")),
            Err(_) => problems.push(format!("cannot connect to {address}: no answer")),
        }
    }
    match problems.pop() {
        Some(problem) if !is_starting => Err(Error::unavailable(problem)),
        _ => Ok(()),
    }
}
