//! The socket option `TCP_USER_TIMEOUT`, which only Linux and Android have.
//!
//! In the simulator, `TcpStream` is a type without a system socket. Two traits therefore have the
//! same method: one for system sockets, one for everything else. If a type has both, the compiler
//! chooses the first.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

/// Makes the operating system close the connection if the peer does not acknowledge data within
/// `limit`.
///
/// By default the system sends lost packets again for about 15 minutes, with growing pauses. A
/// connection then stays silent for a long time after the network has recovered.
///
/// # Errors
/// If this system does not support the option.
pub(super) fn limit_unacknowledged(stream: &TcpStream, limit: Duration) -> io::Result<()> {
    stream.set_user_timeout(limit)
}

#[allow(dead_code, reason = "unused in the simulator")]
#[cfg(any(target_os = "android", target_os = "linux"))]
trait SystemSocket {
    fn set_user_timeout(&self, limit: Duration) -> io::Result<()>;
}

#[cfg(any(target_os = "android", target_os = "linux"))]
impl<S: std::os::fd::AsFd> SystemSocket for S {
    fn set_user_timeout(&self, limit: Duration) -> io::Result<()> {
        socket2::SockRef::from(self).set_tcp_user_timeout(Some(limit))
    }
}

#[allow(dead_code, reason = "unused on Linux and Android")]
trait OtherSocket {
    fn set_user_timeout(&self, limit: Duration) -> io::Result<()>;
}

impl<S> OtherSocket for &S {
    fn set_user_timeout(&self, _: Duration) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
