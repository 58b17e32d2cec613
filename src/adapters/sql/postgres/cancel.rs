//! Asks the server to cancel a statement, on a connection of its own.
//!
//! That connection stays open until the other side closes it, as with libpq. The client library would
//! close it at once, and PgBouncer 1.18 then drops the request or crashes.

use std::io;

use futures_util::future::join_all;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio_postgres::config::Host;
use tokio_postgres::tls::MakeTlsConnect as _;
use tokio_postgres::{CancelToken, Config};

use super::tls::{Stream, Tls};

pub(super) async fn cancel(config: &Config, tls: &Tls, token: &CancelToken) -> io::Result<()> {
    let port = config.get_ports()[0];
    match &config.get_hosts()[0] {
        Host::Tcp(host) => {
            // The library does not say which address runs the statement. The others ignore the token.
            let send_to = |address| async move {
                send(TcpStream::connect(address).await?, host, tls, token).await
            };
            join_all(lookup_host((host.as_str(), port)).await?.map(send_to))
                .await
                .into_iter()
                .collect()
        }
        #[cfg(unix)]
        Host::Unix(folder) => {
            let path = folder.join(format!(".s.PGSQL.{port}"));
            send(tokio::net::UnixStream::connect(path).await?, "", tls, token).await
        }
    }
}

async fn send(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host: &str,
    tls: &Tls,
    token: &CancelToken,
) -> io::Result<()> {
    let mut handshake = tls.clone().make_tls_connect(host)?;
    handshake.waits_for_peer = true;
    let stream = Stream { inner: socket, waits_for_peer: true };
    token.cancel_query_raw(stream, handshake).await.map_err(io::Error::other)
}
