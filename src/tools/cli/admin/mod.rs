//! Commands for a whole cluster: status, members, backups, and the recovery after the loss of a majority.

mod backup;
mod backup_file;
mod members;
mod repair_clock;
mod restore;
mod status;
mod status_json;

use std::time::Duration;

pub use backup::backup;
pub use members::member;
pub use repair_clock::repair_clock;
pub use restore::{recover, restore};
pub use status::status;

use super::args::ClusterArgs;
use super::secret_file;
use crate::adapters::transport::Secret;
use crate::core::types::error::{Error, Result};
use crate::network::client::{Client, ClientOptions};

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
    Ok(Client::new(ClientOptions { addresses, secret, name: "plimsoll".to_owned() }))
}

/// Maximum time to wait for the response of a node.
const TIMEOUT: Duration = Duration::from_secs(5);
