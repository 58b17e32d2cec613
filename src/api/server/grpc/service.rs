//! The methods of the service `plimsoll.v1.Store`.
//!
//! The generated server of tonic would decode and encode each value as a tree, outside the budget. So this
//! file dispatches the methods itself, and [`wire`] converts their messages.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _, ready};
use futures_util::stream::{self, Stream, StreamExt as _};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response};
use prost::Message;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Status, body::Body};

use super::{convert, status, wire};
use crate::api::server::budget::{Budget, Buffer};
use crate::api::server::caller::{CallError, Caller, POSITION, WriteFields, read_operations};
use crate::api::server::proto;
use crate::core::types::entry::{ListQuery, OperationResult, Page, Version};
use crate::core::types::error::{Error, Result};

/// Size at which a page ends. By default, gRPC clients reject a message of more than 4 MiB.
const PAGE_BYTES_MAX: usize = (4 << 20) - (16 << 10);

type Reply = Result<Response<Body>, CallError>;

/// Call whose message has passed the check of the schema.
pub(super) struct Call<'a> {
    pub caller: &'a Caller,
    pub budget: &'a Arc<Budget>,
    pub headers: &'a HeaderMap,
    pub message: &'a [u8],
}

impl Call<'_> {
    /// Starts a method. Its future is boxed, so that no call has the size of the largest one.
    pub fn start(&self, method: &str) -> BoxFuture<'_, Reply> {
        match method {
            "Get" => self.get().boxed(),
            "Has" => self.has().boxed(),
            "Put" => self.put().boxed(),
            "Delete" => self.delete().boxed(),
            "List" => self.list().boxed(),
            "Transact" => self.transact().boxed(),
            "Watch" => self.watch().boxed(),
            "OpenSession" => self.open_session().boxed(),
            "Info" => self.info().boxed(),
            "Status" => self.status().boxed(),
            _ => ready(Ok(Status::unimplemented("").into_http())).boxed(),
        }
    }

    async fn get(&self) -> Reply {
        let proto::GetRequest { store, key } = wire::decode(self.message)?;
        let read = self.caller.store(&store).await?.read(&key).await?;
        let position = read.position;
        let response = match read.into_present(&key) {
            Ok(read) => self.reply_with(|buffer| wire::write_entry(buffer, &read.found))?,
            Err(absent) => super::error_response(absent),
        };
        Ok(with_position(response, position))
    }

    async fn has(&self) -> Reply {
        let proto::HasRequest { store, key } = wire::decode(self.message)?;
        let present = self.caller.store(&store).await?.has(&key).await?;
        self.reply(&proto::HasResponse { present })
    }

    async fn put(&self) -> Reply {
        let mut memory = self.budget.reserve_for_write(self.message.len()).await?;
        let (request, value) = wire::decode_write::<proto::PutRequest>(self.message)?;
        memory.end_parsing();
        let fields = WriteFields {
            key: &request.key,
            value,
            ttl_seconds: request.ttl_seconds,
            only_if_absent: request.only_if_absent,
            if_version: request.if_version.as_deref(),
        };
        let put = fields.into_put()?;
        let request_id = unless_empty(&request.request_id);
        match self.caller.write(&request.store, put, request_id).await {
            Ok(OperationResult::Put(entry)) => self.reply(&proto::PutResponse::from(&entry)),
            Ok(_) => Err(Error::internal("the store returned no entry for a put").into()),
            Err(failure) => self.write_failed(failure, request_id),
        }
    }

    async fn delete(&self) -> Reply {
        let request: proto::DeleteRequest = wire::decode(self.message)?;
        let if_version = request.if_version.as_deref();
        let fields = WriteFields { key: &request.key, if_version, ..WriteFields::default() };
        let delete = fields.into_delete()?;
        let request_id = unless_empty(&request.request_id);
        match self.caller.write(&request.store, delete, request_id).await {
            Ok(result) => {
                let deleted = result == OperationResult::Deleted(true);
                self.reply(&proto::DeleteResponse { deleted })
            }
            Err(failure) => self.write_failed(failure, request_id),
        }
    }

    async fn list(&self) -> Reply {
        let proto::ListRequest { store, prefix, after, limit } = wire::decode(self.message)?;
        let query = ListQuery::new().prefix(prefix).after(after).limit(limit as usize);
        let store = self.caller.store(&store).await?;
        let _memory = self.budget.reserve_for_page(store.backend()).await?;
        let read = store.read_page(&query).await?;
        let response = self.reply_with(|buffer| write_page(buffer, &read.found))?;
        Ok(with_position(response, read.position))
    }

    async fn transact(&self) -> Reply {
        let mut memory = self.budget.reserve_for_write(self.message.len()).await?;
        let request: proto::TransactRequest =
            wire::decode_without(self.message, wire::OPERATIONS_OF_TRANSACTION)?;
        let messages = wire::occurrences(self.message, wire::OPERATIONS_OF_TRANSACTION);
        let operations = read_operations(messages.map(|message| {
            let (operation, value) = wire::decode_write(message)?;
            convert::to_operation(&operation, value)
        }))?;
        memory.end_parsing();

        let request_id = unless_empty(&request.request_id);
        match self.caller.transact(&request.store, &operations, request_id).await {
            Ok(results) => {
                let results = results.iter().map(Into::into).collect();
                self.reply(&proto::TransactResponse { results })
            }
            Err(failure) => self.write_failed(failure, request_id),
        }
    }

    /// Starts a watch. Each of its messages has a buffer of its own, which is freed when the message is sent.
    async fn watch(&self) -> Reply {
        let proto::WatchRequest { store, prefix, after } = wire::decode(self.message)?;
        let changes = self.caller.watch(&store, prefix.into(), unless_empty(&after)).await?;
        let budget = Arc::clone(self.budget);
        Ok(respond_with_messages(changes.map(move |change| {
            let change = change?;
            wire::frame(budget.buffer(), |buffer| wire::write_change(buffer, &change))
        })))
    }

    async fn open_session(&self) -> Reply {
        let proto::OpenSessionRequest { store } = wire::decode(self.message)?;
        let session = self.caller.open_session(&store).await?;
        self.reply(&proto::OpenSessionResponse { session })
    }

    async fn info(&self) -> Reply {
        let proto::InfoRequest { store } = wire::decode(self.message)?;
        let info = self.caller.store(&store).await?.info()?;
        self.reply(&proto::InfoResponse::from(info))
    }

    async fn status(&self) -> Reply {
        self.reply(&self.caller.stores.status().await?)
    }

    fn reply(&self, message: &impl Message) -> Reply {
        self.reply_with(|buffer| wire::write_message(buffer, message))
    }

    fn reply_with(&self, write: impl FnOnce(&mut Buffer) -> Result<()>) -> Reply {
        let message = wire::frame(self.budget.buffer(), write)?;
        Ok(respond_with_messages(stream::iter([Ok(message)])))
    }

    /// Answers a write that the store has not confirmed.
    fn write_failed(&self, failure: CallError, request_id: Option<&str>) -> Reply {
        // The client's policy may have sent the write before. Without an id, the store can't recognize it.
        let attempts = self.headers.get("grpc-previous-rpc-attempts");
        if request_id.is_none() && attempts.is_some_and(|attempts| attempts != "0") {
            return Ok(status::encode_for_repetition(failure).into_http());
        }
        Err(failure)
    }
}

/// Returns a response that sends messages up to the first error, and then its status.
fn respond_with_messages(
    messages: impl Stream<Item = Result<Bytes>> + Send + 'static,
) -> Response<Body> {
    let frames = messages.map(|message| match message {
        Ok(message) => Frame::data(message),
        Err(error) => status::trailers(&status::encode(&error.into())),
    });
    // OK is the final status, unless an error comes first: hyper stops at the first trailers.
    let ok = stream::once(async { status::trailers(&Status::ok("")) });
    let body = StreamBody::new(frames.chain(ok).map(Ok::<_, Infallible>));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Adds the position of a read to the metadata of its response, or of its error for an absent key.
fn with_position(mut response: Response<Body>, position: Option<Version>) -> Response<Body> {
    if let Some(position) = position {
        let position = HeaderValue::try_from(position.to_string()).expect("a version is ASCII");
        response.headers_mut().insert(POSITION, position);
    }
    response
}

/// Returns None for an empty string, which is how protobuf represents an absent one.
fn unless_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Appends the fields of a `ListResponse`, and ends the page early if the message would be too large.
fn write_page(buffer: &mut Buffer, page: &Page) -> Result<()> {
    let mut cursor = page.cursor.clone();
    let mut has_more = page.has_more;
    for (index, entry) in page.items.iter().enumerate() {
        let start = buffer.len();
        wire::write_nested(buffer, wire::ITEMS_OF_PAGE, |buffer| wire::write_entry(buffer, entry))?;
        if buffer.len() > PAGE_BYTES_MAX && index > 0 {
            buffer.make_room(0)?.truncate(start);
            cursor = page.items[index - 1].key.to_string();
            has_more = true;
            break;
        }
    }
    wire::write_message(buffer, &proto::ListResponse { items: Vec::new(), cursor, has_more })
}
