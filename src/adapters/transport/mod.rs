//! Encrypted connections between the nodes and clients of a cluster.
//!
//! Both sides prove in a handshake that they know the secret of the cluster. After it, they
//! exchange messages of up to 8 MiB, called *frames*. `docs/design/transport.md` describes the
//! protocol and its security.
//!
//! [`connect`] opens a connection, and [`accept`] completes one that a listener has received. The
//! result is a [`Connection`]: a sender, a receiver, and the [`Greeting`] in which the peer
//! describes itself.
//!
//! ```no_run
//! # use std::time::Duration;
//! # use plimsoll::transport::{Greeting, Secret, TransportError, connect};
//! # async fn example(secret: Secret, greeting: Greeting) -> Result<(), TransportError> {
//! let timeout = Duration::from_secs(2);
//! let mut connection = connect("node-1:7946", &secret, &greeting, timeout).await?;
//! connection.sender.push(b"hello")?;
//! connection.sender.flush().await?;
//! let answer = connection.receiver.receive().await?;
//! # Ok(()) }
//! ```
//!
//! Rules for callers:
//! 1. Check the greeting before you send anything. The peer knows the secret, but may belong to
//!    another cluster.
//! 2. [`FrameSender::push`] only adds a frame to a buffer; [`FrameSender::flush`] sends the buffer.
//!    If the peer may be slow, limit the buffer with [`FrameSender::buffered`].
//! 3. `flush` and `receive` have no time limit. You can drop their futures at any time and call
//!    them again.
//! 4. After an error, drop both halves of the connection.
//! 5. The end of a connection does not show what the peer has received, and an attacker can fake a
//!    normal TCP close. Wait for a response instead.
//! 6. Run [`accept`] in a separate task and limit the number of these tasks. An unknown peer can
//!    keep it busy for [`HANDSHAKE_MS_MAX`](crate::limits::HANDSHAKE_MS_MAX).
//!
//! Everyone who knows the secret can connect as any node or client.

mod decode;
mod error;
mod greeting;
mod half;
mod handshake;
pub(crate) mod local;
mod names;
#[cfg(all(target_os = "linux", not(madsim)))]
mod quiet;
mod receiver;
mod record;
mod secret;
mod sender;
#[cfg(simulated)]
mod simulated_exchange;

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{ReadHalf, WriteHalf, split};
use tokio::net::TcpStream;

use crate::adapters::fork::{AsRawFd as _, Mark};
use crate::core::kv::{NEWEST_FORMAT, OLDEST_PEER_FORMAT};

pub use error::TransportError;
pub use greeting::{Greeting, Role};
pub use handshake::{initiate, respond};
pub(crate) use names::Names;
pub(crate) use receiver::Arrival;
pub use receiver::FrameReceiver;
pub use secret::{Secret, SecretError};
pub use sender::FrameSender;

/// Connection to a peer that knows the secret. It closes when both halves are dropped.
#[derive(Debug)]
pub struct Connection<R = ReadHalf<TcpStream>, W = WriteHalf<TcpStream>> {
    /// Description of the peer, sent by the peer itself.
    pub peer: Greeting,
    /// Sends frames to the peer.
    pub sender: FrameSender<W>,
    /// Receives frames from the peer.
    pub receiver: FrameReceiver<R>,
}

impl Connection {
    /// Makes a forked child close the socket, so that the peer notices the end of this process.
    fn marked(mut self, socket: i32) -> Self {
        self.receiver.mark = Some(Mark::new(socket));
        self
    }
}

/// Format versions in which this release talks to members and clients.
const PEER_FORMATS: std::ops::RangeInclusive<u8> = OLDEST_PEER_FORMAT..=NEWEST_FORMAT;

/// Time limits of a connection to a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimits {
    /// Timeout of the whole attempt to connect, with the handshake, but without the name lookup.
    pub attempt: Duration,
    /// Timeout for opening a TCP connection to one IP address of the peer.
    pub dial: Duration,
}

impl TimeLimits {
    /// Returns limits with one timeout for the whole attempt.
    pub const fn overall(timeout: Duration) -> Self {
        Self { attempt: timeout, dial: timeout }
    }
}

/// Connects to `host:port` and sends `greeting`. If the host has several IP addresses, tries one
/// after the other. The connection has the newest format version that both sides know.
///
/// # Errors
/// If no address accepts the connection, the peer does not know the secret, or `timeout` has
/// passed.
pub async fn connect(
    address: &str,
    secret: &Secret,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Connection, TransportError> {
    let (limits, names) = (TimeLimits::overall(timeout), Names::default());
    within(timeout, connect_within(limits, &names, address, secret, greeting)).await
}

async fn within(
    timeout: Duration,
    connection: impl Future<Output = Result<Connection, TransportError>>,
) -> Result<Connection, TransportError> {
    let after_ms = timeout.as_millis() as u64;
    let timed_out = TransportError::Timeout { doing: "connecting to the peer", after_ms };
    tokio::time::timeout(timeout, Box::pin(connection)).await.unwrap_or(Err(timed_out))
}

/// Connects like [`connect`], with separate timeouts.
///
/// # Errors
/// As [`connect`].
pub(crate) async fn connect_within(
    limits: TimeLimits,
    names: &Names,
    address: &str,
    secret: &Secret,
    greeting: &Greeting,
) -> Result<Connection, TransportError> {
    let (timeout, found) = (limits.attempt, &names.resolve(address).await?);
    let connect_in = |format, key| async move {
        let secret = &Secret::from_bytes(key);
        let stream = dial(address, found, limits).await?;
        let socket = stream.as_raw_fd();
        let (reader, writer) = split_without_delay(stream)?;
        let connection =
            handshake::initiate_for_format(format, reader, writer, secret, greeting, timeout);
        Ok(connection.await?.marked(socket))
    };
    let connection = async {
        for key in secret.valid() {
            let result = match connect_in(NEWEST_FORMAT, *key).await {
                Err(TransportError::Version { peer }) if PEER_FORMATS.contains(&peer) => {
                    connect_in(peer, *key).await
                }
                result => result,
            };
            if !matches!(result, Err(TransportError::Secret)) {
                return result;
            }
        }
        Err(TransportError::Secret)
    };
    within(timeout, connection).await
}

/// Performs the handshake on an incoming TCP connection.
///
/// # Errors
/// If the peer does not know the secret, or if the handshake takes longer than `timeout`.
pub async fn accept(
    stream: TcpStream,
    secret: &Secret,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Connection, TransportError> {
    let socket = stream.as_raw_fd();
    let (reader, writer) = split_without_delay(stream)?;
    Ok(respond(reader, writer, secret, greeting, timeout).await?.marked(socket))
}

/// Rejects a connection because there are too many, and tells the peer the reason. Waits until the
/// peer has closed the connection, but not longer than `timeout`.
pub async fn turn_away(stream: TcpStream, timeout: Duration) {
    let (reader, writer) = split(stream);
    // After a timeout, the connection is closed anyway.
    _ = tokio::time::timeout(timeout, handshake::turn_away(reader, writer)).await;
}

/// Opens a TCP connection to the first address of `host:port` that accepts one.
async fn dial(
    address: &str,
    found: &[SocketAddr],
    limits: TimeLimits,
) -> Result<TcpStream, TransportError> {
    let timeout = limits.dial.min(limits.attempt / found.len().max(1) as u32);
    let mut last_error = String::new();
    for &ip_address in found {
        let why = match tokio::time::timeout(timeout, TcpStream::connect(ip_address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {} ms", timeout.as_millis()),
        };
        let is_literal = address.parse() == Ok(ip_address);
        last_error = if is_literal { why } else { format!("{ip_address}: {why}") };
    }
    Err(TransportError::Unreachable { address: address.to_owned(), why: last_error })
}

/// Returns the halves of a TCP connection that sends each flushed frame at once, even a small one.
fn split_without_delay(
    stream: TcpStream,
) -> Result<(ReadHalf<TcpStream>, WriteHalf<TcpStream>), TransportError> {
    stream.set_nodelay(true).map_err(|error| TransportError::broken(&error))?;
    Ok(split(stream))
}
