//! Tests the built-in drivers against real servers.

use std::fs;
use std::process::Command;

use tempfile::tempdir;

use super::promises::violated;
use super::{PLIMSOLL, fuzz, fuzz_error, new_cluster, plimsoll};
use crate::support::ports::free_ports;
use crate::support::program::{self, require};
use crate::support::search::search;

const MINIO: &str = "MINIO_ROOT_USER=dummy MINIO_ROOT_PASSWORD=dummy/secret MINIO_UPDATE=off \
                     MINIO_BROWSER=off MINIO_CALLHOME_ENABLE=off exec minio server --certs-dir certs";

#[test]
#[ignore = "needs memcached"]
fn memcached_expires_entries_early_and_keeps_its_conditions() {
    require(&["memcached"]);
    let (folder, port) = (tempdir().unwrap(), free_ports(1));
    let url = format!("memcached://127.0.0.1:{port}");
    let start = format!("--start=exec memcached -u nobody -l 127.0.0.1 -p {port} -U 0");
    let report = fuzz(&folder, &[&url, &start, "--promise=no-early-expiry"], 1);
    assert!(report["server"].as_str().unwrap().starts_with("memcached 1."), "{report}");
    fuzz(&folder, &[&url, &start, "--not-promised=no-early-expiry,durability", "--for=2s"], 0);
}

#[test]
#[ignore = "needs nats-server"]
fn nats_passes_with_a_token() {
    require(&["nats-server"]);
    let (folder, port) = (tempdir().unwrap(), free_ports(1));
    let start =
        format!("--start=exec nats-server -a 127.0.0.1 -p {port} --auth secret -js -sd {{dir}}");
    let url = format!("nats://secret@127.0.0.1:{port}");
    fuzz(&folder, &[&url, &start, "--for=2s", "--faults=drop-answer,late-request"], 0);
    let error = fuzz_error(&folder, &[&url.replace("secret", "wrong"), &start]);
    assert!(error.contains("Authorization Violation") && !error.contains("wrong"), "{error}");
}

#[test]
#[ignore = "needs consul"]
fn consul_deletes_an_absent_key_on_a_condition() {
    require(&["consul"]);
    let (folder, port) = (tempdir().unwrap(), free_ports(3));
    let start = format!(
        "--start=exec consul agent -dev -log-level warn -bind 127.0.0.1 -http-port {port} -dns-port -1 \
         -grpc-port -1 -server-port {} -serf-lan-port {} -serf-wan-port -1 -hcl disable_update_check=true",
        port + 1,
        port + 2
    );
    let url = format!("consul://127.0.0.1:{port}");
    fuzz(&folder, &[&url, &start, "--promise=absent-key"], 1);
    fuzz(
        &folder,
        &[&url, &start, "--not-promised=absent-key,durability", "--faults=cut", "--for=3s"],
        0,
    );
}

#[test]
#[ignore = "needs minio and openssl"]
fn minio_ignores_two_conditions_and_needs_a_signature_and_trust() {
    require(&["minio", "openssl"]);
    let (folder, port) = (tempdir().unwrap(), free_ports(1));
    let certificate = "mkdir certs && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                       -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
                       -keyout certs/private.key -out certs/public.crt";
    assert!(
        Command::new("sh")
            .args(["-c", certificate])
            .current_dir(&folder)
            .output()
            .unwrap()
            .status
            .success()
    );
    let start = format!("--start={MINIO} --address 127.0.0.1:{port} {{dir}}");
    let url = format!("s3://dummy:dummy%2Fsecret@127.0.0.1:{port}/test/a%20b?tls=true");
    assert!(fuzz_error(&folder, &[&url, &start]).contains("SSL_CERT_FILE"));

    fs::copy(folder.path().join("certs/public.crt"), folder.path().join("trusted.pem")).unwrap();
    let promises = "--promise=absent-key,conditional-delete,lists";
    let report = fuzz(&folder, &[&url, &start, promises, "--report=bugs.md"], 1);
    assert_eq!(violated(&report), ["absent-key", "conditional-delete"]);
    assert_eq!(report["promises"]["lists"]["verdict"], "holds", "{report}");
    let page = fs::read_to_string(folder.path().join("bugs.md")).unwrap();
    assert!(
        page.contains("> if-match: \"") && page.contains("> authorization: (hidden)"),
        "{page}"
    );
    let error = fuzz_error(&folder, &[&url.replace("%2Fsecret", "wrong"), &start]);
    assert!(error.contains("SignatureDoesNotMatch"), "{error}");
}

fn json_api_passes_on_two_endpoints(is_long: bool) {
    let folder = tempdir().unwrap();
    let cluster = new_cluster(&folder, 3);
    let starts = cluster.iter().filter(|argument| argument.contains(PLIMSOLL));
    let hosts: Vec<_> =
        cluster.iter().filter_map(|it| it.strip_prefix("--cluster=127.0.0.1:")).collect();
    let port = |node: usize| hosts[node].parse::<u16>().unwrap() + 2;
    let url = format!(
        "http://127.0.0.1:{},127.0.0.1:{}/v1/stores/app:deployments/entries",
        port(0),
        port(1)
    );
    let arguments: Vec<_> = [&url].into_iter().chain(starts).map(String::as_str).collect();
    fuzz(&folder, &[&arguments[..], &["--for=3s", "--faults=drop-answer"]].concat(), 0);
    if is_long {
        let report = fuzz(&folder, &[&arguments[..], &["--promise=fresh-reads"]].concat(), 0);
        assert_eq!(report["promises"]["fresh-reads"]["verdict"], "holds", "{report}");
    }
}
search!(json_api_passes_on_two_endpoints, false, true);

#[test]
#[ignore = "needs python3"]
fn starting_server_may_leave_its_first_request_unanswered() {
    require(&["python3"]);
    let (folder, port) = (tempdir().unwrap(), free_ports(1));
    let server = format!(
        r#"import socket, time
listener = socket.create_server(("127.0.0.1", {port}))
ignored, (second, _) = listener.accept(), listener.accept()
second.recv(9999)
second.sendall(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
time.sleep(60)"#
    );
    fs::write(folder.path().join("server.py"), server).unwrap();
    let url = format!("http://127.0.0.1:{port}");
    let error = fuzz_error(&folder, &[&url, "--start=exec python3 server.py"]);
    assert!(error.contains("403 Forbidden"), "{error}");
}

#[test]
#[ignore = "needs etcd, curl and grep"]
fn new_leader_of_etcd_may_renew_a_lease() {
    require(&["etcd", "curl", "grep"]);
    // The server starts again during the first wait, and so begins a new term.
    let (folder, port) = (tempdir().unwrap(), free_ports(2));
    let url = format!("127.0.0.1:{port}");
    let etcd = format!(
        "etcd --data-dir {{dir}} --listen-client-urls http://{url} --advertise-client-urls http://{url} \
         --listen-peer-urls http://127.0.0.1:{}",
        port + 1
    );
    let start = format!(
        "--start={etcd} & until curl -s {url}/v3/lease/leases -d {{}} | grep -q ID; do sleep 0.1; done; \
         sleep 1; kill -9 $!; wait; exec {etcd}"
    );
    let url = format!("etcd://{url}");
    let options = ["--faults=none", "--program=put-ttl a; wait; get a", "--for=1s"];
    let error = fuzz_error(&folder, &[&[&*url, &start], &options[..]].concat());
    // On a busy machine, the read may come before the server is back.
    assert!(
        error.contains("a new leader has renewed") || error.contains("did not answer"),
        "{error}"
    );
}

#[test]
fn dotted_name_beside_an_endpoint_of_s3_is_ambiguous() {
    let (folder, endpoint) = (tempdir().unwrap(), format!("127.0.0.1:{}", free_ports(1)));
    let error = |url| {
        let mut command = program::plimsoll(&folder, &["fuzz", url]);
        let output =
            command.env("AWS_ENDPOINT_URL_S3", format!("http://{endpoint}")).output().unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(
        error("s3://a.localhost/b")
            .contains("s3:///a.localhost/b for the bucket, or s3://a.localhost:443/b")
    );
    assert!(error("s3:///a.localhost/b").contains(&format!("cannot connect to {endpoint}")));
}

#[test]
#[ignore = "needs python3"]
fn race_counts_if_its_losers_get_409_from_a_bucket_in_the_host() {
    require(&["python3"]);
    let (folder, port) = (tempdir().unwrap(), free_ports(1));
    let server = format!(
        r#"import http.server, time
objects = {{}}
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        body, status = self.rfile.read(int(self.headers["content-length"] or 0)), 200
        if not self.headers["host"].startswith("bucket.") or "bucket" in self.path: status = 403
        elif body and objects.setdefault(self.path, body) != body: status = 409
        elif body: time.sleep(0.02)
        self.wfile.write(b'HTTP/1.1 %d -\r\nETag: "1"\r\nContent-Length: 0\r\n\r\n' % status)
    do_PUT = do_DELETE = do_GET
http.server.ThreadingHTTPServer.request_queue_size = 64
http.server.ThreadingHTTPServer(("127.0.0.1", {port}), Handler).serve_forever()"#
    );
    fs::write(folder.path().join("server.py"), server).unwrap();
    let url = format!("s3://127.0.0.1:{port}/bucket?addressing=virtual");
    let output = plimsoll(
        &folder,
        &["fuzz", &url, "--start=exec python3 server.py", "--promise=create", "--for=2s"],
    );
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("races: the time was over") && !text.contains("only 0 of"), "{output:?}");
}

#[test]
#[ignore = "needs python3"]
fn server_that_answers_everything_with_a_page_gets_no_verdict() {
    require(&["python3"]);
    let folder = tempdir().unwrap();
    let server = r#"import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        self.rfile.read(int(self.headers["content-length"] or 0))
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
    do_PUT = do_POST = do_DELETE = do_GET
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()"#;
    fs::write(folder.path().join("server.py"), server).unwrap();
    for (scheme, path, cause) in [
        ("etcd", "", "is this etcd?"),
        ("consul", "", "is this Consul?"),
        ("http", "", "must return the body of the PUT"),
        ("s3", "/bucket", "is this S3?"),
    ] {
        let port = free_ports(1);
        let start = format!("--start=exec python3 server.py {port}");
        let error = fuzz_error(&folder, &[&format!("{scheme}://127.0.0.1:{port}{path}"), &start]);
        assert!(error.contains(cause), "{error}");
    }
}
