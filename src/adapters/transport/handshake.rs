//! Handshake: both sides prove that they know the secret, and agree on new keys.
//!
//! ```text
//! initiator: preamble, Noise message 1 (48 bytes)
//! responder: preamble, result (byte: 0 accepted, 1 wrong secret, 2 too many connections),
//!            Noise message 2 (48 bytes)
//! both:      greeting, as the first encrypted frame
//! preamble:  "PLIMSOLL", version (byte)
//! ```
//!
//! The Noise protocol is `NNpsk0`, revision 34. The preamble is its prologue, so the handshake
//! fails if somebody has changed the preamble. The version is the newest format version that frames
//! on the connection may have. A responder repeats a version that it knows. It answers any other
//! with its newest, so that the initiator can try again with that. It does not answer data without
//! a preamble.
//!
//! Invariant: each side decrypts a greeting of the other before its handshake ends. The keys depend
//! on new random numbers of both sides, so a recorded handshake cannot be used again.

use std::time::Duration;

use snow::{Builder, HandshakeState, StatelessTransportState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::error::TransportError;
use super::greeting::{GREETING_BYTES_MAX, Greeting};
use super::receiver::FrameReceiver;
use super::record::new_pair;
use super::secret::{Key, Secret};
use super::sender::FrameSender;
use super::{Connection, PEER_FORMATS};
use crate::core::kv::{FIRST_FORMAT, NEWEST_FORMAT};
use crate::core::types::limits::HANDSHAKE_MS_MAX;

const MAGIC: &[u8] = b"PLIMSOLL";
const PREAMBLE_BYTES: usize = MAGIC.len() + 1;
const RESPONSE_HEADER_BYTES: usize = PREAMBLE_BYTES + 1;
const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";

/// Size of a key exchange message in bytes: a public key and an authentication tag.
const KEY_EXCHANGE_BYTES: usize = 32 + 16;

const RESULT_ACCEPTED: u8 = 0;
const RESULT_WRONG_SECRET: u8 = 1;
const RESULT_TOO_MANY_CONNECTIONS: u8 = 2;

/// Maximum number of bytes to discard while waiting for a rejected peer to close the connection.
const DISCARDED_BYTES_MAX: usize = 16 << 10;

/// Performs the handshake of the side that has opened the connection, in the newest format version.
/// [`connect`](super::connect) does the same for a TCP connection.
///
/// # Errors
/// If the peer does not know the secret or uses another protocol, if the connection breaks, or if
/// the handshake takes longer than `timeout` or [`HANDSHAKE_MS_MAX`].
pub async fn initiate<R, W>(
    reader: R,
    writer: W,
    secret: &Secret,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Connection<R, W>, TransportError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    initiate_for_format(NEWEST_FORMAT, reader, writer, secret, greeting, timeout).await
}

pub(super) async fn initiate_for_format<R, W>(
    format: u8,
    reader: R,
    writer: W,
    secret: &Secret,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Connection<R, W>, TransportError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    with_handshake_timeout(timeout, async {
        let greeting = greeting.encode()?;
        let mut streams = Streams { reader, writer };
        let keys = streams.initiate(format, secret).await?;
        streams.exchange_greetings(keys, format, &greeting).await
    })
    .await
}

/// Performs the handshake of the side that has accepted the connection. [`accept`](super::accept)
/// does the same for a TCP connection.
///
/// # Errors
/// As [`initiate`].
pub async fn respond<R, W>(
    reader: R,
    writer: W,
    secret: &Secret,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Connection<R, W>, TransportError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    with_handshake_timeout(timeout, async {
        let greeting = greeting.encode()?;
        let mut streams = Streams { reader, writer };
        let (keys, format) = streams.respond(secret).await?;
        streams.exchange_greetings(keys, format, &greeting).await
    })
    .await
}

/// Rejects a peer's handshake because there are too many connections.
pub(super) async fn turn_away<R, W>(reader: R, writer: W)
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    // Initiators recognize this answer by the version 1, which follows no look at theirs.
    let header = response_header(FIRST_FORMAT, RESULT_TOO_MANY_CONNECTIONS);
    Streams { reader, writer }.reject(&header).await;
}

/// Runs a handshake, and fails after `timeout` or [`HANDSHAKE_MS_MAX`], whichever is shorter.
async fn with_handshake_timeout<T>(
    timeout: Duration,
    handshake: impl Future<Output = Result<T, TransportError>>,
) -> Result<T, TransportError> {
    let timeout = timeout.min(Duration::from_millis(HANDSHAKE_MS_MAX));
    let after_ms = timeout.as_millis() as u64;
    let timed_out = TransportError::Timeout { doing: "the handshake with the peer", after_ms };
    tokio::time::timeout(timeout, handshake).await.unwrap_or(Err(timed_out))
}

struct Streams<R, W> {
    reader: R,
    writer: W,
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Streams<R, W> {
    async fn initiate(
        &mut self,
        format: u8,
        secret: &Secret,
    ) -> Result<StatelessTransportState, TransportError> {
        // Send the preamble (protocol name and version) and the first key exchange message.
        let preamble = preamble(format);
        let mut noise = noise_builder(&preamble, secret.as_bytes())
            .build_initiator()
            .map_err(|_| TransportError::Random)?;
        let mut hello = [0; PREAMBLE_BYTES + KEY_EXCHANGE_BYTES];
        hello[..PREAMBLE_BYTES].copy_from_slice(&preamble);
        write_message(&mut noise, &mut hello[PREAMBLE_BYTES..])?;
        self.write(&hello).await?;

        // Read the peer's preamble, its result, and the second key exchange message.
        let peer = version_in(&self.read().await?)?;
        if peer != format {
            // A full responder names the first version without reading ours, and adds its result.
            let is_full =
                peer == FIRST_FORMAT && self.read().await == Ok([RESULT_TOO_MANY_CONNECTIONS]);
            return Err(if is_full {
                TransportError::Full
            } else {
                TransportError::Version { peer }
            });
        }
        match self.read().await? {
            [RESULT_ACCEPTED] => {}
            [RESULT_WRONG_SECRET] => return Err(TransportError::Secret),
            [RESULT_TOO_MANY_CONNECTIONS] => return Err(TransportError::Full),
            [_] => return Err(TransportError::Foreign),
        }
        let answer: [u8; KEY_EXCHANGE_BYTES] = self.read().await?;
        noise.read_message(&answer, &mut []).map_err(|_| TransportError::Secret)?;
        Ok(noise.into_stateless_transport_mode().expect("two messages make the handshake"))
    }

    async fn respond(
        &mut self,
        secret: &Secret,
    ) -> Result<(StatelessTransportState, u8), TransportError> {
        // Check the peer's protocol name and version. On a version mismatch, send the local version
        // so that the peer can report both.
        let received = self.read().await?;
        let format = version_in(&received)?;
        // In version 1, a sole member of 0.1.3 asks whether another cluster exists.
        if !PEER_FORMATS.contains(&format) && format != FIRST_FORMAT {
            self.reject(&preamble(NEWEST_FORMAT)).await;
            return Err(TransportError::Version { peer: format });
        }

        // Read the first key exchange message. Only the same secret can authenticate it.
        let hello: [u8; KEY_EXCHANGE_BYTES] = self.read().await?;
        let mut keys = secret.valid();
        let mut noise = loop {
            let Some(key) = keys.next() else {
                self.reject(&response_header(format, RESULT_WRONG_SECRET)).await;
                return Err(TransportError::Secret);
            };
            let noise = noise_builder(&received, key).build_responder();
            let mut noise = noise.map_err(|_| TransportError::Random)?;
            if noise.read_message(&hello, &mut []).is_ok() {
                break noise;
            }
        };

        // Accept the peer, and send the second key exchange message.
        let mut response = [0; RESPONSE_HEADER_BYTES + KEY_EXCHANGE_BYTES];
        let (header, message) = response.split_at_mut(RESPONSE_HEADER_BYTES);
        header.copy_from_slice(&response_header(format, RESULT_ACCEPTED));
        write_message(&mut noise, message)?;
        self.write(&response).await?;
        Ok((
            noise.into_stateless_transport_mode().expect("two messages make the handshake"),
            format,
        ))
    }

    /// Exchanges encrypted greetings, which proves that the peer has derived the same session keys.
    ///
    /// Sends and receives at the same time: if both sides sent first, a small network buffer could
    /// block them.
    async fn exchange_greetings(
        self,
        keys: StatelessTransportState,
        format: u8,
        greeting: &[u8],
    ) -> Result<Connection<R, W>, TransportError> {
        let (encryptor, decryptor) = new_pair(keys);
        let mut sender = FrameSender::new(self.writer, encryptor);
        let mut receiver = FrameReceiver::new(self.reader, decryptor, format);
        sender.push(greeting)?;
        let ((), received) =
            tokio::try_join!(sender.flush(), receiver.receive_at_most(GREETING_BYTES_MAX))?;
        let Some(received) = received else {
            // The peer has closed the connection without a greeting.
            return Err(TransportError::Cut { what: "the handshake" });
        };
        let peer = Greeting::decode(received).map_err(TransportError::Greeting)?;
        Ok(Connection { peer, sender, receiver })
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), TransportError> {
        let written = async {
            self.writer.write_all(bytes).await?;
            self.writer.flush().await
        };
        written.await.map_err(|error| TransportError::broken(&error))
    }

    async fn read<const LENGTH: usize>(&mut self) -> Result<[u8; LENGTH], TransportError> {
        let mut bytes = [0; LENGTH];
        match self.reader.read_exact(&mut bytes).await {
            Ok(_) => Ok(bytes),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                Err(TransportError::Cut { what: "the handshake" })
            }
            Err(error) => Err(TransportError::broken(&error)),
        }
    }

    /// Sends the reason for a rejection, and waits until the peer closes the connection. Ignores
    /// all errors.
    async fn reject(&mut self, answer: &[u8]) {
        if self.write(answer).await.is_err() || self.writer.shutdown().await.is_err() {
            return;
        }

        // If this side closed the connection while there is unread data, the operating system could
        // discard the answer. So read until the peer closes it, unless the peer sends too much.
        let mut discarded = [0; 256];
        for _ in 0..DISCARDED_BYTES_MAX / discarded.len() {
            let read = self.reader.read(&mut discarded).await;
            if !matches!(read, Ok(1..)) {
                return;
            }
        }
    }
}

/// Returns the start of the responder's message: the preamble and the result byte.
fn response_header(format: u8, result: u8) -> [u8; RESPONSE_HEADER_BYTES] {
    let mut header = [result; RESPONSE_HEADER_BYTES];
    header[..PREAMBLE_BYTES].copy_from_slice(&preamble(format));
    header
}

fn preamble(format: u8) -> [u8; PREAMBLE_BYTES] {
    let mut preamble = [format; PREAMBLE_BYTES];
    preamble[..MAGIC.len()].copy_from_slice(MAGIC);
    preamble
}

fn noise_builder<'a>(preamble: &'a [u8; PREAMBLE_BYTES], secret: &'a Key) -> Builder<'a> {
    let pattern = PATTERN.parse().expect("the pattern is well formed");
    #[cfg(not(simulated))]
    let builder = Builder::new(pattern);
    #[cfg(simulated)]
    let builder = super::simulated_exchange::new_builder(pattern);
    builder
        .prologue(preamble)
        .and_then(|builder| builder.psk(0, secret))
        .expect("prologue and secret are given once")
}

fn write_message(noise: &mut HandshakeState, message: &mut [u8]) -> Result<(), TransportError> {
    let written = noise.write_message(&[], message).map_err(|_| TransportError::Random)?;
    assert_eq!(written, KEY_EXCHANGE_BYTES, "a key and a tag");
    Ok(())
}

fn version_in(preamble: &[u8; PREAMBLE_BYTES]) -> Result<u8, TransportError> {
    let [magic @ .., version] = preamble;
    if magic == MAGIC { Ok(*version) } else { Err(TransportError::Foreign) }
}
