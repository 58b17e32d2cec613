//! Tests certificates and keys as `openssl` makes them, with real clients.
#![cfg(unix)]

use std::fs;
use std::path::Path;

use plimsoll::config::TlsFiles;
use plimsoll::error::Result;
use plimsoll::server::Server;
use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle};
use tempfile::TempDir;

use super::access::shell;
use super::grpc_programs::run_scenario;
use super::on_free_port;
use crate::support::processes::{PATIENCE, Processes};
use crate::support::program::require;

/// Shell functions. The server gets `c` as its certificate and `k` as its key; clients trust `ca`.
const FUNCTIONS: &str = "set -e; exec 2>/dev/null
    san='-addext subjectAltName=DNS:localhost'
    sign() { openssl req -x509 -new -key k -subj /CN=localhost -out c \"$@\"; cp c ca; }
    ec() { openssl ecparam -genkey -name ${1:-prime256v1} -out ${2:-k}; }
    usual() { ec; sign $san; }
    both() { for f in c k; do \"$@\" <$f >t; mv t $f; done; }
    request() { openssl req -new -key $1 -subj /CN=$2; }
    chain() {
        ec; ec prime256v1 root.key; ec prime256v1 middle.key
        openssl req -x509 -new -key root.key -subj /CN=root -out ca
        echo basicConstraints=CA:TRUE >extensions
        request middle.key middle | openssl x509 -req -CA ca -CAkey root.key -extfile extensions -out middle
        request k localhost | openssl x509 -req -CA middle -CAkey middle.key -out leaf
    }";

/// Runs commands that create the files `c` and `k`.
fn create(commands: &str) -> TempDir {
    let folder = TempDir::new().unwrap();
    require(&["curl", "openssl"]);
    assert!(shell(folder.path(), &format!("{FUNCTIONS}\n{commands}")).is_some(), "{commands}");
    folder
}

async fn serve(folder: &Path) -> Result<Server> {
    let mut options = on_free_port();
    options.tls = Some(TlsFiles { cert: folder.join("c"), key: folder.join("k") });
    let store = StoreHandle::new("app:cache", MemoryStore::open(MemoryOptions::default()));
    Server::start_with_store(store, &options).await
}

fn is_accepted_by_curl(folder: &Path, host: &str, server: &Server) -> bool {
    let url = format!("https://{host}:{}/v1/status", server.address().port());
    shell(folder, &format!("curl -q -sf --noproxy '*' --cacert ca {url}")).is_some()
}

/// Returns the manual's command for a key and a certificate, in one line.
fn documented_command() -> String {
    let manual = include_str!("../../../docs/grpc.md");
    let command = &manual[manual.find("openssl req").unwrap()..];
    let words = command.split_once("```").unwrap().0.split_whitespace();
    words.filter(|word| *word != "\\").collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs curl and openssl"]
async fn usual_forms_of_certificates_and_keys_work() {
    for commands in [
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout k -out c; cp c ca",
        "openssl genrsa -traditional -out k 2048; sign $san",
        "openssl genrsa -out k 3072; sign; openssl rsa -in k -traditional -outform DER -out t; mv t k",
        "usual; grep -q 'EC PARAMETERS' k",
        "ec secp384r1; sign $san",
        "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out k; sign $san",
        "openssl genpkey -algorithm ed25519 -out k; sign $san",
        "ec; sign $san -addext basicConstraints=critical,CA:TRUE",
        // Without extensions, OpenSSL before 3.2 makes a certificate of version 1.
        "ec; request k localhost | openssl x509 -req -signkey k -out c; cp c ca",
        "chain; cat leaf middle >c",
        "chain; cat middle leaf >c",
        "chain; printf %s \"$(cat leaf)\" >c; cat middle >>c",
        "usual; cat k c >t; cp t c; cp t k",
        "usual; both awk '{ printf \"%s\\r\\n\", $0 }'",
        "usual; both sh -c 'printf \"\\357\\273\\277\"; cat'",
        "usual; both iconv -f UTF-8 -t UTF-16",
        "usual; both sed 's/^/  /'",
        "usual; openssl x509 -text -in ca -out c; openssl pkey -text -in k -out t; mv t k",
        "usual; openssl pkcs12 -export -in c -inkey k -passout pass: -out p
         openssl pkcs12 -nodes -in p -passin pass: -out c; cp c k",
        "usual; openssl x509 -in ca -outform DER -out c; openssl pkey -in k -outform DER -out t; mv t k",
        "usual; openssl pkcs8 -topk8 -nocrypt -in k -outform DER -out t; mv t k",
    ] {
        let folder = create(commands);
        let server = serve(folder.path()).await.unwrap_or_else(|it| panic!("{commands}: {it}"));
        assert!(is_accepted_by_curl(folder.path(), "localhost", &server), "{commands}");
    }
}

#[tokio::test]
#[ignore = "needs curl and openssl"]
async fn unusable_certificate_or_key_is_named_with_a_fix() {
    let unsupported = format!(
        "P-384, and Ed25519. Create a key and a certificate with: {}",
        documented_command()
    );
    let encrypted = "the key is encrypted; remove its passphrase with: openssl pkey";
    for (commands, file, problem) in [
        ("usual; ec", "c", "does not match the key"),
        ("usual; mv c t; mv k c; mv t k", "c", "are cert and key swapped?"),
        ("usual; cp c k", "k", "a certificate, but no private key"),
        ("usual; openssl pkey -in k -pubout -out t; mv t k", "k", "a public key"),
        ("usual; request k localhost >c", "c", "a certificate request"),
        ("usual; openssl x509 -in ca -trustout -out c", "c", "trust settings"),
        ("usual; openssl crl2pkcs7 -nocrl -certfile ca -out c", "c", "PKCS#7"),
        ("usual; openssl pkcs12 -export -in ca -inkey k -passout pass: -out c", "c", "PKCS#12"),
        ("usual; head -n 3 ca >c", "c", "damaged or incomplete"),
        ("usual; sed 3d ca >c", "c", "the certificate is damaged"),
        ("usual; : >k", "k", "no private key"),
        ("usual; openssl pkey -in k -aes256 -passout pass:abcd -out t; mv t k", "k", encrypted),
        ("usual; openssl ec -in k -aes256 -passout pass:abcd -out t; mv t k", "k", encrypted),
        (
            "usual; openssl pkcs8 -topk8 -in k -passout pass:abcd -outform DER -out t; mv t k",
            "k",
            encrypted,
        ),
        ("ec secp521r1; sign", "k", &unsupported),
        ("ec secp256k1; sign", "k", &unsupported),
        (
            "openssl ecparam -genkey -name prime256v1 -param_enc explicit -out k; sign",
            "k",
            &unsupported,
        ),
        ("openssl genpkey -algorithm ed448 -out k; sign", "k", &unsupported),
        ("openssl genpkey -algorithm RSA-PSS -out k; sign", "k", &unsupported),
        ("openssl genrsa -out k 1024; sign", "k", &unsupported),
    ] {
        let folder = create(commands);
        let error = serve(folder.path()).await.expect_err(commands);
        let start = format!("cannot use {} for TLS: ", folder.path().join(file).display());
        let message = error.message();
        assert!(message.starts_with(&start) && message.contains(problem), "{commands}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs curl, openssl and examples/clients/install.sh"]
async fn documented_certificate_works_with_curl_grpcio_and_node() {
    let rename = "mv server.key k; cp server.crt c; cp c ca";
    let folder = create(&format!("{}; {rename}", documented_command()));
    let server = serve(folder.path()).await.unwrap();
    assert!(is_accepted_by_curl(folder.path(), "127.0.0.1", &server));
    assert!(is_accepted_by_curl(folder.path(), "localhost", &server));
    let address = format!("localhost:{}", server.address().port());
    run_scenario(&["tls", &address, folder.path().join("ca").to_str().unwrap()], || {});
}

#[test]
#[ignore = "needs curl and openssl"]
fn node_warns_about_a_certificate_that_clients_reject() {
    for (commands, warning) in [
        ("ec; sign", "no subjectAltName"),
        (
            "ec; request k localhost | openssl x509 -req -signkey k -days 0 -out c; sleep 1",
            "it expired",
        ),
        ("openssl genpkey -algorithm ed25519 -out k; sign $san", "Ed25519"),
    ] {
        let folder = create(commands);
        let mut processes = Processes::places(1, 1);
        for file in ["c", "k"] {
            fs::copy(folder.path().join(file), processes.folder.path().join("c/n1").join(file))
                .unwrap();
        }
        processes.edit(0, |line| line.replace("  grpc:", "  grpc:\n    tls: {cert: c, key: k}"));
        processes.run(0);
        processes.wait(PATIENCE, || {
            // curl does not trust this certificate, and tells the server so.
            let curl = format!("curl -q --noproxy '*' https://{}", processes.grpc_address(0));
            assert_eq!(shell(folder.path(), &curl), None);
            let log = processes.log(0);
            let has_both = log.contains(warning) && log.contains("a TLS handshake has failed");
            has_both.then_some(()).ok_or(format!("no warnings after {commands}"))
        });
    }
}
