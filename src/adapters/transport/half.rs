//! One direction of a connection's socket.
//!
//! The public types of connections name TCP sockets, so another kind of socket has its place inside of them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

#[derive(Debug)]
pub(super) enum Half<T> {
    Plain(T),
    #[cfg(all(target_os = "linux", not(madsim)))]
    Quiet(super::quiet::QuietSocket),
}

impl<R: AsyncRead + Unpin> AsyncRead for Half<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context,
        buffer: &mut ReadBuf,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(reader) => Pin::new(reader).poll_read(context, buffer),
            #[cfg(all(target_os = "linux", not(madsim)))]
            Self::Quiet(socket) => socket.poll_read(context, buffer),
        }
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Half<W> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(writer) => Pin::new(writer).poll_write(context, bytes),
            #[cfg(all(target_os = "linux", not(madsim)))]
            Self::Quiet(socket) => socket.poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(writer) => Pin::new(writer).poll_flush(context),
            #[cfg(all(target_os = "linux", not(madsim)))]
            Self::Quiet(_) => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(writer) => Pin::new(writer).poll_shutdown(context),
            #[cfg(all(target_os = "linux", not(madsim)))]
            Self::Quiet(socket) => Poll::Ready(socket.shutdown()),
        }
    }
}
