//! Driver for stores with the conditional requests of HTTP, such as S3 and WebDAV.
//!
//! A key is the end of a path, and its version is its ETag. `s3` adds signatures, buckets and lists.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hyper::header::{self as names, HeaderValue};
use hyper::{Method, Response, StatusCode};

use super::http::{HttpConnection, Server, header, status_error};
use super::s3::{self, Bucket};
use super::url::Url;
use super::version_names::VersionNames;
use crate::core::check::history::{Request, ReturnValue};
use crate::core::types::entry::{Condition, Key, ListQuery};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{
    Capabilities, Connection, Driver, answer_from_value, condition_failed, new_entry, page_answer,
    unavailable, unsupported, value_number, without_effect,
};
use crate::tools::fuzz::promise::{Promise, Promises};
use crate::tools::fuzz::values::{parse_value, value_text};

/// A store of objects may be far away, and may lock a key for each request.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// ETag for a value that was replaced before its own ETag could be read.
const REPLACED: &str = "\"replaced\"";

pub struct Objects {
    server: Server,
    shared: Arc<Shared>,
    capabilities: Capabilities,
}

struct Shared {
    /// The path of a key is the key between these two texts.
    before_key: String,
    after_key: String,
    bucket: Option<Bucket>,
    etags: VersionNames,
}

impl Objects {
    fn new(server: Server, before_key: String, after_key: String, bucket: Option<Bucket>) -> Self {
        let capabilities = Capabilities {
            promises: Capabilities::CONDITIONS_ONLY
                .promises
                .and_if(bucket.is_some(), &[Promise::Lists]),
            reports_deletes: false,
            has_atomic_lists: false,
            endpoints: server.endpoints.count(),
            call_timeout: CALL_TIMEOUT,
            ..Capabilities::CONDITIONS_ONLY
        };
        let shared = Shared { before_key, after_key, bucket, etags: VersionNames::default() };
        Self { server, shared: Arc::new(shared), capabilities }
    }

    pub fn in_bucket(server: Server, bucket: Bucket) -> Self {
        Self::new(server, bucket.path_before_key(), String::new(), Some(bucket))
    }

    /// Opens the folder that a URL names, and tries out what its server can do.
    pub async fn at_url(mut server: Server, url: &Url, warn: fn(&str)) -> Result<Self> {
        if !url.password.is_empty() {
            let login = BASE64_STANDARD.encode(format!("{}:{}", url.user, url.password));
            let value = HeaderValue::try_from(format!("Basic {login}")).expect("Base64 is text");
            server.headers.insert(names::AUTHORIZATION, value);
        }
        let folder = url.path.trim_end_matches('/');
        let before_key = if folder.is_empty() { "/".to_owned() } else { format!("/{folder}/") };
        let after_key =
            if url.query.is_empty() { String::new() } else { format!("?{}", url.query) };
        let mut objects = Self::new(server, before_key, after_key, None);

        let mut connection = objects.connection(0);
        let key = Key::new(&format!("fuzz-probe-{:08x}", fastrand::u32(..)))?;
        let put = connection.send(Method::PUT, &key, Condition::None, "1".to_owned()).await?;
        if matches!(put.status(), StatusCode::NOT_FOUND | StatusCode::CONFLICT) {
            return Err(Error::invalid(format!(
                "{}; create the folder",
                status_error(&put).message()
            )));
        } else if !put.status().is_success() {
            return Err(status_error(&put));
        }
        let get = connection.send(Method::GET, &key, Condition::None, String::new()).await?;
        let first = connection.send(Method::DELETE, &key, Condition::None, String::new()).await?;
        let second = connection.send(Method::DELETE, &key, Condition::None, String::new()).await?;
        // A page for a login, or an envelope around the value, would look like a wrong value.
        if get.status().is_success() && !matches!(get.body().trim_ascii(), b"1" | b"") {
            let answer = status_error(&get);
            return Err(Error::invalid(format!(
                "a GET must return the body of the PUT, but {}",
                answer.message()
            )));
        }

        let store = &mut objects.capabilities;
        store.deletes =
            !matches!(first.status(), StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED);
        store.reports_deletes =
            first.status().is_success() && second.status() == StatusCode::NOT_FOUND;
        if !store.deletes {
            store.promises = store.promises.without(Promises::of(&[Promise::ConditionalDelete]));
        }
        if get.status().is_success()
            && header(&get, "etag").is_none_or(|etag| etag.starts_with("W/"))
        {
            warn(
                "a new entry has no strong ETag, which If-Match needs, so only If-None-Match is tested",
            );
            store.why_lacking = "it needs a strong ETag, or an operation that the driver lacks";
            store.promises =
                store.promises.without(Promises::CONDITIONS).and_if(true, &[Promise::Create]);
        }
        Ok(objects)
    }

    fn connection(&self, client: usize) -> ObjectConnection {
        let reports_deletes = self.capabilities.reports_deletes;
        ObjectConnection {
            http: self.server.connection(client),
            shared: Arc::clone(&self.shared),
            reports_deletes,
        }
    }
}

#[async_trait]
impl Driver for Objects {
    fn capabilities(&self) -> Capabilities {
        self.capabilities
    }

    async fn connect(&self, client: usize) -> Result<Box<dyn Connection>> {
        Ok(Box::new(self.connection(client)))
    }

    async fn prepare(&self) -> Result<()> {
        let Some(bucket) = &self.shared.bucket else { return Ok(()) };
        bucket.create_if_absent(&mut self.server.connection(0)).await
    }

    async fn server_version(&self) -> Option<String> {
        let (mut connection, key) = (self.connection(0), Key::new("fuzz-probe").ok()?);
        let response =
            connection.send(Method::GET, &key, Condition::None, String::new()).await.ok()?;
        header(&response, "server").map(str::to_owned)
    }

    fn forget(&self, key: &Key) {
        self.shared.etags.forget(key);
    }

    async fn close(&self) -> Result<()> {
        let Some(bucket) = &self.shared.bucket else { return Ok(()) };
        bucket.delete_if_created(&mut self.server.connection(0)).await
    }
}

struct ObjectConnection {
    http: HttpConnection,
    shared: Arc<Shared>,
    reports_deletes: bool,
}

#[async_trait]
impl Connection for ObjectConnection {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        let value = match request {
            Request::Get(key) => self.get(key).await?,
            Request::List(query) => return self.list(query).await,
            Request::Put(put) => {
                self.put(&put.key, value_number(&put.value), put.condition).await?
            }
            Request::Delete(delete) => {
                let condition = delete.if_version.map_or(Condition::None, Condition::Version);
                let response =
                    self.send(Method::DELETE, &delete.key, condition, String::new()).await?;
                match response.status() {
                    status if status.is_success() => Some(0),
                    StatusCode::NOT_FOUND
                        if condition == Condition::None && !self.reports_deletes =>
                    {
                        Some(0)
                    }
                    StatusCode::NOT_FOUND => None,
                    StatusCode::PRECONDITION_FAILED => return Err(condition_failed(request)),
                    _ => return Err(status_error(&response)),
                }
            }
            _ => return Err(unsupported(request)),
        };
        answer_from_value(request, value)
    }

    fn take_transcript(&mut self) -> String {
        self.http.transcript.take()
    }
}

impl ObjectConnection {
    async fn get(&mut self, key: &Key) -> Result<Option<i64>> {
        let response = self.send(Method::GET, key, Condition::None, String::new()).await?;
        match response.status() {
            StatusCode::OK => {
                let value = parse_value(response.body());
                self.remember_etag(key, value, &response);
                Ok(Some(value))
            }
            StatusCode::NOT_FOUND | StatusCode::GONE => Ok(None),
            _ => Err(status_error(&response)),
        }
    }

    /// Returns the written value, or None if the condition does not hold.
    async fn put(&mut self, key: &Key, value: i64, condition: Condition) -> Result<Option<i64>> {
        let response = self.send(Method::PUT, key, condition, value_text(&value.into())).await?;
        match (response.status(), condition) {
            (status, _) if status.is_success() => {
                // WebDAV servers need not name the ETag of a write. The write has happened anyway.
                if !self.remember_etag(key, value, &response) {
                    self.get(key).await.map_err(|error| unavailable(error.message()))?;
                }
                Ok(Some(value))
            }
            (StatusCode::PRECONDITION_FAILED, _)
            | (StatusCode::NOT_FOUND, Condition::Version(_)) => Ok(None),
            _ => Err(status_error(&response)),
        }
    }

    fn remember_etag(&self, key: &Key, value: i64, response: &Response<Bytes>) -> bool {
        header(response, "etag").map(|etag| self.shared.etags.remember(key, value, etag)).is_some()
    }

    async fn list(&mut self, query: &ListQuery) -> Result<ReturnValue> {
        let shared = Arc::clone(&self.shared);
        let bucket = shared.bucket.as_ref().expect("only a bucket has lists");
        let (keys, has_more) = bucket.list(&mut self.http, query).await?;
        let mut items = Vec::new();
        for key in keys {
            let value = self.get(&key).await?.unwrap_or_default();
            items.push(new_entry(key, value, value));
        }
        Ok(page_answer(items, has_more))
    }

    async fn send(
        &mut self,
        method: Method,
        key: &Key,
        condition: Condition,
        body: String,
    ) -> Result<Response<Bytes>> {
        let Shared { before_key, after_key, bucket, etags } = &*self.shared;
        let mut request =
            self.http.request(method, &format!("{before_key}{key}{after_key}"), body)?;
        let (name, value) = match request.body().is_empty() {
            true => (names::ACCEPT, "application/octet-stream, */*;q=0.1"),
            false => (names::CONTENT_TYPE, "application/octet-stream"),
        };
        let headers = request.headers_mut();
        headers.entry(name).or_insert(HeaderValue::from_static(value));
        match condition {
            Condition::None => {}
            Condition::Absent => {
                _ = headers.insert(names::IF_NONE_MATCH, HeaderValue::from_static("*"))
            }
            Condition::Version(version) => {
                let etag = etags.name_of(key, version).unwrap_or_else(|| REPLACED.to_owned());
                headers.insert(names::IF_MATCH, etag.parse().expect("the ETag came in a header"));
            }
        }

        let Some(bucket) = bucket else { return self.http.send(request).await };
        let response = bucket.send(&mut self.http, request).await?;
        // A server that keeps its data in memory has no bucket just after a restart.
        if s3::error_code(&response).as_deref() == Some("NoSuchBucket") {
            return Err(without_effect(format!("the bucket {} does not exist", bucket.name)));
        }
        Ok(response)
    }
}
