//! What S3 adds to the conditional requests of HTTP: signatures, buckets and lists.
//!
//! The endpoint and the credentials come only from the URL and from `AWS_` variables. The driver
//! reads no profile, asks no metadata service, and has no default endpoint.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
    UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use bytes::Bytes;
use hyper::{Method, Request, Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::http::{HttpConnection, status_error};
use super::url::{Url, decode};
use super::wire::Endpoints;
use crate::core::types::entry::{Key, ListQuery};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::is_fatal;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The region in which a new bucket names no location.
const FIRST_REGION: &str = "us-east-1";
const HOW_TO_NAME: &str = "write s3://HOST:PORT/BUCKET, or s3://BUCKET and set AWS_ENDPOINT_URL";

#[derive(Clone)]
pub struct Bucket {
    pub name: String,
    /// Start of the names of all objects: empty, or with a slash at its end.
    folder: String,
    pub uses_tls: bool,
    region: String,
    credentials: Option<Credentials>,
    is_created_by_run: Arc<AtomicBool>,
}

fn variable(names: &[&str]) -> Option<String> {
    let values = names.iter().filter_map(|name| std::env::var(name).ok());
    values.map(|value| value.trim().to_owned()).find(|value| !value.is_empty())
}

fn encode(text: impl AsRef<[u8]>) -> String {
    percent_encode(text.as_ref(), RESERVED).to_string()
}

impl Bucket {
    /// Returns the bucket that a URL names, its endpoints, and their default port.
    pub fn parse(text: &str) -> Result<(Self, Endpoints, u16)> {
        let mut url = Url::parse(text)?;
        let endpoint_url = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        let is_host = url.hosts.contains(':') || !url.path.is_empty() && url.hosts.contains('.');
        let mut uses_tls = None;
        if let Some(endpoint_url) = endpoint_url.filter(|_| !is_host) {
            let endpoint = Url::parse(&endpoint_url)?;
            url.path = format!("{}/{}", url.hosts, url.path);
            (url.hosts, uses_tls) = (endpoint.hosts, Some(endpoint.scheme != "http"));
        } else if !is_host && url.hosts != "localhost" {
            return Err(Error::invalid(format!("s3://: no server; {HOW_TO_NAME}")));
        }
        let mut region = variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
        for parameter in url.query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=') {
                Some(("tls", value @ ("true" | "false"))) => uses_tls = Some(value == "true"),
                Some(("region", value)) => region = Some(decode(value)),
                _ => {
                    return Err(Error::invalid(
                        "s3://: the options are tls=true, tls=false and region=NAME",
                    ));
                }
            }
        }
        let is_local = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        let uses_tls = uses_tls.unwrap_or(!is_local(url.endpoints(0)?.0[0].host()));
        let default_port = if uses_tls { 443 } else { 80 };

        let (name, folder) = url.path.split_once('/').unwrap_or((&url.path, ""));
        if name.is_empty() {
            return Err(Error::invalid(format!("s3://: no bucket; {HOW_TO_NAME}")));
        }
        let folder = decode(folder)
            .split('/')
            .filter(|it| !it.is_empty())
            .map(|it| format!("{it}/"))
            .collect();
        let bucket = Self {
            name: decode(name),
            folder,
            uses_tls,
            region: region.unwrap_or_else(|| FIRST_REGION.to_owned()),
            credentials: credentials(&url)?,
            is_created_by_run: Arc::default(),
        };
        Ok((bucket, url.endpoints(default_port)?, default_port))
    }

    pub fn path_before_key(&self) -> String {
        format!("/{}/{}", encode(&self.name), encode(&self.folder).replace("%2F", "/"))
    }

    /// Signs a request, if there are credentials, and sends it.
    pub async fn send(
        &self,
        http: &mut HttpConnection,
        mut request: Request<Bytes>,
    ) -> Result<Response<Bytes>> {
        if let Some(credentials) = &self.credentials {
            self.sign(&mut request, credentials)
                .map_err(|error| Error::invalid(format!("signing: {error}")))?;
        }
        let response = http.send(request).await?;
        if response.status() == StatusCode::FORBIDDEN && self.credentials.is_none() {
            let problem = status_error(&response);
            let fix = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
            return Err(Error::permission_denied(format!("{}; {fix}", problem.message())));
        }
        Ok(response)
    }

    fn sign(
        &self,
        request: &mut Request<Bytes>,
        credentials: &Credentials,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let mut settings = SigningSettings::default();
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        let identity = credentials.clone().into();
        let parameters =
            SigningParams::builder().identity(&identity).region(&self.region).name("s3");
        let parameters = parameters.time(SystemTime::now()).settings(settings).build()?.into();

        let headers = request
            .headers()
            .iter()
            .filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
        let (method, path, body) =
            (request.method(), request.uri().to_string(), SignableBody::Bytes(request.body()));
        let (instructions, _) =
            sign(SignableRequest::new(method.as_str(), path, headers, body)?, &parameters)?
                .into_parts();
        instructions.apply_to_request_http1x(request);
        Ok(())
    }

    async fn send_to_bucket(
        &self,
        http: &mut HttpConnection,
        method: Method,
        query: &str,
        body: String,
    ) -> Result<Response<Bytes>> {
        let request = http.request(method, &format!("/{}{query}", encode(&self.name)), body)?;
        self.send(http, request).await
    }

    pub async fn create_if_absent(&self, http: &mut HttpConnection) -> Result<()> {
        let query = format!("?list-type=2&max-keys=1&prefix={}fuzz-probe", encode(&self.folder));
        let probe = self.send_to_bucket(http, Method::GET, &query, String::new()).await?;
        if probe.status() != StatusCode::NOT_FOUND {
            return if probe.status().is_success() { Ok(()) } else { Err(status_error(&probe)) };
        }
        let location = match self.region.as_str() {
            FIRST_REGION => String::new(),
            region => format!(
                "<CreateBucketConfiguration><LocationConstraint>{}</LocationConstraint>\
                 </CreateBucketConfiguration>",
                encode(region)
            ),
        };
        let response = self.send_to_bucket(http, Method::PUT, "", location).await?;
        self.is_created_by_run.fetch_or(response.status().is_success(), Ordering::Relaxed);
        if response.status().is_success() { Ok(()) } else { Err(status_error(&response)) }
    }

    pub async fn delete_if_created(&self, http: &mut HttpConnection) -> Result<()> {
        if !self.is_created_by_run.load(Ordering::Relaxed) {
            return Ok(());
        }
        let problem = match self.send_to_bucket(http, Method::DELETE, "", String::new()).await {
            Ok(response) if response.status().is_success() => return Ok(()),
            Ok(response) => status_error(&response),
            Err(error) => error,
        };
        Err(problem.context(format_args!("the bucket {} remains", self.name)))
    }

    /// Returns the keys of a page, and whether more follow.
    pub async fn list(
        &self,
        http: &mut HttpConnection,
        query: &ListQuery,
    ) -> Result<(Vec<Key>, bool)> {
        let name = |key: &[u8]| encode([self.folder.as_bytes(), key].concat());
        let limit = query.items_max();
        let mut position = match &query.after[..] {
            [] => String::new(),
            after => format!("&start-after={}", name(after)),
        };
        // A page of S3 may be short, and may announce more although none follow.
        let mut keys = Vec::new();
        while keys.len() <= limit {
            let text = format!(
                "?list-type=2&max-keys={}&prefix={}{position}",
                limit + 1,
                name(&query.prefix)
            );
            let response = self.send_to_bucket(http, Method::GET, &text, String::new()).await?;
            if !response.status().is_success() {
                let error = status_error(&response);
                return Err(if is_fatal(&error) {
                    Error::unavailable(error.message())
                } else {
                    error
                });
            }
            for name in texts_of(&response, "Key") {
                keys.push(Key::new(name.strip_prefix(&self.folder).unwrap_or(&name))?);
            }
            let token = texts_of(&response, "NextContinuationToken").pop();
            let Some(token) = token.filter(|_| texts_of(&response, "IsTruncated") == ["true"])
            else {
                break;
            };
            position = format!("&continuation-token={}", encode(token));
        }
        let has_more = keys.len() > limit;
        keys.truncate(limit);
        Ok((keys, has_more))
    }
}

fn credentials(url: &Url) -> Result<Option<Credentials>> {
    let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let (id, secret, token) = match (given(&url.user), given(&url.password)) {
        (None, None) => (
            variable(&["AWS_ACCESS_KEY_ID"]),
            variable(&["AWS_SECRET_ACCESS_KEY"]),
            variable(&["AWS_SESSION_TOKEN"]),
        ),
        (id, secret) => (id, secret, None),
    };
    match (id, secret) {
        // The library panics if one of these cannot be part of a header.
        (Some(id), _)
            if !id
                .bytes()
                .chain(token.iter().flat_map(|it| it.bytes()))
                .all(|it| it.is_ascii_graphic()) =>
        {
            Err(Error::invalid(
                "s3://: the id of the access key or the token has a special character",
            ))
        }
        (Some(id), Some(secret)) => Ok(Some(Credentials::new(id, secret, token, None, "plimsoll"))),
        (None, None) => Ok(None),
        _ => Err(Error::invalid(
            "s3://: half of the credentials is missing; write s3://ID:SECRET@HOST:PORT/BUCKET, or set \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )),
    }
}

/// Returns the text of each element with the given name in a body of XML.
fn texts_of(response: &Response<Bytes>, name: &str) -> Vec<String> {
    let xml = String::from_utf8_lossy(response.body());
    let Ok(document) = roxmltree::Document::parse(xml.trim_start()) else { return Vec::new() };
    let elements = document.descendants().filter(|node| node.has_tag_name(name));
    elements.filter_map(|node| node.text().map(str::to_owned)).collect()
}

pub fn error_code(response: &Response<Bytes>) -> Option<String> {
    response.status().is_client_error().then(|| texts_of(response, "Code").pop())?
}
