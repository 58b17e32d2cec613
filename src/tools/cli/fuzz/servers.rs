//! Starts the servers of `--start` and `--servers`, and gives them their addresses.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::core::types::error::{Error, Result};
use crate::core::types::quote::shell_word;
use crate::tools::cli::args::FuzzArgs;
use crate::tools::cli::output;
use crate::tools::fuzz::START_TIMEOUT;
use crate::tools::fuzz::faults::{Fault, Folder, Injector, Place, Server, fill_in, host_of};

const SETUP_TIME_MAX: Duration = Duration::from_secs(300);

/// Returns the addresses of the servers of `--servers`.
fn hosts(args: &FuzzArgs) -> Vec<String> {
    (0..args.servers.unwrap_or(0)).map(|index| host_of(index.into()).to_string()).collect()
}

/// Turns `{host}:PORT` into an endpoint for each server of `--servers`. Both parts are optional.
pub fn expand_endpoint(args: &FuzzArgs, text: &str) -> Vec<String> {
    let port = text.trim_start_matches("{host}").trim_start_matches("{hosts}");
    if args.servers.is_some() && (port.is_empty() || port.starts_with(':')) {
        return hosts(args).into_iter().map(|host| host + port).collect();
    }
    vec![text.to_owned()]
}

/// Returns the target, with the servers of `--servers` as the hosts of its URL.
pub fn expand_target(args: &FuzzArgs) -> String {
    let url = args.target.split_once("://").filter(|(scheme, _)| !scheme.contains(':'));
    let Some((scheme, rest)) = url else { return args.target.clone() };
    let (authority, end) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (login, host) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    format!("{scheme}://{login}{}{end}", expand_endpoint(args, host).join(","))
}

/// Checks that the servers of `--servers` have one command and one endpoint each.
pub fn check(args: &FuzzArgs, endpoints: &[String]) -> Result<()> {
    let Some(count) = args.servers else { return Ok(()) };
    if ![1, count.into()].contains(&args.start_commands.len()) {
        return Err(Error::invalid("--servers: give --start once, or once for each server"));
    }
    if endpoints.iter().map(|endpoint| host_in(endpoint)).ne(hosts(args)) {
        return Err(Error::invalid(
            "--servers: each server gets an address of its own; write {host}:PORT once, in the URL, \
             in --endpoint or in --cluster",
        ));
    }
    Ok(())
}

fn host_in(endpoint: &str) -> &str {
    endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host)
}

/// Starts the servers, and runs the command of `--setup`.
pub async fn start(args: &FuzzArgs, faults: &mut Injector) -> Result<()> {
    let endpoints = faults.endpoints.clone();
    let hosts: Vec<_> = endpoints.iter().map(|endpoint| host_in(endpoint)).collect();
    // The addresses of --servers need no quotes, and so may stand inside of others.
    let list =
        |text: String| if args.servers.is_some() { text } else { shell_word(text.as_bytes()) };
    let with_all = |command: &str| {
        let command = fill_in(command, "{hosts}", &list(hosts.join(",")));
        fill_in(&command, "{endpoints}", &list(endpoints.join(",")))
    };
    let place = |may_lose_power, server| {
        let folder = Some(Folder::new(may_lose_power)?);
        Result::Ok(Place { folder, network: args.network.clone(), server, ..Place::default() })
    };

    let count = args.servers.map_or(args.start_commands.len(), usize::from);
    for (index, mut command) in args.start_commands.iter().cloned().cycle().take(count).enumerate()
    {
        if args.servers.is_some() {
            command = fill_in(&with_all(&command), "{host}", hosts[index]);
            command = fill_in(&command, "{index}", &(index + 1).to_string());
        }
        let place: Result<_> = place(faults.kinds.contains(&Fault::Power), Some(index));
        faults.servers.push(Server::start(&command, place?)?);
    }
    if args.servers.is_none() && args.setup_command.is_none() {
        return Ok(());
    }

    output::progress(&format!("waiting for the servers at {}", endpoints.join(", ")));
    let set_up = async {
        for endpoint in &endpoints {
            wait_for_listener(endpoint).await?;
        }
        let Some(command) = &args.setup_command else { return Ok(()) };
        let command = Server::start(&with_all(command), place(false, None)?)?;
        let ended = timeout(SETUP_TIME_MAX, command.finish()).await;
        let ended = ended.unwrap_or_else(|_| Err(Error::timeout("no end within five minutes")));
        ended.map_err(|error| error.context("--setup"))
    };
    faults.while_servers_run(set_up).await
}

async fn wait_for_listener(endpoint: &str) -> Result<()> {
    let attempts = async {
        while TcpStream::connect(endpoint).await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(2 * START_TIMEOUT, attempts).await.map_err(|_| {
        Error::unavailable(format!(
            "--start: no server listens at {endpoint}; bind it to that address and port"
        ))
    })
}
