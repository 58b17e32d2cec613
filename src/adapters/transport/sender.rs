//! [`FrameSender`], the sending half of a connection.
//!
//! Frames wait in a buffer until they are flushed, and then share records and system calls. If the
//! future of a flush is dropped, the next flush continues. After a flush the sender holds no
//! buffer, so idle connections are cheap.

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::net::TcpStream;

use super::decode::PREFIX_BYTES;
use super::error::TransportError;
use super::half::Half;
use super::record::Encryptor;
use crate::core::types::limits::FRAME_BYTES_MAX;

/// Size of the encrypted records that are written to the socket at once, in bytes.
const WRITE_BYTES: usize = 192 << 10;

/// Sends frames to the peer of a [`Connection`](super::Connection).
#[derive(Debug)]
pub struct FrameSender<W = WriteHalf<TcpStream>> {
    pub(super) writer: Half<W>,
    encryptor: Encryptor,
    /// Frames that are not encrypted yet.
    plaintext: BytesMut,
    /// Encrypted records that are not sent yet.
    encrypted: BytesMut,
    failed: Option<TransportError>,
}

impl<W: AsyncWrite + Unpin> FrameSender<W> {
    pub(super) fn new(writer: W, encryptor: Encryptor) -> Self {
        Self {
            writer: Half::Plain(writer),
            encryptor,
            plaintext: BytesMut::new(),
            encrypted: BytesMut::new(),
            failed: None,
        }
    }

    /// Adds a frame to the buffer. [`flush`](Self::flush) sends it.
    ///
    /// # Errors
    /// [`TransportError::FrameTooLong`] if the frame is longer than [`FRAME_BYTES_MAX`], or the
    /// error that has ended the connection.
    pub fn push(&mut self, frame: &[u8]) -> Result<(), TransportError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if frame.len() > FRAME_BYTES_MAX {
            return Err(TransportError::FrameTooLong { bytes: frame.len() });
        }
        self.plaintext.reserve(PREFIX_BYTES + frame.len());
        self.plaintext.put_u32(frame.len() as u32);
        self.plaintext.extend_from_slice(frame);
        Ok(())
    }

    /// Returns the size of the buffer in bytes.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.plaintext.len() + self.encrypted.len()
    }

    /// Sends all frames in the buffer. Waits without a time limit if the peer does not read.
    ///
    /// If the future is dropped, the next call continues.
    ///
    /// # Errors
    /// If the connection has failed. All later calls return the same error.
    pub async fn flush(&mut self) -> Result<(), TransportError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let written = self.write().await.map_err(|error| TransportError::broken(&error));
        if let Err(error) = &written {
            self.failed = Some(error.clone());
        }
        // The buffers are empty now, or no longer needed after an error. Free their memory.
        (self.plaintext, self.encrypted) = (BytesMut::new(), BytesMut::new());
        written
    }

    /// Sends all frames in the buffer, and closes this direction of the connection.
    ///
    /// # Errors
    /// If the connection has failed.
    pub async fn finish(mut self) -> Result<(), TransportError> {
        self.flush().await?;
        self.writer.shutdown().await.map_err(|error| TransportError::broken(&error))
    }

    async fn write(&mut self) -> std::io::Result<()> {
        while self.buffered() > 0 {
            if self.encrypted.is_empty() {
                self.encrypt_batch();
            }
            if self.writer.write_buf(&mut self.encrypted).await? == 0 {
                return Err(std::io::ErrorKind::WriteZero.into());
            }
        }
        self.writer.flush().await
    }

    /// Encrypts buffered frames until there is enough data for one write to the socket.
    fn encrypt_batch(&mut self) {
        const HEADERS_BYTES: usize = 128;
        self.encrypted.reserve(self.plaintext.len().min(WRITE_BYTES) + HEADERS_BYTES);
        while !self.plaintext.is_empty() && self.encrypted.len() < WRITE_BYTES {
            self.encryptor.encrypt(&mut self.plaintext, &mut self.encrypted);
        }
    }
}
