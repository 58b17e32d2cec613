//! Connections between the processes on one computer, over a Unix socket.
//!
//! They use the same handshake and frames as TCP connections. The mode of the socket's file decides
//! who may connect, so their secret is public. Windows has a stand-in, and other systems get `Unsupported`.
#![cfg_attr(
    not(feature = "store"),
    allow(dead_code, unused_imports, reason = "only an engine listens")
)]

mod blocking;
#[cfg(all(windows, not(madsim)))]
#[path = "windows.rs"]
mod system;

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::split;
use tokio::net::TcpStream;

use super::{Connection, Greeting, Secret, TransportError, handshake};
use crate::adapters::fork::{AsRawFd as _, Marked};
use crate::core::kv::NEWEST_FORMAT;
use blocking::BlockingStream;

pub(crate) use system::{Listener, is_listening};

/// Start of a client's address that names a socket. An absolute path follows.
const PREFIX: &str = "unix:";

/// Connection before its handshake, and the secret for that.
type Stream = (TcpStream, Secret);

/// Secret of all Unix sockets.
pub(crate) const SECRET: Secret = Secret::from_bytes([0; 32]);

/// Returns the address of a socket for a client, or None if the system has no such sockets or the path
/// is not UTF-8.
pub(crate) fn address_of(socket: &Path) -> Option<String> {
    let socket = std::path::absolute(socket).ok().filter(|_| cfg!(any(unix, windows)))?;
    Some(format!("{PREFIX}{}", socket.to_str()?))
}

/// Returns the socket that an address names, or None for `host:port`.
pub(crate) fn socket_of(address: &str) -> Option<PathBuf> {
    address.strip_prefix(PREFIX).map(PathBuf::from).filter(|path| path.is_absolute())
}

pub(crate) async fn connect(
    socket: &Path,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Connection, TransportError> {
    let connect_in = |format| async move {
        let (stream, secret) =
            system::dial(socket).await.map_err(|error| TransportError::Unreachable {
                address: socket.display().to_string(),
                why: error.to_string(),
            })?;
        let file = stream.as_raw_fd();
        let (reader, writer) = split(stream);
        let connection =
            handshake::initiate_for_format(format, reader, writer, &secret, greeting, timeout);
        established(connection.await?, file)
    };
    match connect_in(NEWEST_FORMAT).await {
        Err(TransportError::Version { peer }) if super::PEER_FORMATS.contains(&peer) => {
            connect_in(peer).await
        }
        result => result,
    }
}

pub(crate) type BlockingConnection = Connection<BlockingStream, BlockingStream>;

/// Opens a connection on which each call blocks the thread, for at most `timeout`. Only Unix has them.
pub(crate) async fn connect_blocking(
    socket: &Path,
    format: u8,
    greeting: &Greeting,
    timeout: Duration,
) -> Option<BlockingConnection> {
    #[cfg(all(unix, not(madsim)))]
    let dial = |path| system::connect(path).map(std::net::TcpStream::from);
    #[cfg(not(all(unix, not(madsim))))]
    let dial = |_| Err::<std::net::TcpStream, _>(std::io::ErrorKind::Unsupported.into());
    let stream = Marked::open(|| dial(socket)).ok()?;
    stream.set_nonblocking(false).ok()?;
    stream.set_read_timeout(Some(timeout)).and(stream.set_write_timeout(Some(timeout))).ok()?;
    let stream = BlockingStream(stream.into());
    handshake::initiate_for_format(format, stream.clone(), stream, &SECRET, greeting, timeout)
        .await
        .ok()
}

pub(crate) async fn accept(
    (stream, secret): Stream,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Connection, TransportError> {
    let file = stream.as_raw_fd();
    #[cfg(simulated)]
    let file = crate::adapters::system::current().map_or(file, |it| it.client_of(&stream));
    let (reader, writer) = split(stream);
    established(handshake::respond(reader, writer, &secret, greeting, timeout).await?, file)
}

fn established(connection: Connection, file: i32) -> Result<Connection, TransportError> {
    #[cfg(all(target_os = "linux", not(madsim)))]
    let connection = quieten(connection).map_err(|error| TransportError::broken(&error))?;
    Ok(connection.marked(file))
}

#[cfg(all(target_os = "linux", not(madsim)))]
fn quieten(mut connection: Connection) -> std::io::Result<Connection> {
    use super::half::Half;
    let (Half::Plain(reader), Half::Plain(writer)) =
        (connection.receiver.reader, connection.sender.writer)
    else {
        unreachable!("a handshake returns a plain socket")
    };
    let socket = super::quiet::QuietSocket::new(reader.unsplit(writer))?;
    connection.receiver.reader = Half::Quiet(socket.clone());
    connection.sender.writer = Half::Quiet(socket);
    Ok(connection)
}

#[cfg(all(unix, not(madsim)))]
mod system {
    use std::fs::{self, File, Permissions};
    use std::io;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};

    use socket2::{Domain, SockAddr, Socket, Type};
    use tokio::net::UnixListener;

    use super::{Path, PathBuf, SECRET, Stream, TcpStream};
    use crate::adapters::fork::Marked;
    use crate::core::types::limits::CONNECTIONS_MAX;

    /// Listening socket. Dropping it removes its file.
    pub(crate) struct Listener {
        listener: Marked<UnixListener>,
        path: PathBuf,
        inode: u64,
    }

    impl Listener {
        /// Listens at a path, in place of an earlier socket. Those who may write to `model` may connect.
        pub(crate) fn bind(path: &Path, model: &Path) -> io::Result<Self> {
            _ = fs::remove_file(path);
            let listener = Marked::open(|| {
                let socket = new_socket()?;
                with_address(path, |address| socket.bind(address))?;
                // Nobody can connect before `listen`.
                copy_access(&fs::metadata(model)?, path)?;
                socket.listen(CONNECTIONS_MAX as i32)?;
                UnixListener::from_std(socket.into())
            })?;
            Ok(Self { listener, path: path.to_owned(), inode: fs::metadata(path)?.ino() })
        }

        pub(crate) async fn accept(&self) -> io::Result<Stream> {
            to_stream(self.listener.accept().await?.0.into_std()?.into())
        }
    }

    impl Drop for Listener {
        fn drop(&mut self) {
            // A successor may have its own socket at the path already.
            if fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
                _ = fs::remove_file(&self.path);
            }
        }
    }

    /// Gives a socket the owner and the mode of a file, so that a process of another user locks nobody out.
    #[expect(unsafe_code, reason = "the standard library follows links when it sets a mode")]
    fn copy_access(model: &fs::Metadata, socket: &Path) -> io::Result<()> {
        _ = lchown(socket, Some(model.uid()), Some(model.gid()))
            .or_else(|_| lchown(socket, None, Some(model.gid())));
        let has_group = fs::symlink_metadata(socket)?.gid() == model.gid();
        let mode = 0o600 | (model.mode() & if has_group { 0o066 } else { 0o006 });
        let path = std::ffi::CString::new(socket.as_os_str().as_encoded_bytes())?;
        // SAFETY: the path is a C string.
        if unsafe {
            libc::fchmodat(
                libc::AT_FDCWD,
                path.as_ptr(),
                mode as libc::mode_t,
                libc::AT_SYMLINK_NOFOLLOW,
            )
        } == 0
        {
            return Ok(());
        }
        // Some file systems have no modes for sockets. A private folder protects them as well.
        let is_private = socket
            .parent()
            .and_then(|it| it.metadata().ok())
            .is_some_and(|it| it.mode() & 0o011 == 0);
        fs::set_permissions(socket, Permissions::from_mode(0o600))
            .or_else(|error| if is_private { Ok(()) } else { Err(error) })
    }

    /// Returns true if a process listens at the path, and this one may connect.
    pub(crate) fn is_listening(path: &Path) -> bool {
        connect(path).map_or_else(|error| error.kind() == io::ErrorKind::WouldBlock, |_| true)
    }

    pub(super) async fn dial(path: &Path) -> io::Result<Stream> {
        to_stream(connect(path)?)
    }

    /// Connects at once, or fails with `WouldBlock` if too many connections wait.
    pub(super) fn connect(path: &Path) -> io::Result<Socket> {
        let socket = new_socket()?;
        with_address(path, |address| socket.connect(address))?;
        Ok(socket)
    }

    fn new_socket() -> io::Result<Socket> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }

    /// Gives a socket the type of all connections. Reading and writing are the same for each family.
    fn to_stream(socket: Socket) -> io::Result<Stream> {
        Ok((TcpStream::from_std(socket.into())?, SECRET))
    }

    /// Calls a function with the address of a path.
    ///
    /// An address has room for about 100 bytes. Linux reaches a longer path through its open folder.
    fn with_address(path: &Path, call: impl FnOnce(&SockAddr) -> io::Result<()>) -> io::Result<()> {
        match (SockAddr::unix(path), path.parent(), path.file_name()) {
            (Err(_), Some(folder), Some(name)) if cfg!(target_os = "linux") => {
                let folder = File::open(folder)?;
                let link = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
                call(&SockAddr::unix(link.join(name))?)
            }
            (address, ..) => call(&address?),
        }
    }
}

#[cfg(simulated)]
mod system {
    use std::io;

    use tokio::sync::{Mutex, mpsc};

    use super::{Path, SECRET, Stream, TcpStream};
    use crate::adapters::system::current;

    pub(crate) struct Listener(Mutex<mpsc::UnboundedReceiver<TcpStream>>);

    impl Listener {
        pub(crate) fn bind(path: &Path, _: &Path) -> io::Result<Self> {
            Ok(Self(current()?.listen(path).into()))
        }

        pub(crate) async fn accept(&self) -> io::Result<Stream> {
            Ok((self.0.lock().await.recv().await.ok_or(io::ErrorKind::NotConnected)?, SECRET))
        }
    }

    pub(crate) fn is_listening(path: &Path) -> bool {
        current().is_ok_and(|system| system.dial(path).is_ok())
    }

    pub(super) async fn dial(path: &Path) -> io::Result<Stream> {
        let connection = current()?.dial(path)?;
        Ok((connection.await?, SECRET))
    }
}

#[cfg(not(any(simulated, all(any(unix, windows), not(madsim)))))]
mod system {
    use std::io;

    use super::{Path, Stream};

    pub(crate) enum Listener {}

    impl Listener {
        pub(crate) fn bind(_: &Path, _: &Path) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(crate) async fn accept(&self) -> io::Result<Stream> {
            match *self {}
        }
    }

    pub(crate) fn is_listening(_: &Path) -> bool {
        false
    }

    pub(super) async fn dial(_: &Path) -> io::Result<Stream> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(madsim)))]
mod tests {
    use std::time::Duration;

    use super::{Greeting, Listener, accept, connect};
    use crate::adapters::transport::Role;

    /// Returns true if a frame that fills the socket gets there and back, while the reader waits in a task of its own.
    async fn long_frame_returns(limit: Duration) -> bool {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let listener = Listener::bind(&path, folder.path()).unwrap();
        let (name, address, patience) = ("test".to_owned(), String::new(), Duration::from_secs(60));
        let greeting = Greeting { role: Role::Client, cluster: None, id: None, name, address };
        let accepted =
            async { accept(listener.accept().await.unwrap(), &greeting, patience).await };
        let (mut near, mut far) =
            tokio::try_join!(connect(&path, &greeting, patience), accepted).unwrap();

        let reader =
            tokio::spawn(
                async move { (near.receiver.receive().await, near.receiver.receive().await) },
            );
        tokio::task::yield_now().await;
        let frame: Vec<u8> = (0..250_000u32).flat_map(u32::to_le_bytes).collect();
        near.sender.push(&frame).unwrap();
        tokio::spawn(near.sender.finish());
        tokio::spawn(async move {
            far.sender.push(&far.receiver.receive().await?.unwrap())?;
            far.sender.finish().await
        });
        let received = tokio::time::timeout(limit, reader).await;
        matches!(received, Ok(Ok((Ok(Some(echo)), Ok(None)))) if echo == frame)
    }

    #[tokio::test]
    async fn full_socket_goes_on_in_both_directions() {
        assert!(long_frame_returns(Duration::from_secs(60)).await);
    }

    #[cfg(deliberate_bugs)]
    #[tokio::test]
    async fn every_mutant_of_the_socket_is_caught() {
        for name in crate::mutant::SOCKET {
            crate::mutant::set(Some(name));
            assert!(!long_frame_returns(Duration::from_secs(5)).await, "{name}");
        }
    }
}
