//! Drivers for the stores that `plimsoll fuzz` can test, one in each file.
//!
//! A driver sends each request exactly once, over a connection of its own, and keeps the real
//! messages for reports. The usual client libraries pool connections and retry, which would hide
//! an unknown outcome, so the drivers speak their small parts of the protocols themselves.

mod consul;
mod etags;
mod etcd;
mod exec;
mod exec_messages;
mod http;
mod memcached;
mod nats;
mod plimsoll;
mod process;
mod redis;
mod s3;
mod sql_table;
pub mod sqlite;
mod url;
mod version_names;
mod wire;

use std::sync::Arc;

use hyper::HeaderMap;
use tokio::time::{Instant, sleep};

use super::driver::{CONNECT_TIMEOUT, Driver, RETRY_PAUSE, START_TIMEOUT, is_fatal, within};
use super::faults::{Place, fill_in, has_placeholder};
use super::process_group::shell_command;
use crate::core::types::error::{Error, Result};
use crate::core::types::quote::shell_path;
pub use plimsoll::PlimsollDriver;
use url::{Url, warn_of_unknown};
pub use url::{is_secret_name, without_secrets};
pub use wire::{Endpoint, Endpoints};

/// A store of another system, as the user has named it.
#[derive(Clone)]
enum ForeignStore {
    Consul(consul::Reads),
    Etcd {
        is_serializable: bool,
    },
    /// Shell command of the user's own driver.
    Exec(String),
    Http(Url),
    Memcached,
    Nats(Url),
    Postgres(Box<tokio_postgres::Config>),
    Redis(Url),
    S3(s3::Bucket),
    Sqlite(sqlite::Database),
}

/// A foreign store, and its endpoints if it is a server.
pub struct Target {
    store: ForeignStore,
    pub endpoints: Endpoints,
    default_port: Option<u16>,
    /// Headers that each HTTP request gets.
    headers: HeaderMap,
}

impl Target {
    /// Parses a URL, `sqlite:PATH` or `exec:COMMAND`. Returns None for the name of a Plimsoll store.
    ///
    /// `is_local` says that the hosts are on this machine, whatever their addresses.
    pub fn parse(text: &str, is_local: bool, warn: fn(&str)) -> Result<Option<Self>> {
        let new = |store, endpoints, default_port| {
            Ok(Some(Self { store, endpoints, default_port, headers: HeaderMap::new() }))
        };
        let local = |store| new(store, Endpoints::default(), None);
        let Some((scheme, rest)) = text.split_once(':') else { return Ok(None) };
        let default_port = match scheme {
            "exec" | "sqlite" if rest.trim().is_empty() => {
                return Err(Error::invalid(format!(
                    "{text}: add a command or a path after the colon"
                )));
            }
            "exec" => return local(ForeignStore::Exec(rest.to_owned())),
            "sqlite" => {
                return local(ForeignStore::Sqlite(sqlite::Database::parse(rest, warn)?));
            }
            _ if !rest.starts_with("//") => return Ok(None),
            "s3" => {
                let (bucket, endpoints, default_port) = s3::Bucket::parse(text, is_local)?;
                return new(ForeignStore::S3(bucket), endpoints, Some(default_port));
            }
            "consul" => 8500,
            "etcd" => 2379,
            "http" => 80,
            "https" => 443,
            "memcached" => 11211,
            "nats" => 4222,
            "postgres" | "postgresql" => 5432,
            "redis" => 6379,
            _ => {
                return Err(Error::invalid(format!(
                    "{scheme}://: no driver; use s3://, http://, https://, consul://, etcd://, \
                     memcached://, nats://, postgres://, redis://, sqlite:PATH or exec:COMMAND"
                )));
            }
        };

        let url = Url::parse(text)?;
        let endpoints = url.endpoints(default_port)?;
        let knows = |names| warn_of_unknown(&url.query, names, warn);
        match scheme {
            "consul" => knows(&["consistent", "default", "stale"]),
            "etcd" => knows(&["serializable"]),
            "memcached" => knows(&[]),
            "nats" => knows(&["direct"]),
            "redis" => knows(&["sentinel"]),
            // An HTTP server gets the parameters, and PostgreSQL's library rejects unknown ones.
            _ => {}
        }
        let store = match scheme {
            "consul" => ForeignStore::Consul(consul::Reads::of(&url)?),
            "etcd" => {
                ForeignStore::Etcd { is_serializable: url.flag("serializable")? == Some(true) }
            }
            "http" | "https" => ForeignStore::Http(url),
            "memcached" => ForeignStore::Memcached,
            "nats" => ForeignStore::Nats(url),
            "redis" => ForeignStore::Redis(url),
            _ => {
                ForeignStore::Postgres(Box::new(text.parse().map_err(|error| url.invalid(&error))?))
            }
        };
        new(store, endpoints, Some(default_port))
    }

    /// Returns true if the processes of the driver keep data in `{dir}`.
    pub fn has_folder(&self) -> bool {
        matches!(&self.store, ForeignStore::Exec(text) | ForeignStore::Sqlite(sqlite::Database { path: text, .. })
            if has_placeholder(text, "{dir}"))
    }

    /// Adds an endpoint of the same store.
    pub fn add_endpoint(&mut self, text: &str) -> Result<()> {
        if matches!(self.store, ForeignStore::Sqlite(_)) {
            return Err(Error::invalid("--endpoint: SQLite has no server"));
        }
        let invalid = |problem| Error::invalid(format!("--endpoint: {problem}; write HOST:PORT"));
        self.endpoints.0.push(Endpoint::parse(text, self.default_port).map_err(invalid)?);
        Ok(())
    }

    /// Adds a header, given as `NAME: VALUE`, to each request.
    pub fn add_header(&mut self, text: &str) -> Result<()> {
        use ForeignStore::{Consul, Etcd, Http, S3};
        if !matches!(self.store, Consul(_) | Etcd { .. } | Http(_) | S3(_)) {
            return Err(Error::invalid("--header: this target does not use HTTP"));
        }
        let parse = |(name, value): (&str, &str)| {
            Some((
                name.trim().parse::<hyper::header::HeaderName>().ok()?,
                value.trim().parse().ok()?,
            ))
        };
        let header = text.split_once(':').and_then(parse);
        let (name, value) =
            header.ok_or_else(|| Error::invalid("--header: write 'NAME: VALUE'"))?;
        self.headers.append(name, value);
        Ok(())
    }

    /// Opens the driver. If `is_starting`, the server gets some time to accept connections.
    ///
    /// The driver passes the problems that the user should see at once to `warn`.
    pub async fn open(
        &self,
        place: &Place,
        is_starting: bool,
        warn: fn(&str),
    ) -> Result<Arc<dyn Driver>> {
        let deadline = Instant::now() + START_TIMEOUT;
        // A server that starts may lose a request, which must leave time for another attempt.
        let is_repeated = is_starting && !matches!(self.store, ForeignStore::Exec(_));
        let time_limit = if is_repeated { CONNECT_TIMEOUT } else { 2 * START_TIMEOUT };
        loop {
            match within(time_limit, self.open_once(place, warn)).await {
                Err(error) if is_starting && !is_fatal(&error) && Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) if is_starting && !is_fatal(&error) => {
                    let seconds = START_TIMEOUT.as_secs();
                    return Err(error.context(format_args!(
                        "--start: the server runs, but has not answered within {seconds} s"
                    )));
                }
                result => return result,
            }
        }
    }

    async fn open_once(&self, place: &Place, warn: fn(&str)) -> Result<Arc<dyn Driver>> {
        let endpoints = self.endpoints.clone();
        let http =
            |uses_tls| http::Server::new(self.endpoints.clone(), uses_tls, self.headers.clone());
        let folder = place.folder.as_ref().map(|folder| folder.path.clone()).unwrap_or_default();
        Ok(match self.store.clone() {
            ForeignStore::Consul(reads) => Arc::new(consul::Consul { server: http(false)?, reads }),
            ForeignStore::Etcd { is_serializable } => {
                Arc::new(etcd::Etcd::new(http(false)?, is_serializable))
            }
            ForeignStore::Exec(command) => {
                let command = fill_in(&command, "{dir}", &shell_path(&folder));
                let program = process::Program::new(move || shell_command(&command), place, warn);
                Arc::new(exec::Exec::open(program, endpoints).await?)
            }
            ForeignStore::Http(url) => {
                Arc::new(etags::Objects::at_url(http(url.scheme == "https")?, &url, warn).await?)
            }
            ForeignStore::Memcached => Arc::new(memcached::Memcached { endpoints }),
            ForeignStore::Nats(url) => Arc::new(nats::Nats::new(endpoints, url)?),
            ForeignStore::Postgres(config) => {
                Arc::new(sql_table::SqlTable::in_postgres(endpoints, config).await?)
            }
            ForeignStore::Redis(url) => Arc::new(redis::Redis::new(endpoints, url)),
            ForeignStore::S3(bucket) => {
                Arc::new(etags::Objects::in_bucket(http(bucket.uses_tls)?, bucket))
            }
            ForeignStore::Sqlite(database) => {
                Arc::new(sql_table::SqlTable::in_sqlite(database.program(&folder, place)?).await?)
            }
        })
    }
}
