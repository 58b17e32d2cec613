//! The methods of the service `plimsoll.v1.Store`.

use futures_util::stream::{BoxStream, StreamExt as _};
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::status;
use crate::api::server::caller::{CallError, Caller, POSITION, WriteFields};
use crate::api::server::proto::{self, store_server::Store};
use crate::core::types::entry::{ListQuery, OperationResult, Page, Shapes, Version};
use crate::core::types::error::{Error, Result};

/// Size at which a page ends. By default, gRPC clients reject a message of more than 4 MiB.
const PAGE_BYTES_MAX: usize = (4 << 20) - (16 << 10);

type Reply<T> = Result<Response<T>, Status>;

#[async_trait::async_trait]
impl Store for Caller {
    async fn get(&self, request: Request<proto::GetRequest>) -> Reply<proto::Entry> {
        let proto::GetRequest { store, key } = request.into_inner();
        let read =
            reply(async { Ok(self.store(&store).await?.read(&key).await?) }).await?.into_inner();
        let position = read.position;
        with_position(reply(async { Ok((&read.into_present(&key)?.found).into()) }).await, position)
    }

    async fn has(&self, request: Request<proto::HasRequest>) -> Reply<proto::HasResponse> {
        let proto::HasRequest { store, key } = request.into_inner();
        reply(async {
            Ok(proto::HasResponse { present: self.store(&store).await?.has(&key).await? })
        })
        .await
    }

    async fn put(&self, request: Request<proto::PutRequest>) -> Reply<proto::PutResponse> {
        let is_repetition = is_repetition(&request, &request.get_ref().request_id);
        let request = request.into_inner();
        reply_to_write(is_repetition, async {
            let fields = WriteFields {
                key: &request.key,
                value: request.value.map(TryInto::try_into).transpose()?,
                ttl_seconds: request.ttl_seconds,
                only_if_absent: request.only_if_absent,
                if_version: request.if_version.as_deref(),
            };
            let request_id = unless_empty(&request.request_id);
            match self
                .write(&request.store, fields.into_put()?, &Shapes::default(), request_id)
                .await?
            {
                OperationResult::Put(entry) => Ok((&entry).into()),
                _ => Err(Error::internal("the store returned no entry for a put").into()),
            }
        })
        .await
    }

    async fn delete(&self, request: Request<proto::DeleteRequest>) -> Reply<proto::DeleteResponse> {
        let is_repetition = is_repetition(&request, &request.get_ref().request_id);
        let proto::DeleteRequest { store, key, if_version, request_id } = request.into_inner();
        reply_to_write(is_repetition, async {
            let if_version = if_version.as_deref();
            let fields = WriteFields { key: &key, if_version, ..WriteFields::default() };
            let (delete, request_id) = (fields.into_delete()?, unless_empty(&request_id));
            let result = self.write(&store, delete, &Shapes::default(), request_id).await?;
            Ok(proto::DeleteResponse { deleted: result == OperationResult::Deleted(true) })
        })
        .await
    }

    async fn list(&self, request: Request<proto::ListRequest>) -> Reply<proto::ListResponse> {
        let proto::ListRequest { store, prefix, after, limit } = request.into_inner();
        let query = ListQuery::new().prefix(prefix).after(after).limit(limit as usize);
        let read = reply(async { Ok(self.store(&store).await?.read_page(&query).await?) });
        let read = read.await?.into_inner();
        with_position(Ok(Response::new(encode_page(&read.found))), read.position)
    }

    async fn transact(
        &self,
        request: Request<proto::TransactRequest>,
    ) -> Reply<proto::TransactResponse> {
        let is_repetition = is_repetition(&request, &request.get_ref().request_id);
        let proto::TransactRequest { store, operations, request_id } = request.into_inner();
        reply_to_write(is_repetition, async {
            let decode = |(index, operation): (usize, proto::Operation)| {
                operation.try_into().map_err(|error: Error| error.with_detail("index", index))
            };
            let operations = (1..).zip(operations).map(decode).collect::<Result<Vec<_>>>()?;
            let results = self
                .transact(&store, &operations, &Shapes::default(), unless_empty(&request_id))
                .await?;
            Ok(proto::TransactResponse { results: results.iter().map(Into::into).collect() })
        })
        .await
    }

    type WatchStream = BoxStream<'static, Result<proto::Change, Status>>;

    async fn watch(&self, request: Request<proto::WatchRequest>) -> Reply<Self::WatchStream> {
        let proto::WatchRequest { store, prefix, after } = request.into_inner();
        reply(async {
            let changes = self.watch(&store, prefix.into(), unless_empty(&after)).await?;
            let encoded = changes.map(|change| match change {
                Ok((change, _)) => Ok((&change).into()),
                Err(error) => Err(status::encode(&error.into())),
            });
            Ok(encoded.boxed())
        })
        .await
    }

    async fn open_session(
        &self,
        request: Request<proto::OpenSessionRequest>,
    ) -> Reply<proto::OpenSessionResponse> {
        let store = request.into_inner().store;
        reply(async {
            Ok(proto::OpenSessionResponse { session: self.open_session(&store).await? })
        })
        .await
    }

    async fn info(&self, request: Request<proto::InfoRequest>) -> Reply<proto::InfoResponse> {
        let store = request.into_inner().store;
        reply(async { Ok(self.store(&store).await?.info()?.into()) }).await
    }

    async fn status(&self, _: Request<proto::StatusRequest>) -> Reply<proto::StatusResponse> {
        reply(async { Ok(self.stores.status().await?) }).await
    }
}

async fn reply<T>(call: impl Future<Output = Result<T, CallError>>) -> Reply<T> {
    call.await.map(Response::new).map_err(|error| status::encode(&error))
}

async fn reply_to_write<T>(
    is_repetition: bool,
    write: impl Future<Output = Result<T, CallError>>,
) -> Reply<T> {
    write.await.map(Response::new).map_err(|error| match is_repetition {
        true => status::encode_for_repetition(error),
        false => status::encode(&error),
    })
}

/// Returns true if the client's policy has sent a write before, and the store can't recognize it.
fn is_repetition<T>(request: &Request<T>, request_id: &str) -> bool {
    let attempts = request.metadata().get("grpc-previous-rpc-attempts");
    request_id.is_empty() && attempts.is_some_and(|attempts| attempts != "0")
}

/// Adds the position of a read to the metadata of its response, or of its error for an absent key.
///
/// It is no field, because Rust programs build and match the generated messages.
fn with_position<T>(mut reply: Reply<T>, position: Option<Version>) -> Reply<T> {
    if let Some(position) = position {
        let metadata = reply.as_mut().map_or_else(Status::metadata_mut, Response::metadata_mut);
        metadata.insert(POSITION, position.to_string().try_into().expect("a version is ASCII"));
    }
    reply
}

/// Returns None for an empty string, which is how protobuf represents an absent one.
fn unless_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Converts a page, and ends it early if its message would be too large.
fn encode_page(page: &Page) -> proto::ListResponse {
    let mut items = Vec::new();
    let mut bytes = 0;
    for entry in page.items.iter().map(proto::Entry::from) {
        bytes += entry.encoded_len();
        if bytes > PAGE_BYTES_MAX && !items.is_empty() {
            let cursor = page.items[items.len() - 1].key.to_string();
            return proto::ListResponse { items, cursor, has_more: true };
        }
        items.push(entry);
    }
    proto::ListResponse { items, cursor: page.cursor.clone(), has_more: page.has_more }
}
