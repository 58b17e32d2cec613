//! A TCP proxy on the loopback interface, which disturbs the traffic to one server on request.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Fault, cluster};
use crate::adapters::transport::Secret;

const DELAY_MS_MAX: u64 = 50;
/// A fault hits the next message of each open connection, and then one of this many messages.
/// Clients can therefore still connect meanwhile.
const MESSAGES_PER_LOSS: u8 = 4;
const CHUNK_BYTES: usize = 16 << 10;
/// Time for which the proxy collects messages before it breaks their connection.
const HOLD_TIME: Duration = Duration::from_millis(100);
/// Maximum time from the break of a connection until its late requests arrive.
const LATENESS_MAX: Duration = Duration::from_millis(1_500);
/// Number of newer chunks that overtake late requests, so that the client has finished its retries.
const OVERTAKING_CHUNKS: u64 = 64;

/// Forwards connections to a server, until it is dropped.
pub struct Proxy {
    /// Address to which clients connect instead of the server's.
    pub address: String,
    shared: Arc<Shared>,
    _listener_task: JoinSet<()>,
}

/// State that all connections of a proxy share.
struct Shared {
    server_address: String,
    /// Secret of the server, if it is a Plimsoll node.
    secret: Option<Secret>,
    fault: watch::Sender<Option<Fault>>,
    /// Late requests subscribe to the traffic until they are delivered.
    traffic: watch::Sender<Traffic>,
}

/// Counts since the start of a proxy.
#[derive(Clone, Copy, Default)]
struct Traffic {
    connections: u64,
    request_chunks: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Requests,
    Answers,
}

/// Requests that the proxy has held back, to deliver them after it has broken their connection.
struct LateRequests {
    bytes: Vec<u8>,
    traffic: watch::Receiver<Traffic>,
}

impl Proxy {
    pub async fn start(server_address: &str, secret: Option<Secret>) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let shared = Arc::new(Shared {
            server_address: server_address.to_owned(),
            secret,
            fault: watch::Sender::new(None),
            traffic: watch::Sender::default(),
        });
        let mut task = JoinSet::new();
        task.spawn(accept_connections(listener, Arc::clone(&shared)));
        Ok(Self { address, shared, _listener_task: task })
    }

    pub fn start_fault(&self, fault: Fault) {
        self.shared.fault.send_replace(Some(fault));
    }

    /// Ends the fault, and waits for all late requests, which could otherwise restore removed keys.
    pub async fn end_fault(&self) {
        self.shared.fault.send_replace(None);
        self.shared.traffic.closed().await;
    }
}

async fn accept_connections(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                shared.traffic.send_modify(|traffic| traffic.connections += 1);
                connections.spawn(serve_connection(client, Arc::clone(&shared)));
            }
            // The process may be out of file descriptors until some connections end.
            Err(_) => sleep(Duration::from_millis(DELAY_MS_MAX)).await,
        }
        while connections.try_join_next().is_some() {}
    }
}

/// Forwards a new connection, unless the current fault keeps clients away from the server.
async fn serve_connection(client: TcpStream, shared: Arc<Shared>) {
    let mut fault = shared.fault.subscribe();
    _ = fault.wait_for(|fault| *fault != Some(Fault::Eviction)).await;
    let is_overloaded = *fault.borrow() == Some(Fault::Overload);
    // An error ends only this connection, which the client notices.
    match &shared.secret {
        Some(secret) if is_overloaded => tokio::select! {
            _ = cluster::reject_requests(client, secret) => {}
            _ = fault.changed() => {}
        },
        _ => _ = forward_connection(client, &shared).await,
    }
}

/// Forwards both directions of a connection, and closes both when one of them ends.
async fn forward_connection(mut client: TcpStream, shared: &Shared) -> io::Result<()> {
    let mut server = TcpStream::connect(&shared.server_address).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let late_requests = tokio::select! {
        end = forward(from_client, to_server, Direction::Requests, shared) => end?,
        end = forward(from_server, to_client, Direction::Answers, shared) => end?,
    };
    drop(client);
    match late_requests {
        Some(requests) => requests.deliver(server).await,
        None => Ok(()),
    }
}

/// Forwards one direction until the connection ends or must break. Returns the requests held back.
async fn forward(
    mut reader: ReadHalf<'_>,
    mut writer: WriteHalf<'_>,
    direction: Direction,
    shared: &Shared,
) -> io::Result<Option<LateRequests>> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut faults = shared.fault.subscribe();
    loop {
        let length = reader.read(&mut buffer).await?;
        if length == 0 {
            return Ok(None);
        }
        let is_fault_new = faults.has_changed().unwrap_or(false);
        let fault = *faults.borrow_and_update();
        let is_hit = is_fault_new || fastrand::u8(..MESSAGES_PER_LOSS) == 0;
        match (fault, direction) {
            (Some(Fault::Delay), _) => {
                sleep(Duration::from_millis(fastrand::u64(..DELAY_MS_MAX))).await;
            }
            (Some(Fault::Cut), _) | (Some(Fault::DropAnswer), Direction::Answers) if is_hit => {
                return Ok(None);
            }
            (Some(Fault::Overload | Fault::Eviction), Direction::Answers) => {
                // The server executes further requests meanwhile, and their answers are lost too.
                read_for_a_moment(&mut reader).await;
                return Ok(None);
            }
            (Some(Fault::LateRequest), Direction::Requests) if is_hit => {
                let traffic = shared.traffic.subscribe();
                let bytes = [&buffer[..length], &read_for_a_moment(&mut reader).await].concat();
                return Ok(Some(LateRequests { bytes, traffic }));
            }
            _ => {}
        }
        writer.write_all(&buffer[..length]).await?;
        if direction == Direction::Requests {
            shared.traffic.send_modify(|traffic| traffic.request_chunks += 1);
        }
    }
}

impl LateRequests {
    /// Waits until a client has connected again and has moved on, and then sends the requests.
    async fn deliver(mut self, mut server: TcpStream) -> io::Result<()> {
        let deadline = Instant::now() + LATENESS_MAX;
        let at_break = *self.traffic.borrow();
        self.wait_until(deadline, |now| now.connections > at_break.connections).await;
        let position = self.traffic.borrow().request_chunks + OVERTAKING_CHUNKS;
        self.wait_until(deadline, |now| now.request_chunks >= position).await;
        server.write_all(&self.bytes).await?;

        // A server may abandon the requests of a closed connection.
        read_for_a_moment(&mut server.split().0).await;
        Ok(())
    }

    async fn wait_until(&mut self, deadline: Instant, condition: impl Fn(&Traffic) -> bool) {
        let _ = timeout_at(deadline, self.traffic.wait_for(condition)).await;
    }
}

/// Returns the bytes that arrive within [`HOLD_TIME`].
async fn read_for_a_moment(reader: &mut ReadHalf<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    // After a timeout or an error, `bytes` contains the data that has arrived before.
    _ = timeout(HOLD_TIME, reader.read_to_end(&mut bytes)).await;
    bytes
}
