//! Configurations that name only a folder or a cluster. Each valid namespace is a Raft store there.

use std::path::Path;

use super::cluster::{CLIENT_PORT, ClusterOptions, HostAddress, RaftRole};
use super::load::Config;
use super::source;
use crate::core::types::error::{Error, Result};

impl Config {
    /// Returns the configuration of one node with its data in a folder, which the first write creates.
    ///
    /// Each name such as `jobs` is a Raft store.
    ///
    /// # Errors
    /// `INVALID` if the path is empty, or names a file.
    pub fn for_folder(folder: impl AsRef<Path>) -> Result<Self> {
        let folder = folder.as_ref();
        // An empty path usually comes from an unset variable.
        if folder.as_os_str().is_empty() {
            return Err(Error::invalid("the path of the data folder is empty"));
        }
        if folder.is_file() {
            return Err(Error::invalid(format!(
                "{} is a file; name a folder for the data",
                folder.display()
            )));
        }
        // With the name of the built-in node, its folder opens too.
        Ok(Self::with_any_store(ClusterOptions::new("local", source::absolute(folder))))
    }

    /// Returns the configuration of a client. `addresses` are client addresses of nodes, such as `a:7947,b:7947`.
    ///
    /// Each name such as `jobs` is the Raft store with that namespace. The ids of the replicated stores in the
    /// configuration of the nodes work too.
    ///
    /// # Errors
    /// `INVALID` if there is no address, or a wrong one.
    pub fn for_cluster(addresses: &str, secret_file: impl AsRef<Path>) -> Result<Self> {
        let mut options = ClusterOptions::new("client", source::absolute(Path::new(".")));
        options.secret_file = Some(source::absolute(secret_file.as_ref()));
        options.raft.role = RaftRole::Client;
        for address in super::environment::split_list(addresses) {
            options.membership.join_addrs.push(HostAddress::parse(address, CLIENT_PORT)?);
        }
        if options.membership.join_addrs.is_empty() {
            return Err(Error::invalid("the cluster has no address; name one as HOST:PORT"));
        }
        Ok(Self::with_any_store(options))
    }
}
