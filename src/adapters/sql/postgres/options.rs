//! Settings for connections to a PostgreSQL database.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::Config;
#[cfg(unix)]
use tokio_postgres::config::Host;

use crate::core::types::limits::POSTGRES_CONNECTIONS_MAX;

/// Settings for connections to a PostgreSQL database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostgresOptions {
    /// Host name, IP address, or folder of a Unix socket.
    ///
    /// A folder starts with `/`, or with `%2F` as in a URL. If the host is empty, the Unix socket of the
    /// server on this machine is used, as in libpq.
    pub host: String,
    /// Port of the server.
    pub port: u16,
    /// Name of the database.
    pub database: String,
    /// Role that logs in.
    pub username: String,
    /// Password of the role, if the server asks for one.
    pub password: Option<Password>,
    /// Encryption of the connections, and the check of the server's certificate.
    pub ssl_mode: SslMode,
    /// Maximum time that a call waits for a free or a new connection. Limited to one day.
    pub connect_timeout: Duration,
    /// Maximum time that a statement may run. Limited to one day.
    pub statement_timeout: Duration,
    /// Name of this program in the server's list of connections.
    pub application_name: String,
    /// Limits for the number and the age of connections.
    pub pool: PoolOptions,
}

impl PostgresOptions {
    /// Returns the default settings.
    ///
    /// They are port 5432, no password, TLS if the server supports it, a maximum of five seconds for
    /// connecting, and a maximum of thirty seconds for a statement.
    #[must_use]
    pub fn new(host: &str, database: &str, username: &str) -> Self {
        Self {
            host: host.to_owned(),
            port: 5432,
            database: database.to_owned(),
            username: username.to_owned(),
            password: None,
            ssl_mode: SslMode::default(),
            connect_timeout: Duration::from_secs(5),
            statement_timeout: Duration::from_secs(30),
            application_name: "plimsoll".to_owned(),
            pool: PoolOptions::default(),
        }
    }

    /// Returns true if the connections use a Unix socket.
    #[must_use]
    pub fn is_unix_socket(&self) -> bool {
        matches!(self.address(), Address::Socket(_))
    }

    /// Returns the address of the server without the port.
    pub(super) fn address(&self) -> Address<'_> {
        if self.host.is_empty() {
            let folders = SOCKET_FOLDERS.map(Path::new);
            return match folders.into_iter().find(|folder| folder.is_dir()) {
                Some(folder) => Address::Socket(folder.to_owned()),
                None => Address::Network("localhost"),
            };
        }
        if self.host.starts_with('/') {
            return Address::Socket(PathBuf::from(&self.host));
        }
        match decode_socket_folder(&self.host) {
            Some(folder) => Address::Socket(folder),
            None => Address::Network(&self.host),
        }
    }

    /// Clamps the pool size and the timeouts to their allowed ranges.
    pub(super) fn clamp_to_limits(mut self) -> Self {
        self.pool.max_open = self.pool.max_open.clamp(1, POSTGRES_CONNECTIONS_MAX);
        self.connect_timeout = self.connect_timeout.min(TIMEOUT_MAX);
        self.statement_timeout = self.statement_timeout.min(TIMEOUT_MAX);
        self
    }
}

/// Decodes a percent-encoded socket folder, such as `%2Frun` for `/run`. Returns None for other hosts.
fn decode_socket_folder(host: &str) -> Option<PathBuf> {
    if !host.get(..3)?.eq_ignore_ascii_case("%2F") {
        return None;
    }
    // Let the URL parser of the client library do the decoding.
    let config: Config = format!("postgresql://{host}").parse().ok()?;
    match config.get_hosts() {
        #[cfg(unix)]
        [Host::Unix(folder)] => Some(folder.clone()),
        _ => None,
    }
}

/// Longest possible timeout for a connection or a statement.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Address of a server without the port.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Address<'a> {
    /// Host name or IP address.
    Network(&'a str),
    /// Folder of a Unix socket.
    Socket(PathBuf),
}

/// Usual folders of the server's Unix socket: in Linux distributions, and in PostgreSQL's own builds.
#[cfg(unix)]
const SOCKET_FOLDERS: [&str; 2] = ["/var/run/postgresql", "/tmp"];
#[cfg(not(unix))]
const SOCKET_FOLDERS: [&str; 0] = [];

/// Writes the name and address of the database for error messages.
impl fmt::Display for PostgresOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the database {:?} on ", self.database)?;
        match self.address() {
            Address::Network(host) => write!(f, "{host}:{}", self.port),
            Address::Socket(folder) => write!(f, "{}:{}", folder.display(), self.port),
        }
    }
}

/// Password that never appears in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(Arc<str>);

impl Password {
    /// Wraps a password.
    #[must_use]
    pub fn new(password: &str) -> Self {
        Self(password.into())
    }

    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(hidden)")
    }
}

/// Encryption and certificate check of a connection. The names are those of libpq.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SslMode {
    /// Do not encrypt connections.
    Disable,
    /// Encrypt connections if the server supports it, and accept any certificate.
    #[default]
    Prefer,
    /// Always encrypt connections, but accept any certificate.
    Require,
    /// Always encrypt connections, and require a certificate from a trusted authority.
    VerifyCa(RootCertificates),
    /// Like [`SslMode::VerifyCa`], and the certificate must also be valid for the host name.
    VerifyFull(RootCertificates),
}

/// Path of a PEM file with trusted certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootCertificates(pub PathBuf);

/// Limits for the connections to one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolOptions {
    /// Maximum number of connections, from 1 to [`POSTGRES_CONNECTIONS_MAX`]. Further calls wait.
    pub max_open: usize,
    /// Maximum number of unused connections that stay open.
    pub max_idle: usize,
    /// Age from which an idle connection is no longer used, or None for no limit.
    pub max_lifetime: Option<Duration>,
}

/// Keeps up to ten connections open, and replaces each connection after an hour.
impl Default for PoolOptions {
    fn default() -> Self {
        Self { max_open: 10, max_idle: 10, max_lifetime: Some(Duration::from_secs(60 * 60)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_does_not_contain_the_password() {
        let password = Some(Password::new("hunter2"));
        let options = PostgresOptions { password, ..PostgresOptions::new("db", "app", "me") };
        let output = format!("{options} {options:?} {options:#?}");
        assert!(!output.contains("hunter2"), "{output}");
    }

    #[cfg(unix)]
    #[test]
    fn socket_is_recognized_in_a_path_and_a_url() {
        let is_socket = |host| PostgresOptions::new(host, "app", "me").is_unix_socket();
        for host in ["/run/postgresql", "%2Frun%2fpostgresql", "%2frun", ""] {
            assert!(is_socket(host), "{host}");
        }
        for host in ["localhost", "db.example.com", "::1", "%41"] {
            assert!(!is_socket(host), "{host}");
        }
        let encoded = PostgresOptions::new("%2Frun%2Fmy%20server", "app", "me");
        assert_eq!(encoded.address(), Address::Socket(PathBuf::from("/run/my server")));
        assert!(encoded.to_string().contains("/run/my server:5432"), "{encoded}");
    }

    #[test]
    fn options_are_clamped_to_the_limits_of_the_pool() {
        let pool = PoolOptions { max_open: 0, max_idle: 0, max_lifetime: Some(Duration::MAX) };
        let (connect_timeout, statement_timeout) = (Duration::MAX, Duration::MAX);
        let options = PostgresOptions::new("db", "app", "me");
        let options = PostgresOptions { pool, connect_timeout, statement_timeout, ..options };
        let clamped = options.clamp_to_limits();
        assert_eq!((clamped.pool.max_open, clamped.connect_timeout), (1, TIMEOUT_MAX));
        assert_eq!(clamped.statement_timeout, TIMEOUT_MAX);
    }
}
