//! TCP connections to the endpoints of a store, and the transcript of their messages.

use hyper::http::uri::Authority;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{unavailable, without_effect};

/// Longest line or body that a driver reads.
pub const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Longest part of one message that a transcript keeps.
const SHOWN_BYTES_MAX: usize = 800;

#[derive(Clone)]
pub struct Endpoint {
    /// `HOST:PORT` of the server.
    pub name: String,
    /// Address to which clients connect: the name, or that of a proxy.
    pub address: String,
}

impl Endpoint {
    pub(super) fn parse(text: &str, default_port: Option<u16>) -> Result<Self, &'static str> {
        let text = text.trim();
        let authority = text.parse::<Authority>().map_err(|_| "no host")?;
        let host = Some(authority.host()).filter(|host| !host.is_empty()).ok_or("no host")?;
        let port = match text.strip_prefix(host).ok_or("no host")?.strip_prefix(':') {
            Some(port) => port.parse().map_err(|_| "invalid port")?,
            None => default_port.ok_or("no port")?,
        };
        Ok(Self::at(&format!("{host}:{port}")))
    }

    /// Returns the endpoint at `HOST:PORT`, without a proxy.
    pub(super) fn at(name: &str) -> Self {
        Self { name: name.to_owned(), address: name.to_owned() }
    }

    /// Returns the host, without the brackets of an IPv6 address.
    pub(super) fn host(&self) -> &str {
        self.name.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
    }

    pub(super) async fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(&self.address).await.map_err(without_effect)?;
        stream.set_nodelay(true).map_err(without_effect)?;
        Ok(stream)
    }
}

/// The endpoints of one store.
#[derive(Clone, Default)]
pub struct Endpoints(pub Vec<Endpoint>);

impl Endpoints {
    /// Returns the number of endpoints. A store without a server has one.
    pub(super) fn count(&self) -> usize {
        self.0.len().max(1)
    }

    pub(super) fn of_client(&self, client: usize) -> &Endpoint {
        &self.0[client % self.0.len()]
    }
}

/// The messages of one request: each sent line after `>`, and each received one after `<`.
#[derive(Default)]
pub struct Transcript(String);

impl Transcript {
    pub fn sent(&mut self, message: impl AsRef<[u8]>) {
        self.add('>', message.as_ref());
    }

    pub fn received(&mut self, message: impl AsRef<[u8]>) {
        self.add('<', message.as_ref());
    }

    fn add(&mut self, direction: char, message: &[u8]) {
        let shown = String::from_utf8_lossy(&message[..message.len().min(SHOWN_BYTES_MAX)]);
        for line in shown.trim_end().lines() {
            self.0.extend([direction, ' ']);
            self.0.extend([line, "\n"]);
        }
        if message.len() > SHOWN_BYTES_MAX {
            self.0 += &format!("{direction} ({} bytes in all)\n", message.len());
        }
    }

    pub fn take(&mut self) -> String {
        std::mem::take(&mut self.0)
    }
}

/// A connection for a protocol whose messages are lines, and blocks of a stated length.
pub struct Lines {
    stream: BufReader<TcpStream>,
    pub transcript: Transcript,
}

impl Lines {
    pub async fn connect(endpoint: &Endpoint) -> Result<Self> {
        Ok(Self {
            stream: BufReader::new(endpoint.connect().await?),
            transcript: Transcript::default(),
        })
    }

    /// Sends a message. The transcript gets `shown` instead, if that is given.
    pub async fn send(&mut self, message: &str, shown: Option<&str>) -> Result<()> {
        self.transcript.sent(shown.unwrap_or(message));
        self.stream.write_all(message.as_bytes()).await.map_err(unavailable)
    }

    pub async fn read_line(&mut self) -> Result<String> {
        let mut line = Vec::new();
        let mut limited = (&mut self.stream).take(ANSWER_BYTES_MAX as u64);
        limited.read_until(b'\n', &mut line).await.map_err(unavailable)?;
        let text =
            line.strip_suffix(b"\r\n").ok_or_else(|| unavailable("the connection has closed"))?;
        self.transcript.received(text);
        Ok(String::from_utf8_lossy(text).into_owned())
    }

    /// Reads a block and the line break after it. `length` is the server's text for its size.
    pub async fn read_block(&mut self, length: &str) -> Result<Vec<u8>> {
        let bytes = length.parse::<usize>().ok().filter(|bytes| *bytes <= ANSWER_BYTES_MAX);
        let bytes = bytes
            .ok_or_else(|| Error::invalid(format!("the server announced {length:?} bytes")))?;
        let mut block = vec![0; bytes + 2];
        self.stream.read_exact(&mut block).await.map_err(unavailable)?;
        block.truncate(bytes);
        self.transcript.received(&block);
        Ok(block)
    }
}
