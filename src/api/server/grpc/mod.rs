//! The gRPC services: `plimsoll.v1.Store`, and the standard ones for health and reflection.

mod compression;
mod convert;
mod schema;
mod service;
mod status;
mod wire;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, Version};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use super::budget::Budget;
use super::caller::Caller;
use super::proto::DESCRIPTORS;
use super::proto::store_server::SERVICE_NAME;
use super::stores::Stores;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{HTTP_HEAD_BYTES_MAX, SERVER_REQUEST_BYTES_MAX};
use compression::Encoding;
use schema::Schema;
use service::Call;

/// Size of the flag for compression and the length, which precede each message.
const PREFIX_BYTES: usize = 5;

/// Time between two updates of the health status.
const HEALTH_PERIOD: Duration = Duration::from_millis(500);

/// Maximum size of a request to a standard service, which only contains a name.
const STANDARD_REQUEST_BYTES_MAX: usize = HTTP_HEAD_BYTES_MAX;

/// Service of tonic, with its type erased.
type StandardService =
    Box<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// All gRPC services of a server.
pub(super) struct Services {
    schema: Schema,
    /// The services for health and reflection, each with the start of its paths.
    standard: [(&'static str, StandardService); 3],
}

impl Services {
    /// Creates the services, and a future that keeps their health status current. It never ends.
    pub async fn new(stores: Stores) -> (Self, impl Future<Output = ()>) {
        let reporter = HealthReporter::new();
        let mut reported = None;
        report_health(&reporter, &stores, &mut reported).await;
        let health = HealthServer::new(HealthService::from_health_reporter(reporter.clone()));

        // Many tools still ask only for the older version of reflection.
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let v1 = reflection().build_v1().expect("the descriptors are valid");
        let v1alpha = reflection().build_v1alpha().expect("the descriptors are valid");
        let standard = [
            ("/grpc.health.v1.", erase(health)),
            ("/grpc.reflection.v1.", erase(v1)),
            ("/grpc.reflection.v1alpha.", erase(v1alpha)),
        ];

        let keep_reporting = async move {
            loop {
                tokio::time::sleep(HEALTH_PERIOD).await;
                report_health(&reporter, &stores, &mut reported).await;
            }
        };
        (Self { schema: Schema::new(), standard }, keep_reporting)
    }

    /// Responds to a call of the service `Store`.
    pub async fn respond(
        &self,
        caller: &Caller,
        request: Request<Bytes>,
        budget: &Arc<Budget>,
    ) -> Result<Response<Body>> {
        let (mut head, body) = request.into_parts();
        let encoding = Encoding::take_from(&mut head.headers)?;
        let body = encoding.decompress(body, SERVER_REQUEST_BYTES_MAX, budget)?;
        let message = &body[PREFIX_BYTES..];
        let path = head.uri.path();
        self.schema.check_request(path, message)?;
        // The path is `/SERVICE/METHOD`. Only a method that the schema knows has a checked message.
        let method = path.splitn(3, '/').nth(2).unwrap_or_default();
        let call = Call { caller, budget, headers: &head.headers, message };
        let reply = call.start(method).await;
        Ok(reply.unwrap_or_else(|failure| status::encode(&failure).into_http()))
    }

    pub async fn respond_to_standard_service(
        &self,
        mut request: Request<Incoming>,
        budget: &Arc<Budget>,
    ) -> Result<Response<Body>> {
        let path = request.uri().path();
        let Some((_, service)) = self.standard.iter().find(|(prefix, _)| path.starts_with(prefix))
        else {
            let status = Status::unimplemented(format!("unknown service; use {SERVICE_NAME}"));
            return Ok(status.into_http());
        };
        let (encoding, budget) = (Encoding::take_from(request.headers_mut())?, Arc::clone(budget));
        let read = |body| encoding.decompress_stream(body, STANDARD_REQUEST_BYTES_MAX, budget);
        Ok(service(request.map(read)).await)
    }
}

/// Returns true if a request is a call of gRPC.
pub(super) fn is_call<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// Tells the client with which algorithms it may compress its requests.
pub(super) fn name_accepted_encodings(mut response: Response<Body>) -> Response<Body> {
    let accepted = HeaderValue::from_static(compression::ACCEPTED);
    response.headers_mut().insert("grpc-accept-encoding", accepted);
    response
}

/// Returns true if a path names a method of the service `Store`.
pub(super) fn is_for_stores(path: &str) -> bool {
    path.split('/').nth(1) == Some(SERVICE_NAME)
}

pub(super) fn error_response(error: Error) -> Response<Body> {
    status::encode(&error.into()).into_http()
}

/// Counts the messages of a response against the budget. A message that does not fit ends the call.
pub(super) fn within_budget(response: Response<Body>, budget: Arc<Budget>) -> Response<Body> {
    let hold = move |frame: Frame<Bytes>| match frame.into_data().map(|data| budget.hold(data)) {
        Ok(Ok(data)) => Frame::data(data),
        Ok(Err(error)) => status::trailers(&status::encode(&error.into())),
        Err(trailers) => trailers,
    };
    response.map(|body| Body::new(body.map_frame(hold)))
}

/// Reports the health status, unless it equals the one that was `reported` last.
async fn report_health(
    reporter: &HealthReporter,
    stores: &Stores,
    reported: &mut Option<ServingStatus>,
) {
    let is_ready = stores.status().await.is_ok_and(|status| status.ready);
    let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
    if reported.replace(status) == Some(status) {
        return;
    }
    // The empty name stands for the whole server.
    for service in ["", SERVICE_NAME] {
        reporter.set_service_status(service, status).await;
    }
}

fn erase<S>(service: S) -> StandardService
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + Sync + 'static,
    S::Future: Send,
{
    Box::new(move |request| service.clone().call(request).map(|Ok(response)| response).boxed())
}
