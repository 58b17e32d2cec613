//! Client for etcd through version 3 of its public gRPC API: HTTP/2 and only the messages that are needed.
//!
//! The client uses no TLS and no authentication, because the server is started without them. Every
//! Range request is linearizable, which is etcd's default.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::Request;
use prost::Message;
use tokio::net::TcpStream;

/// Connection to a server. All clones share it.
#[derive(Clone)]
pub struct Link {
    requests: SendRequest<Bytes>,
    authority: String,
}

impl Link {
    pub async fn open(address: &str) -> Result<Self, String> {
        let stream = TcpStream::connect(address).await.map_err(words)?;
        stream.set_nodelay(true).map_err(words)?;
        let opening = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(stream);
        let (requests, connection) = opening.await.map_err(words)?;
        // The task ends when the last request handle is dropped. Its errors also appear in every call.
        tokio::spawn(connection);
        Ok(Self { requests, authority: address.to_owned() })
    }

    /// Returns true if the member is the leader of its cluster.
    pub async fn leads(&self) -> Result<bool, String> {
        let status: StatusResponse =
            self.call("/etcdserverpb.Maintenance/Status", &StatusRequest {}).await?;
        let id = status.header.map_or(0, |header| header.member_id);
        Ok(id != 0 && status.leader == id)
    }

    pub async fn put(&self, key: &str, value: &Bytes) -> Result<(), String> {
        let put = put_request(key, value);
        let _: PutResponse = self.call("/etcdserverpb.KV/Put", &put).await?;
        Ok(())
    }

    /// Writes a key in a transaction if it was last modified at the given revision, or
    /// unconditionally without one. Returns the new revision.
    pub async fn update(
        &self,
        key: &str,
        value: &Bytes,
        revision: Option<u64>,
    ) -> Result<u64, String> {
        let compare = revision.map(|revision| Compare {
            result: COMPARE_EQUAL,
            target: COMPARE_MOD_REVISION,
            key: Bytes::copy_from_slice(key.as_bytes()),
            mod_revision: Some(revision as i64),
        });
        let success = vec![RequestOp { put: Some(put_request(key, value)) }];
        let txn = TxnRequest { compare: compare.into_iter().collect(), success };
        let done: TxnResponse = self.call("/etcdserverpb.KV/Txn", &txn).await?;
        if !done.succeeded {
            return Err("the transaction did not succeed".to_owned());
        }
        Ok(done.header.map_or(0, |header| header.revision) as u64)
    }

    pub async fn get(&self, key: &str) -> Result<usize, String> {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let range = RangeRequest { key, range_end: Bytes::new(), limit: 0 };
        let found: RangeResponse = self.call("/etcdserverpb.KV/Range", &range).await?;
        found.kvs.first().map(|kv| kv.value.len()).ok_or_else(|| "the key is absent".to_owned())
    }

    pub async fn list(&self, prefix: &str, limit: usize) -> Result<usize, String> {
        let range = RangeRequest { limit: limit as i64, ..range(prefix) };
        let found: RangeResponse = self.call("/etcdserverpb.KV/Range", &range).await?;
        Ok(found.kvs.len())
    }

    pub async fn watch(&self, prefix: &str) -> Result<Watch, String> {
        let (response, mut requests) = self.start("/etcdserverpb.Watch/Watch").await?;
        requests
            .send_data(frame(&WatchRequest { create: Some(range(prefix)) }), false)
            .map_err(words)?;
        let responses = response.await.map_err(words)?.into_body();
        let mut watch = Watch { _requests: requests, responses, input: BytesMut::new() };
        // The first response confirms the watch.
        watch.next().await?;
        Ok(watch)
    }

    async fn start(&self, path: &str) -> Result<(ResponseFuture, SendStream<Bytes>), String> {
        let head = Request::post(format!("http://{}{path}", self.authority))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .map_err(words)?;
        let mut requests = self.requests.clone().ready().await.map_err(words)?;
        requests.send_request(head, false).map_err(words)
    }

    /// Sends a unary gRPC request and returns the response.
    pub async fn call<Q: Message, A: Message + Default>(
        &self,
        path: &str,
        request: &Q,
    ) -> Result<A, String> {
        let (response, mut body) = self.start(path).await?;
        body.send_data(frame(request), true).map_err(words)?;
        let (head, mut body) = response.await.map_err(words)?.into_parts();
        let mut bytes = BytesMut::new();
        while let Some(chunk) = body.data().await {
            let chunk = chunk.map_err(words)?;
            body.flow_control().release_capacity(chunk.len()).map_err(words)?;
            bytes.extend_from_slice(&chunk);
        }
        let trailers = body.trailers().await.map_err(words)?.unwrap_or(head.headers);
        let status = trailers.get("grpc-status").map_or(&b""[..], |status| status.as_bytes());
        if status != b"0" {
            let message = trailers.get("grpc-message").map_or(&b""[..], |text| text.as_bytes());
            let (status, message) =
                (String::from_utf8_lossy(status), String::from_utf8_lossy(message));
            return Err(format!("{path}: grpc status {status}, HTTP {}: {message}", head.status));
        }
        let message = bytes.freeze();
        A::decode(message.get(HEAD_BYTES..).map_or(Bytes::new(), |text| message.slice_ref(text)))
            .map_err(words)
    }
}

/// Stream with one watch.
pub struct Watch {
    _requests: SendStream<Bytes>,
    responses: RecvStream,
    input: BytesMut,
}

impl Watch {
    /// Waits for the next response and returns its number of events.
    pub async fn next(&mut self) -> Result<usize, String> {
        loop {
            let end = self
                .input
                .get(1..HEAD_BYTES)
                .map(|mut length| HEAD_BYTES + length.get_u32() as usize);
            if let Some(end) = end.filter(|end| *end <= self.input.len()) {
                let message = self.input.split_to(end).freeze().slice(HEAD_BYTES..);
                return Ok(WatchResponse::decode(message).map_err(words)?.events.len());
            }
            let chunk = self.responses.data().await.ok_or("the watch has ended")?.map_err(words)?;
            self.responses.flow_control().release_capacity(chunk.len()).map_err(words)?;
            self.input.extend_from_slice(&chunk);
        }
    }
}

fn range(prefix: &str) -> RangeRequest {
    let mut end = prefix.as_bytes().to_vec();
    // The prefix is ASCII, so its last byte can be incremented.
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    RangeRequest { key: Bytes::copy_from_slice(prefix.as_bytes()), range_end: end.into(), limit: 0 }
}

/// Encodes a message for gRPC: uncompressed, with its length in front.
fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(HEAD_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode(&mut bytes).expect("the buffer grows");
    bytes.freeze()
}

fn put_request(key: &str, value: &Bytes) -> PutRequest {
    PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), value: value.clone() }
}

fn words(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Length of the header before each gRPC message: a flag and a length of four bytes.
const HEAD_BYTES: usize = 5;
/// Flow-control window, larger than all concurrent responses together.
const WINDOW_BYTES: u32 = 64 << 20;
const COMPARE_EQUAL: i32 = 0;
const COMPARE_MOD_REVISION: i32 = 2;

// These messages declare only the fields that are sent or read.

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
    #[prost(int64, tag = "3")]
    limit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct Compare {
    #[prost(int32, tag = "1")]
    result: i32,
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, Message)]
struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    /// A `WatchCreateRequest`, whose first two fields are those of a range.
    #[prost(message, optional, tag = "1")]
    create: Option<RangeRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(bytes = "bytes", repeated, tag = "11")]
    events: Vec<Bytes>,
}
