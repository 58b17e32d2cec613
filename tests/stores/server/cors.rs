//! Tests which web pages may use the JSON API.
#![cfg(unix)]

use std::fs;

use plimsoll::server::Server;

use super::access::{TOKENS, folder_with_tokens, serve, token};
use super::http_client::Reply;
use super::http_programs::{chromium, nginx};
use super::{CACHE, Served, on_free_port};
use crate::support::processes::Processes;
use crate::support::program::require;

const PAGE: &str = "https://app.example";

fn header<'a>(reply: &'a Reply, name: &str) -> Option<&'a str> {
    reply.headers.get(name).map(|value| value.to_str().unwrap())
}

async fn preflight(served: &Served, origin: &str) -> Reply {
    let http = served.http().with("origin", origin).with("access-control-request-method", "PUT");
    let http = http.with("access-control-request-headers", "authorization,if-match");
    http.send("OPTIONS", &format!("{CACHE}/entries/k"), "").await
}

#[tokio::test]
async fn named_origin_needs_no_token_for_its_preflight_and_reads_errors() {
    let served = serve(folder_with_tokens(), &format!("{TOKENS}, cors_origins: ['{PAGE}']")).await;
    let reply = preflight(&served, PAGE).await;
    assert_eq!((reply.status, header(&reply, "access-control-allow-origin")), (204, Some(PAGE)));
    assert_eq!(header(&reply, "access-control-allow-headers"), Some("authorization,if-match"));

    for (digit, path, status) in [("a", "", 200), ("a", "/entries/k", 404), ("c", "", 401)] {
        let http = served.http().with("authorization", &format!("Bearer {}", token(digit)));
        for (origin, allowed) in [(PAGE, Some(PAGE)), ("https://other.example", None)] {
            let reply = http.with("origin", origin).get(&format!("{CACHE}{path}")).await;
            assert_eq!(
                (reply.status, header(&reply, "access-control-allow-origin")),
                (status, allowed)
            );
            assert!(reply.headers.get_all("vary").iter().any(|it| it == "Origin"));
        }
    }
}

#[tokio::test]
async fn origin_is_compared_as_browsers_write_it() {
    let served = Served::memory().await;
    let mut options = on_free_port();
    options.cors_origins = ["HTTPS://App.example:443/", "http://[::1]:3000"].map(Into::into).into();
    let server = Server::start(&served.engine, &options).await.unwrap();
    let served = Served { server, ..served };

    for (origin, is_allowed) in [
        (PAGE, true),
        ("http://[::1]:3000", true),
        ("http://[::1]", false),
        ("http://app.example", false),
        ("https://app.example:8443", false),
        ("https://app.example.other.example", false),
        ("null", false),
    ] {
        let (asked, sent) = if is_allowed { (204, 200) } else { (403, 403) };
        assert_eq!(preflight(&served, origin).await.status, asked, "{origin}");
        assert_eq!(served.http().with("origin", origin).get(CACHE).await.status, sent, "{origin}");
    }
    assert_eq!(served.http().with("host", "other.example").get(CACHE).await.status, 403);

    for text in [
        "*",
        "null",
        "",
        "app.example",
        "https://*.example",
        "https://a/b",
        "http://a:x",
        "https://é",
    ] {
        options.cors_origins = vec![text.into()];
        let error = Server::start(&served.engine, &options).await.unwrap_err();
        assert!(error.message().contains("is not an origin"), "{error}");
    }
}

/// Script that uses the store at the address `store` with the token `token`, and logs the results.
const SCRIPT: &str = r#"
    const call = (path, method, headers, body) =>
        fetch(store + path, { method, body, headers: { Authorization: `Bearer ${token}`, ...headers } });
    const run = async () => {
        const { session } = await (await call('/sessions', 'POST')).json();
        const once = { 'If-None-Match': '*', 'Idempotency-Key': `${session}/1`, 'Content-Type': 'application/json' };
        const created = await call('/entries/k', 'PUT', once, '"text"');
        const part = await call('/entries/k', 'GET', { Accept: 'application/octet-stream', Range: 'bytes=-2' });
        const etag = created.headers.get('ETag');
        const deleted = await call('/entries/k', 'DELETE', { 'If-Match': etag });
        const changes = await call('/changes', 'GET', { 'Last-Event-ID': JSON.parse(etag) });
        await changes.body.getReader().read();
        const stranger = await call('', 'GET', { Authorization: 'none' });
        const statuses = [created, part, deleted, changes, stranger].map((it) => it.status);
        return [...statuses, part.headers.get('Content-Range'), stranger.headers.get('WWW-Authenticate')];
    };
    run().then((results) => console.log(`<${results}>`), (error) => console.log(`<${error.name}>`));"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs nginx and chromium"]
async fn chromium_lets_only_the_named_origin_use_the_api() {
    require(&["nginx", "chromium"]);
    let sites = [(); 2].map(|()| Processes::places(1, 1));
    let [(_first, named), (_second, other)] = sites.each_ref().map(|site| nginx(site, ""));
    let grpc = format!("{TOKENS}, cors_origins: ['http://{named}']");
    let served = serve(folder_with_tokens(), &grpc).await;
    let (store, token) = (format!("http://{}{CACHE}", served.address()), token("a"));
    let page = format!("<script>const store = '{store}', token = '{token}'; {SCRIPT}</script>");

    let results = [(named, "<201,206,200,200,401,bytes 2-3/4,Bearer>"), (other, "<TypeError>")];
    for (site, (address, expected)) in sites.iter().zip(results) {
        fs::write(site.folder.path().join("index.html"), &page).unwrap();
        chromium(site, address).expect(expected);
    }
}
