//! Client side of a scan, which reads many pages of a keyspace at one moment.
//!
//! The node keeps the moment for as long as the scan's own connection lasts. The scan reads ahead,
//! so most scans have freed the node before their reader starts, and outlast its end. For a larger
//! one, a task keeps the connection alive however slow the reader is.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::backup::connect_to_any;
use super::{Client, KEEPALIVE_PERIOD, deadline_after, failed_read_error, response_to_error};
use crate::adapters::transport::{Arrival, Connection};
use crate::core::kv::{MachinePage, StateMachine};
use crate::core::types::entry::{ListQuery, Version};
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::reaches;
use crate::network::protocol::{
    ClientFrame, ClientRequest, ClientResponse, GOODBYE_ID, LAG_ID, NodeFrame, RECEIVING_ID,
};

/// Time without a sign of the node after which a scan fails.
///
/// It is longer than for other requests, because no other node can continue a scan.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of the entries that a scan fetches before it returns the first, in bytes.
const CLIENT_SCAN_AHEAD_BYTES: usize = 16 << 20;
/// Memory of an entry beside its key and value, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 150;
/// Pause before a scan starts again whose node has gone.
const RESTART_PAUSE: Duration = Duration::from_millis(50);

/// Source of the entries of one moment.
pub(crate) enum RemoteMoment {
    Pages(RemotePages),
    /// All data of a node that is too old to keep a moment, from its backup.
    Machine(Box<StateMachine>),
}

/// Pages of one moment of a node.
pub(crate) struct RemotePages {
    ahead: VecDeque<ScannedPage>,
    /// The pages after those of `ahead`. None once the last one has arrived.
    rest: Option<mpsc::Receiver<Result<ScannedPage>>>,
}

pub(crate) struct ScannedPage {
    pub page: MachinePage,
    pub position: Option<Version>,
    /// Lag of log time when the page arrived, in milliseconds.
    pub lag_ms: i64,
}

impl Client {
    /// Starts to read all pages of `query` at one moment.
    pub(crate) async fn scan(
        &self,
        keyspace: &Keyspace,
        query: &ListQuery,
        timeout: Duration,
    ) -> Result<RemoteMoment> {
        let mut first_failure: Option<Instant> = None;
        loop {
            // An ordinary read waits for a node that serves, and a single page is one moment.
            let (page, position) = self.page_with_position(keyspace, query, timeout).await?;
            if !page.has_more {
                let ahead = [ScannedPage { page, position, lag_ms: self.lag_ms() }].into();
                return Ok(RemoteMoment::Pages(RemotePages { ahead, rest: None }));
            }
            drop(page);

            // The reader has seen nothing yet, so another node can start over with a newer moment.
            match self.take_moment(keyspace, query, timeout).await {
                Err(error)
                    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout)
                        && first_failure.get_or_insert_with(Instant::now).elapsed() < timeout => {}
                result => return result,
            }
            sleep(RESTART_PAUSE).await;
        }
    }

    async fn take_moment(
        &self,
        keyspace: &Keyspace,
        query: &ListQuery,
        timeout: Duration,
    ) -> Result<RemoteMoment> {
        let mut connection = ScanConnection {
            connection: connect_to_any(self, deadline_after(timeout)).await?,
            keyspace: keyspace.clone(),
            query: query.clone(),
            timeout,
            request_id: 0,
            lag_ms: 0,
            heard_at: Instant::now(),
            next_keepalive_at: Instant::now() + KEEPALIVE_PERIOD,
        };
        let mut pages = RemotePages { ahead: VecDeque::new(), rest: None };
        let mut ahead_bytes = 0;
        while !reaches!(ahead_bytes, CLIENT_SCAN_AHEAD_BYTES) {
            let scanned = match connection.fetch().await {
                Ok(scanned) => scanned,
                // An older node closes the connection at a request that it does not know.
                Err(Interruption::Closed) if pages.ahead.is_empty() => {
                    return self.download_machine(timeout).await.map(RemoteMoment::Machine);
                }
                Err(interruption) => return Err(interruption.into_error()),
            };
            let is_last = !scanned.page.has_more;
            for (key, record) in &scanned.page.items {
                ahead_bytes += ENTRY_OVERHEAD_BYTES + key.as_bytes().len() + record.value.len();
            }
            pages.ahead.push_back(scanned);
            if is_last {
                return Ok(RemoteMoment::Pages(pages));
            }
        }
        let (sender, rest) = mpsc::channel(1);
        tokio::spawn(connection.pass_pages_on(sender));
        Ok(RemoteMoment::Pages(RemotePages { rest: Some(rest), ..pages }))
    }

    async fn download_machine(&self, timeout: Duration) -> Result<Box<StateMachine>> {
        let mut backup = self.backup(timeout).await?;
        let mut snapshot = Vec::new();
        while let Some(chunk) = backup.next().await? {
            snapshot.extend_from_slice(&chunk);
        }
        let decode = spawn_blocking(move || StateMachine::from_snapshot(snapshot.into()));
        let decoded = decode.await.map_err(|error| Error::internal(error.to_string()))?;
        let damaged = |error| Error::internal(format!("the node sent invalid data: {error}"));
        decoded.map(Box::new).map_err(damaged)
    }
}

impl RemotePages {
    /// Returns the next page, or None after the last one.
    pub async fn next(&mut self) -> Result<Option<ScannedPage>> {
        if let Some(scanned) = self.ahead.pop_front() {
            return Ok(Some(scanned));
        }
        let Some(rest) = &mut self.rest else { return Ok(None) };
        // Only the last page ends a scan. A task that has ended must not make it look complete.
        let scanned = rest.recv().await.ok_or_else(|| Interruption::Closed.into_error())??;
        if !scanned.page.has_more {
            self.rest = None;
        }
        Ok(Some(scanned))
    }
}

/// Reason why a connection delivers no further page.
enum Interruption {
    /// The connection has ended without a word from the node.
    Closed,
    Failed(Error),
}

impl Interruption {
    fn lost(why: &str) -> Self {
        Self::Failed(moment_lost_error(why))
    }

    fn into_error(self) -> Error {
        match self {
            Self::Closed => moment_lost_error("the connection to the node has ended"),
            Self::Failed(error) => error,
        }
    }
}

fn moment_lost_error(why: &str) -> Error {
    Error::unavailable(format!("{why} before all entries of one moment were read; start again"))
}

/// Connection for which a node keeps a moment.
struct ScanConnection {
    connection: Connection,
    keyspace: Keyspace,
    /// Query of the next page.
    query: ListQuery,
    timeout: Duration,
    request_id: u64,
    /// Lag of log time that the node has announced, in milliseconds.
    lag_ms: i64,
    heard_at: Instant,
    next_keepalive_at: Instant,
}

impl ScanConnection {
    /// Fetches each page when the reader has taken the one before. Ends with the scan or its reader.
    async fn pass_pages_on(mut self, reader: mpsc::Sender<Result<ScannedPage>>) {
        loop {
            let fetched = tokio::select! {
                biased;
                room = reader.reserve() => match room {
                    Ok(_) => self.fetch().await,
                    Err(_reader_has_left) => return,
                },
                // No request is open, so this ends only with the connection.
                response = self.receive_response() => response.and(Err(Interruption::Closed)),
            };
            if !fetched.as_ref().is_ok_and(|scanned| scanned.page.has_more) {
                // Free the node before waiting for the reader.
                drop(self);
                _ = reader.send(fetched.map_err(Interruption::into_error)).await;
                return;
            }
            _ = reader.send(fetched.map_err(Interruption::into_error)).await;
        }
    }

    async fn fetch(&mut self) -> Result<ScannedPage, Interruption> {
        // A node frees an id only a moment after its response.
        self.request_id += 1;
        self.send(&ClientFrame::Request {
            id: self.request_id,
            timeout_ms: self.timeout.as_millis() as u64,
            request: ClientRequest::PageOfMoment(self.keyspace.clone(), self.query.clone()),
        })?;
        let (response, position) = match self.receive_response().await? {
            ClientResponse::ReadAtVersion { version, response } => (*response, Some(version)),
            response => (response, None),
        };
        let page = match response {
            ClientResponse::Page(page) => page,
            ClientResponse::Failed(failure) => {
                return Err(Interruption::Failed(failed_read_error(&failure)));
            }
            response => return Err(Interruption::Failed(response_to_error(response))),
        };
        if let Some((last_key, _)) = page.items.last() {
            self.query.after = last_key.key().into();
        }
        Ok(ScannedPage { page, position, lag_ms: self.lag_ms })
    }

    fn send(&mut self, frame: &ClientFrame) -> Result<(), Interruption> {
        self.connection.sender.push(&frame.encode()).map_err(|_| Interruption::Closed)
    }

    /// Waits for the next response, and keeps the connection alive meanwhile. Loses nothing if dropped.
    async fn receive_response(&mut self) -> Result<ClientResponse, Interruption> {
        loop {
            let Connection { sender, receiver, .. } = &mut self.connection;
            let arrival = tokio::select! {
                biased;
                arrival = receiver.next_arrival() => arrival,
                flushed = sender.flush(), if sender.buffered() > 0 => {
                    flushed.map_err(|_| Interruption::Closed)?;
                    continue;
                }
                () = sleep_until(self.next_keepalive_at) => {
                    self.next_keepalive_at = Instant::now() + KEEPALIVE_PERIOD;
                    self.send(&ClientFrame::Alive)?;
                    continue;
                }
                () = sleep_until(self.heard_at + SILENCE_TIMEOUT) => {
                    return Err(Interruption::lost("the node has fallen silent"));
                }
            };
            self.heard_at = Instant::now();
            let frame = match arrival {
                Arrival::Frame(frame) => NodeFrame::decode(frame),
                Arrival::Slow => continue,
                Arrival::Closed => return Err(Interruption::Closed),
            };
            match frame {
                Ok(NodeFrame::Response { id: GOODBYE_ID, .. }) => {
                    return Err(Interruption::lost("the node has stopped"));
                }
                Ok(NodeFrame::Response { id: LAG_ID, response: ClientResponse::Changed(bits) }) => {
                    self.lag_ms = bits.cast_signed();
                }
                Ok(NodeFrame::Alive | NodeFrame::Response { id: RECEIVING_ID.., .. }) => {}
                Ok(NodeFrame::Response { response, .. }) => return Ok(response),
                Err(_) => return Err(Interruption::lost("the node has sent an invalid response")),
            }
        }
    }
}
