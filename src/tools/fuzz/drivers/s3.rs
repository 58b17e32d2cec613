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
use hyper::header::HOST;
use hyper::{Method, Request, Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::http::{HttpConnection, status_error};
use super::url::{Url, decode, parameters};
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
    /// True if requests name the bucket in their host, and not in their path.
    is_in_host: bool,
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
    pub fn parse(text: &str, is_local: bool) -> Result<(Self, Endpoints, u16)> {
        let mut url = Url::parse(text)?;
        let mut uses_tls = insert_endpoint(&mut url)?;
        let host = url.endpoints(0)?.0[0].host().to_owned();
        let (bucket_in_host, region_in_host) = parts_of_host(&host, url.path.is_empty());
        let mut region = region_in_host.or_else(|| variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let mut is_in_host = false;
        for parameter in parameters(&url.query) {
            match parameter {
                ("tls", value @ ("true" | "false")) => uses_tls = Some(value == "true"),
                ("region", value) if !value.is_empty() => region = Some(decode(value)),
                ("addressing", value @ ("virtual" | "path")) => is_in_host = value == "virtual",
                _ => {
                    return Err(Error::invalid(
                        "s3://: the options are tls=true, tls=false, region=NAME and addressing=virtual",
                    ));
                }
            }
        }
        let address = host.parse::<IpAddr>();
        let is_loopback = host.rsplit('.').next() == Some("localhost")
            || address.as_ref().is_ok_and(IpAddr::is_loopback);
        let uses_tls = uses_tls.unwrap_or(!is_local && !is_loopback);
        let default_port = if uses_tls { 443 } else { 80 };

        let path = url.path.clone();
        let (mut name, mut folder) = path.split_once('/').unwrap_or((&path, ""));
        if let Some(bucket) = bucket_in_host {
            (is_in_host, name, folder) =
                (true, bucket, if name == bucket { folder } else { &path });
            // Not every system resolves the names below localhost.
            url.hosts = url.hosts.replace(&format!("{bucket}.localhost"), "localhost");
        } else if name.is_empty() {
            return Err(Error::invalid(format!("s3://: no bucket; {HOW_TO_NAME}")));
        } else if is_in_host && address.is_err() && !is_loopback {
            url.hosts = format!("{name}.{}", url.hosts.replace(',', &format!(",{name}.")));
        }
        let folder = decode(folder)
            .split('/')
            .filter(|it| !it.is_empty())
            .map(|it| format!("{it}/"))
            .collect();
        let bucket = Self {
            name: decode(name),
            folder,
            is_in_host,
            uses_tls,
            region: region.unwrap_or_else(|| FIRST_REGION.to_owned()),
            credentials: credentials(&url)?,
            is_created_by_run: Arc::default(),
        };
        Ok((bucket, url.endpoints(default_port)?, default_port))
    }

    pub fn path_before_key(&self) -> String {
        format!(
            "{}/{}",
            self.path().trim_end_matches('/'),
            encode(&self.folder).replace("%2F", "/")
        )
    }

    fn path(&self) -> String {
        format!("/{}", encode(if self.is_in_host { "" } else { &self.name }))
    }

    /// Signs a request, if there are credentials, and sends it.
    pub async fn send(
        &self,
        http: &mut HttpConnection,
        mut request: Request<Bytes>,
    ) -> Result<Response<Bytes>> {
        let label = encode(&self.name) + ".";
        if let Some(host) = request.headers_mut().get_mut(HOST)
            && self.is_in_host
            && !host.as_bytes().starts_with(label.as_bytes())
        {
            *host = [label.as_bytes(), host.as_bytes()]
                .concat()
                .try_into()
                .expect("both parts are text");
        }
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
        let request = http.request(method, &(self.path() + query), body)?;
        self.send(http, request).await
    }

    pub async fn create_if_absent(&self, http: &mut HttpConnection) -> Result<()> {
        let query = format!("?list-type=2&max-keys=1&prefix={}fuzz-probe", encode(&self.folder));
        let probe = self.send_to_bucket(http, Method::GET, &query, String::new()).await?;
        if error_code(&probe).as_deref() == Some("NoSuchKey") {
            return Err(Error::invalid(format!(
                "the server takes the bucket {} for a key; if the bucket is part of the host, write \
                 s3://HOST/BUCKET/FOLDER?addressing=virtual",
                self.name
            )));
        } else if probe.status().is_success() {
            return self.check_is_no_web_page(http, &probe).await;
        } else if probe.status() != StatusCode::NOT_FOUND {
            return Err(status_error(&probe));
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

    /// A console or a login answers every path with a page, which would look like a wrong value.
    async fn check_is_no_web_page(
        &self,
        http: &mut HttpConnection,
        list: &Response<Bytes>,
    ) -> Result<()> {
        if list.body().is_empty() || is_list(list) {
            return Ok(());
        }
        let path = self.path_before_key() + "fuzz-probe";
        let request = http.request(Method::GET, &path, String::new())?;
        let absent = self.send(http, request).await?;
        if !absent.status().is_success() {
            return Ok(());
        }
        let answer = status_error(&absent);
        Err(Error::invalid(format!("for an absent key, {}; is this S3?", answer.message())))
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
            if !response.status().is_success() || !is_list(&response) {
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

/// Any other response would look like an empty list.
fn is_list(response: &Response<Bytes>) -> bool {
    let text = String::from_utf8_lossy(response.body());
    let document = roxmltree::Document::parse(text.trim_start());
    let root = document.as_ref().map(|it| it.root_element().tag_name().name()).unwrap_or_default();
    root.starts_with("ListBucket") || root.starts_with("ListObjects")
}

/// Turns `s3://BUCKET` into `s3://HOST/BUCKET`. Returns whether that host uses TLS, if it is known.
fn insert_endpoint(url: &mut Url) -> Result<Option<bool>> {
    let Url { hosts: name, path, .. } = &*url;
    let endpoint = match variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]) {
        _ if name.contains(':') => return Ok(None),
        Some(text) => Url::parse(&text)?,
        None if name == "localhost" || name.contains('.') && !path.is_empty() => return Ok(None),
        None if parts_of_host(name, false).0.is_some() => return Ok(None),
        None => return Err(Error::invalid(format!("s3://: no server; {HOW_TO_NAME}"))),
    };
    if name.contains('.') && !path.is_empty() {
        return Err(Error::invalid(format!(
            "s3://: {name} may be a bucket at AWS_ENDPOINT_URL, or another server. Write \
             s3:///{name}/{path} for the bucket, or s3://{name}:443/{path} for the server"
        )));
    }
    url.path = format!("{name}/{path}").trim_start_matches('/').to_owned();
    url.hosts = endpoint.hosts;
    Ok(Some(endpoint.scheme != "http"))
}

/// Returns the bucket and the region in a host such as `BUCKET.s3.REGION.amazonaws.com`.
///
/// Another host starts with a bucket only if the URL has no other place for it.
fn parts_of_host(host: &str, lacks_path: bool) -> (Option<&str>, Option<String>) {
    let Some(start) = host.trim_end_matches(".cn").strip_suffix(".amazonaws.com") else {
        let is_name = lacks_path && host.parse::<IpAddr>().is_err();
        return (host.split_once('.').map(|(first, _)| first).filter(|_| is_name), None);
    };
    let bucket = start.rsplit_once(".s3").map(|(bucket, _)| bucket);
    let last = start.rsplit('.').next().unwrap_or(start).trim_start_matches("s3-");
    (bucket, (last.matches('-').count() >= 2).then(|| last.to_owned()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_is_found_in_the_host_or_the_path() {
        for (url, host, path, region) in [
            (
                "s3.eu-west-1.amazonaws.com:443/b/f",
                "s3.eu-west-1.amazonaws.com",
                "/b/f/",
                "eu-west-1",
            ),
            (
                "a.b.s3.eu-west-1.amazonaws.com:443/f",
                "a.b.s3.eu-west-1.amazonaws.com",
                "/f/",
                "eu-west-1",
            ),
            ("b.s3-us-west-2.amazonaws.com:443", "b.s3-us-west-2.amazonaws.com", "/", "us-west-2"),
            ("b.s3.amazonaws.com:443?region=r", "b.s3.amazonaws.com", "/", "r"),
            ("store.test:9/b/f?addressing=virtual&region=r", "b.store.test", "/f/", "r"),
            ("b.localhost:9?region=r", "localhost", "/", "r"),
        ] {
            let (bucket, endpoints, _) =
                Bucket::parse(&format!("s3://id:secret@{url}"), false).unwrap();
            assert_eq!(
                (endpoints.0[0].host(), &*bucket.path_before_key(), &*bucket.region),
                (host, path, region)
            );
        }
    }
}
