//! Drivers for the stores that `plimsoll fuzz` can test, one in each file.

mod etcd;
mod exec;
mod plimsoll;
mod redis;
mod sql_table;

use std::sync::Arc;

use hyper::Uri;
use percent_encoding::percent_decode_str;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::driver::{Driver, RETRY_PAUSE, START_TIMEOUT, is_fatal, unavailable, within};
use crate::error::{Error, Result};
pub use plimsoll::PlimsollDriver;

/// A store of another system, as the user has named it.
#[derive(Clone)]
pub enum ForeignStore {
    Redis(redis::Login),
    Etcd,
    Postgres(Box<tokio_postgres::Config>),
    /// Path of the database file.
    Sqlite(String),
    /// Shell command of the user's own driver.
    Exec(String),
}

/// A foreign store, and its address if it is a server.
pub struct Target {
    pub store: ForeignStore,
    pub address: Option<String>,
}

impl Target {
    /// Parses a URL, `sqlite:PATH` or `exec:COMMAND`. Returns None for the name of a Plimsoll store.
    pub fn parse(text: &str) -> Result<Option<Self>> {
        let local = |store| Ok(Some(Self { store, address: None }));
        let Some((scheme, rest)) = text.split_once(':') else { return Ok(None) };
        let default_port = match scheme {
            "exec" | "sqlite" if rest.trim().is_empty() => {
                return Err(Error::invalid(format!(
                    "{text}: add a command or a path after the colon"
                )));
            }
            "exec" => return local(ForeignStore::Exec(rest.to_owned())),
            "sqlite" => {
                return local(ForeignStore::Sqlite(
                    rest.strip_prefix("//").unwrap_or(rest).to_owned(),
                ));
            }
            _ if !rest.starts_with("//") => return Ok(None),
            "redis" => 6379,
            "etcd" => 2379,
            "postgres" | "postgresql" => 5432,
            _ => {
                return Err(Error::invalid(format!(
                    "{scheme}://: no driver; use redis://, etcd://, postgres://, sqlite:PATH or \
                     exec:COMMAND"
                )));
            }
        };
        Self::parse_url(scheme, text, default_port).map(Some)
    }

    fn parse_url(scheme: &str, text: &str, default_port: u16) -> Result<Self> {
        // The error omits the URL, which may contain a password.
        let invalid = |error: &dyn std::fmt::Display| {
            Error::invalid(format!("{scheme}://: {error}; write {scheme}://HOST:PORT"))
        };
        let text = if text.ends_with("://") { format!("{text}127.0.0.1") } else { text.to_owned() };
        let url: Uri = text.parse().map_err(|error| invalid(&error))?;
        let authority = url.authority().map_or("", |authority| authority.as_str());
        let (credentials, host_and_port) = authority.rsplit_once('@').unwrap_or(("", authority));
        let host = url.host().filter(|host| !host.is_empty()).ok_or_else(|| invalid(&"no host"))?;
        let port = match host_and_port.strip_prefix(host).and_then(|rest| rest.strip_prefix(':')) {
            Some(port) => port.parse().map_err(|_| invalid(&"invalid port"))?,
            None => default_port,
        };

        let store = match scheme {
            "redis" => {
                let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
                let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
                let database = url.path().trim_start_matches('/').to_owned();
                let (user, password) = (decode(user), decode(password));
                ForeignStore::Redis(redis::Login { user, password, database })
            }
            "etcd" => ForeignStore::Etcd,
            _ => ForeignStore::Postgres(Box::new(text.parse().map_err(|error| invalid(&error))?)),
        };
        Ok(Self { store, address: Some(format!("{host}:{port}")) })
    }

    /// Opens the driver. If `is_starting`, the server gets some time to accept connections.
    pub async fn open(&self, is_starting: bool) -> Result<Arc<dyn Driver>> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match within(2 * START_TIMEOUT, self.open_once()).await {
                Err(error) if is_starting && !is_fatal(&error) && Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn open_once(&self) -> Result<Arc<dyn Driver>> {
        let address = self.address.clone().unwrap_or_default();
        Ok(match self.store.clone() {
            ForeignStore::Redis(login) => Arc::new(redis::Redis { address, login }),
            ForeignStore::Etcd => Arc::new(etcd::Etcd { address }),
            ForeignStore::Postgres(config) => {
                Arc::new(sql_table::SqlTable::in_postgres(address, config).await?)
            }
            ForeignStore::Sqlite(path) => Arc::new(sql_table::SqlTable::in_sqlite(path).await?),
            ForeignStore::Exec(command) => Arc::new(exec::Exec::open(command).await?),
        })
    }
}

async fn connect_tcp(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).await.map_err(unavailable)?;
    stream.set_nodelay(true).map_err(unavailable)?;
    Ok(stream)
}
