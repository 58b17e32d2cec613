//! Client for Plimsoll's gRPC API. It uses the same HTTP/2 client as etcd, and no request ids.

use bytes::Bytes;
use prost::Message;

/// Connection to a node. All clones share it.
#[derive(Clone)]
pub struct Link(pub super::etcd::Link);

impl Link {
    pub async fn put(&self, key: &str, value: &Bytes) -> Result<(), String> {
        let value = Some(Value { bytes: value.clone() });
        let put = Request { store: STORE.to_owned(), key: key.to_owned(), value };
        self.0.call("/plimsoll.v1.Store/Put", &put).await
    }

    pub async fn get(&self, key: &str) -> Result<usize, String> {
        let get = Request { store: STORE.to_owned(), key: key.to_owned(), value: None };
        let entry: Entry = self.0.call("/plimsoll.v1.Store/Get", &get).await?;
        Ok(entry.value.map_or(0, |value| value.bytes.len()))
    }
}

const STORE: &str = "app:bench";

/// A `PutRequest`, or without a value a `GetRequest`.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(string, tag = "1")]
    store: String,
    #[prost(string, tag = "2")]
    key: String,
    #[prost(message, optional, tag = "3")]
    value: Option<Value>,
}

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(message, optional, tag = "2")]
    value: Option<Value>,
}

#[derive(Clone, PartialEq, Message)]
struct Value {
    #[prost(bytes = "bytes", tag = "4")]
    bytes: Bytes,
}
