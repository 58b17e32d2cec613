//! Commands for a whole node or cluster: status, members, backups, and the recovery from damage and losses.

mod backup;
mod backup_files;
mod check_data;
mod members;
mod repair_clock;
mod restore;
mod restore_tables;
mod status;

use std::time::Duration;

pub use backup::backup;
pub use check_data::{check_data, salvage_fuzzer_input};
pub use members::member;
pub use repair_clock::repair_clock;
pub use restore::{recover, restore};
pub use status::status;

use super::args::{ClusterArgs, NodesArgs, is_set};
use super::{load_config, secret_file};
use crate::adapters::transport::Secret;
use crate::core::types::error::{Error, Result};
use crate::network::client::{Client, ClientOptions};
use crate::stores::config::{CLIENT_PORT, ClusterOptions, Config, HostAddress};

fn cluster_of(config: &Config) -> Result<&ClusterOptions> {
    config.cluster().ok_or_else(|| {
        Error::invalid(
            "the configuration enables no cluster, so it has no Raft or CRDT stores; name that of a node",
        )
    })
}

/// Returns the configuration that the arguments select, or None if they mean `--cluster`.
fn config_of(args: &NodesArgs) -> Result<Option<Config>> {
    match (&args.config, args.cluster.addresses().is_empty()) {
        (Some(_), false) if !is_set("PLIMSOLL_CONFIG") => {
            Err(Error::invalid("--config and --cluster exclude each other; leave one out"))
        }
        (_, false) => args.folder.check_without_cluster().map(|()| None),
        // Whoever names a secret has forgotten the address, and does not mean the built-in stores.
        (None, true) if args.cluster.secret_file.is_some() && !is_set("PLIMSOLL_SECRET_FILE") => {
            Ok(None)
        }
        (path, true) => load_config(&args.folder, path.as_deref()).map(Some),
    }
}

/// Returns a client for the nodes at these addresses, with the secret from the arguments.
fn client_of(args: &ClusterArgs, addresses: Vec<String>) -> Result<Client> {
    if addresses.is_empty() {
        return Err(Error::invalid(
            "the address of the cluster is missing: add --cluster HOST:PORT with the client \
             address of a node, or set PLIMSOLL_CLUSTER",
        ));
    }
    let secret =
        Secret::from_file(secret_file(args)?).map_err(|error| Error::invalid(error.to_string()))?;
    // These commands also accept the address on which a node listens, such as `0.0.0.0:7947`.
    let with_port = |text: String| match text.parse::<std::net::SocketAddr>() {
        Ok(_) => Ok(text),
        Err(_) => HostAddress::parse(&text, CLIENT_PORT).map(|address| address.to_string()),
    };
    let addresses = addresses.into_iter().map(with_port).collect::<Result<_>>()?;
    Ok(Client::patient(ClientOptions { addresses, secret, name: "plimsoll".to_owned() }))
}

/// Maximum time to wait for the response of a node.
const TIMEOUT: Duration = Duration::from_secs(5);
