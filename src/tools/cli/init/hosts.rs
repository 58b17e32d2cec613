//! `plimsoll init --hosts`: creates a cluster for several machines, with one folder for each.
//!
//! Every port that another machine can reach needs the secret, or TLS and a token. The key of the
//! certificate authority is in no folder of a node, so that no host can pose as another.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use super::certificates::{SERVER_DAYS, issue};
use super::{Node, fill_in, make_folder, new_secret, write};
use crate::api::server::proto;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::RAFT_FOUNDERS_MAX;
use crate::core::types::quote::shell_path;
use crate::stores::config::HostAddress;
use crate::tools::cli::Exit;
use crate::tools::cli::args::InitArgs;
use crate::tools::cli::output::say;

const PORTS_PER_NODE: u16 = 4;

const NETWORK: &str = r#"secret_file: secret
  membership:
    bind_addr: "{bind}"
    bind_port: {membership}
    advertise_addr: "{advertise}"
    join_addrs: {joins}
  client:
    bind_addr: "{bind}"
    bind_port: {client}
  # Metrics and probes have no access control. Open them only to a trusted network.
  http:
    bind_addr: "{loopback}"
    bind_port: {http}
  # The stores over gRPC and as JSON. The node picks up changed certificates and tokens by itself.
  grpc:
    bind_addr: "{bind}"
    bind_port: {grpc}
    tls: {cert: server.crt, key: server.key}
    tokens:
      - {actor: admin, file: admin.token}"#;

pub fn init(args: &InitArgs) -> Result<Exit> {
    let hosts = parse_hosts(args).map_err(|error| error.context("--hosts"))?;
    let (authority, servers) = issue(hosts.iter().map(|it| it.host.as_str()))
        .map_err(|error| Error::invalid(format!("cannot create the certificates: {error}")))?;
    let (secret, token) = (new_secret()?, new_secret()?);
    let shared =
        [("secret", &*secret), ("admin.token", &token), ("ca.crt", &authority.certificate)];
    let write_folder = |folder: &Path, own: &[(&str, &str)]| {
        make_folder(folder)?;
        shared.iter().chain(own).try_for_each(|(name, text)| write(&folder.join(name), text))
    };

    write_folder(&args.folder, &[("ca.key", &authority.key), ("store.proto", proto::SOURCE)])?;
    for ((host, server), number) in hosts.iter().zip(servers).zip(1..) {
        let node = Node { number, port: host.port };
        let files = [
            ("plimsoll.yaml", &*configuration(&node, host, &hosts, args.bind_addr)),
            ("plimsoll.service", include_str!("plimsoll.service")),
            ("server.crt", &server.certificate),
            ("server.key", &server.key),
        ];
        write_folder(&args.folder.join(node.name()), &files)?;
    }
    print_next_steps(&args.folder, &hosts);
    Ok(Exit::Done)
}

fn parse_hosts(args: &InitArgs) -> Result<Vec<HostAddress>> {
    let mut hosts: Vec<HostAddress> = Vec::new();
    for text in args.each_host() {
        let new = HostAddress::parse(&text.to_ascii_lowercase(), args.base_port)?;
        let shares_ports =
            |it: &&HostAddress| it.host == new.host && it.port.abs_diff(new.port) < PORTS_PER_NODE;
        let problem = if hosts.len() == RAFT_FOUNDERS_MAX {
            format!("a new cluster has at most {RAFT_FOUNDERS_MAX} nodes; add the others later")
        } else if new.port.checked_add(PORTS_PER_NODE - 1).is_none() {
            format!("{new} leaves no room for {PORTS_PER_NODE} ports; write a lower one")
        } else if let Some(other) = hosts.iter().find(shares_ports) {
            format!(
                "{other} and {new} would share ports; name each host once, or ports {PORTS_PER_NODE} apart"
            )
        } else {
            hosts.push(new);
            continue;
        };
        return Err(Error::invalid(problem));
    }
    Ok(hosts)
}

fn configuration(
    node: &Node,
    host: &HostAddress,
    hosts: &[HostAddress],
    bind: Option<IpAddr>,
) -> String {
    // The address of a name may change, so its node listens on all addresses.
    let has_ipv6 = hosts.iter().any(|it| it.host.contains(':'));
    let all = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let bind = bind.unwrap_or_else(|| host.host.parse().unwrap_or(all));
    let loopback = if bind.is_loopback() { bind } else { Ipv4Addr::LOCALHOST.into() };
    let network = NETWORK
        .replace("{bind}", &bind.to_string())
        .replace("{loopback}", &loopback.to_string())
        .replace("{advertise}", &host.to_string());
    let others: Vec<_> = hosts.iter().filter(|it| *it != host).map(ToString::to_string).collect();
    fill_in(&network, node, &others)
}

fn print_next_steps(folder: &Path, hosts: &[HostAddress]) {
    say!("{} has a folder for each host:", folder.display());
    for (HostAddress { host, port }, number) in hosts.iter().zip(1..) {
        say!(
            "  n{number}  {host}, ports {port} (nodes), {} (clients), {} (grpc); {} (http) on loopback",
            port + 1,
            port + 3,
            port + 2
        );
    }
    let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
    let path = |name| shell_path(&folder.join(name));
    let address = |host: &HostAddress, offset| {
        HostAddress { port: host.port + offset, ..host.clone() }.to_string()
    };
    let clients: Vec<_> = hosts.iter().map(|host| address(host, 1)).collect();
    say!("the certificates expire in {SERVER_DAYS} days; keep {} to renew them", path("ca.key"));
    say!(
        "next, copy plimsoll to /usr/local/bin and each folder to /var/lib/plimsoll of its host, and run there:"
    );
    say!("  useradd --system plimsoll && chown -R plimsoll: /var/lib/plimsoll");
    say!("  install -m 644 /var/lib/plimsoll/plimsoll.service /etc/systemd/system");
    say!("  systemctl enable --now plimsoll");
    say!("then, on this computer:");
    say!("  export PLIMSOLL_CLUSTER='{}'", clients.join(","));
    say!("  export PLIMSOLL_SECRET_FILE={}", path("secret"));
    say!("  plimsoll status");
    say!(
        "  curl --cacert {} --oauth2-bearer \"$(cat {})\" 'https://{}/v1/status'",
        path("ca.crt"),
        path("admin.token"),
        address(&hosts[0], 3)
    );
}
