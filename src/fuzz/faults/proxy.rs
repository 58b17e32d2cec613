//! A TCP proxy on the loopback interface, which disturbs the traffic to one server on request.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Fault;

const DELAY_MS_MAX: u64 = 50;
/// A fault breaks one of this many messages, so that clients can still connect meanwhile.
const MESSAGES_PER_LOSS: u8 = 4;
const CHUNK_BYTES: usize = 16 << 10;

type CurrentFault = watch::Receiver<Option<Fault>>;

/// Forwards connections to a server, until it is dropped.
pub struct Proxy {
    /// Address to which clients connect instead of the server's.
    pub address: String,
    fault: watch::Sender<Option<Fault>>,
    _listener_task: JoinSet<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Requests,
    Answers,
}

impl Proxy {
    pub async fn start(server_address: &str) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let (fault, current_fault) = watch::channel(None);
        let mut task = JoinSet::new();
        task.spawn(accept_connections(listener, server_address.to_owned(), current_fault));
        Ok(Self { address, fault, _listener_task: task })
    }

    pub fn set_fault(&self, fault: Option<Fault>) {
        self.fault.send_replace(fault);
    }
}

async fn accept_connections(listener: TcpListener, server_address: String, fault: CurrentFault) {
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                connections.spawn(forward_connection(
                    client,
                    server_address.clone(),
                    fault.clone(),
                ));
            }
            // The process may be out of file descriptors until some connections end.
            Err(_) => sleep(Duration::from_millis(DELAY_MS_MAX)).await,
        }
        while connections.try_join_next().is_some() {}
    }
}

/// Forwards both directions of a connection, and closes both when one of them ends.
async fn forward_connection(
    mut client: TcpStream,
    server_address: String,
    fault: CurrentFault,
) -> io::Result<()> {
    let mut server = TcpStream::connect(server_address).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    tokio::select! {
        result = forward(from_client, to_server, Direction::Requests, &fault) => result,
        result = forward(from_server, to_client, Direction::Answers, &fault) => result,
    }
}

async fn forward(
    mut reader: ReadHalf<'_>,
    mut writer: WriteHalf<'_>,
    direction: Direction,
    current_fault: &CurrentFault,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let length = reader.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let fault = *current_fault.borrow();
        let is_hit = fastrand::u8(..MESSAGES_PER_LOSS) == 0;
        match fault {
            Some(Fault::Delay) => sleep(Duration::from_millis(fastrand::u64(..DELAY_MS_MAX))).await,
            Some(Fault::Cut) if is_hit => return Ok(()),
            Some(Fault::DropAnswer) if is_hit && direction == Direction::Answers => return Ok(()),
            _ => {}
        }
        writer.write_all(&buffer[..length]).await?;
    }
}
