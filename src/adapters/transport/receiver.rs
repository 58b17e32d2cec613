//! [`FrameReceiver`], the receiving half of a connection.
//!
//! If the future of a call is dropped, no data is lost: the receiver keeps everything that has
//! arrived. While it waits for a new frame, it holds no buffer, so idle connections are cheap.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, ReadHalf};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::decode::FrameDecoder;
use super::error::TransportError;
use super::half::Half;
use super::record::Decryptor;
use crate::adapters::fork::Mark;
use crate::core::types::limits::FRAME_BYTES_MAX;

const READ_BYTES_MIN: usize = 16 << 10;
const READ_BYTES_MAX: usize = 256 << 10;
/// Time for which frames must arrive in parts before the connection counts as slow.
const SLOW_AFTER: Duration = Duration::from_millis(100);

/// Receives frames from the peer of a [`Connection`](super::Connection).
#[derive(Debug)]
pub struct FrameReceiver<R = ReadHalf<TcpStream>> {
    /// Mark of the socket. It comes first, so that it is dropped while the socket is open.
    pub(crate) mark: Option<Mark>,
    pub(super) reader: Half<R>,
    decryptor: Decryptor,
    /// Newest format version that both sides of the connection know.
    pub(crate) format: u8,
    /// Records that have arrived and are not decrypted yet.
    input: BytesMut,
    /// Size of the next read from the socket.
    next_read_size: usize,
    decoder: FrameDecoder,
    frames: VecDeque<Bytes>,
    /// Reason why the connection has ended, or None while it is open.
    close_reason: Option<CloseReason>,
    /// While each read ends within a frame: the time of the next [`Arrival::Slow`].
    slow_at: Option<Instant>,
    /// True if the last read has found the connection slow, and the caller does not know yet.
    is_slow: bool,
}

/// Result of waiting for a frame.
pub(crate) enum Arrival {
    Frame(Bytes),
    /// Bytes arrive, but more slowly than the peer sends them. This repeats while it lasts.
    Slow,
    Closed,
}

/// Reason why no further data arrives on a connection.
#[derive(Debug)]
enum CloseReason {
    /// The peer has closed the connection between two frames.
    Closed,
    Failed(TransportError),
}

impl<R: AsyncRead + Unpin> FrameReceiver<R> {
    pub(super) fn new(reader: R, decryptor: Decryptor, format: u8) -> Self {
        Self {
            mark: None,
            reader: Half::Plain(reader),
            decryptor,
            format,
            input: BytesMut::new(),
            next_read_size: READ_BYTES_MIN,
            decoder: FrameDecoder::default(),
            frames: VecDeque::new(),
            close_reason: None,
            slow_at: None,
            is_slow: false,
        }
    }

    /// Waits for the next frame. Returns None if the peer has closed the connection.
    ///
    /// This method is cancel safe: dropping the future loses no frame.
    ///
    /// # Errors
    /// If the connection has failed or ended within a frame, or if the data is damaged or too long.
    /// The error comes after all frames that arrived intact. All later calls return the same error.
    pub async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
        self.receive_at_most(FRAME_BYTES_MAX).await
    }

    pub(super) async fn receive_at_most(
        &mut self,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, TransportError> {
        loop {
            match self.arrival(bytes_max).await? {
                Arrival::Frame(frame) => return Ok(Some(frame)),
                Arrival::Slow => {}
                Arrival::Closed => return Ok(None),
            }
        }
    }

    /// Like [`Self::receive`], but also returns while frames take long. A failure counts as the end.
    pub(crate) async fn next_arrival(&mut self) -> Arrival {
        self.arrival(FRAME_BYTES_MAX).await.unwrap_or(Arrival::Closed)
    }

    /// Puts frames back, so that the next calls return them again.
    pub(crate) fn put_back(&mut self, frames: Vec<Bytes>) {
        frames.into_iter().rev().for_each(|frame| self.frames.push_front(frame));
    }

    async fn arrival(&mut self, bytes_max: usize) -> Result<Arrival, TransportError> {
        loop {
            if std::mem::take(&mut self.is_slow) {
                return Ok(Arrival::Slow);
            }
            if let Some(frame) = self.frames.pop_front() {
                return Ok(Arrival::Frame(frame));
            }
            match &self.close_reason {
                None => {}
                Some(CloseReason::Closed) => return Ok(Arrival::Closed),
                Some(CloseReason::Failed(error)) => return Err(error.clone()),
            }

            if let Err(reason) = self.advance(bytes_max).await {
                self.close_reason = Some(reason);
            }
        }
    }

    /// Decodes the next encrypted record into frames, or reads more data if the record is incomplete.
    async fn advance(&mut self, bytes_max: usize) -> Result<(), CloseReason> {
        let decrypted = self.decryptor.decrypt(&mut self.input).map_err(CloseReason::Failed)?;
        let Some(plaintext) = decrypted else {
            let is_within_frame = !self.input.is_empty() || !self.decoder.is_between_frames();
            let soon = || Instant::now() + SLOW_AFTER;
            self.slow_at = is_within_frame.then(|| self.slow_at.unwrap_or_else(soon));
            self.read_socket().await?;
            self.is_slow = self.slow_at.take_if(|at| *at <= Instant::now()).is_some();
            return Ok(());
        };
        self.decoder.decode(plaintext, bytes_max, &mut self.frames).map_err(CloseReason::Failed)
    }

    /// Reads more data from the socket. Fails if the connection has ended.
    async fn read_socket(&mut self) -> Result<(), CloseReason> {
        // While there is nothing to read, free all buffers, so that idle connections are cheap.
        let read = poll_fn(|context| {
            self.input.reserve(self.next_read_size);
            let polled = pin!(self.reader.read_buf(&mut self.input)).poll(context);
            if polled.is_pending() && self.input.is_empty() {
                self.input = BytesMut::new();
                self.frames = VecDeque::new();
                self.decryptor.release();
            }
            polled
        })
        .await;

        match read {
            Ok(0) if self.input.is_empty() && self.decoder.is_between_frames() => {
                Err(CloseReason::Closed)
            }
            Ok(0) => Err(CloseReason::Failed(TransportError::Cut { what: "a frame" })),
            // Double the read size while the reads fill the buffer.
            Ok(bytes_read) if bytes_read >= self.next_read_size => {
                self.next_read_size = (2 * self.next_read_size).min(READ_BYTES_MAX);
                Ok(())
            }
            Ok(_) => {
                self.next_read_size = READ_BYTES_MIN;
                Ok(())
            }
            Err(error) => Err(CloseReason::Failed(TransportError::broken(&error))),
        }
    }
}
