//! Tests locks whose open connections go silent while new ones work, as behind a firewall that has
//! forgotten them. A slow link and a slow server look alike at first, and must cost no lock either.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use plimsoll::sql::{PostgresDatabase, PostgresOptions};
use plimsoll::store::{Lock, LockOptions, StoreHandle};
use tokio::time::timeout;

use super::Fixture;
use super::versions::open_with;
use crate::support::wait::eventually;

const TTL: Duration = Duration::from_secs(6);
const CONNECTIONS: usize = 4;

/// Relay that holds back the data of its older connections.
#[derive(Default)]
struct Firewall {
    opened: AtomicUsize,
    /// Number of connections, from the first one on, whose requests are held back.
    without_requests: AtomicUsize,
    /// Number of connections whose answers are held back.
    without_answers: AtomicUsize,
    /// Delay of all data in each direction, in milliseconds.
    delay_ms: AtomicU64,
}

impl Firewall {
    /// Starts a firewall, and opens a store behind it with a full pool.
    async fn with_store(fixture: &Fixture) -> (Arc<Self>, StoreHandle) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let firewall = Arc::new(Self::default());
        let shared = Arc::clone(&firewall);
        let server_port = fixture.server.port();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else { return };
                let number = shared.opened.fetch_add(1, Ordering::SeqCst);
                let from = client.try_clone().unwrap();
                let to = server.try_clone().unwrap();
                let requests = Arc::clone(&shared);
                let answers = Arc::clone(&shared);
                std::thread::spawn(move || {
                    forward(from, to, number, &requests.without_requests, &requests.delay_ms)
                });
                std::thread::spawn(move || {
                    forward(server, client, number, &answers.without_answers, &answers.delay_ms)
                });
            }
        });

        // The store's own timeout would end no statement during a test.
        let statement_timeout = Duration::from_secs(600);
        let mut server = PostgresOptions { port, statement_timeout, ..fixture.postgres_options() };
        server.pool.max_open = CONNECTIONS;
        let store = open_with(PostgresDatabase::open(server), fixture.options()).await.unwrap();
        store.get_many(&["k"; 4 * CONNECTIONS]).await.unwrap();
        (firewall, store)
    }

    fn hold_requests(&self) {
        self.without_requests.store(self.opened.load(Ordering::SeqCst), Ordering::SeqCst);
    }

    fn hold_answers(&self) {
        self.without_answers.store(self.opened.load(Ordering::SeqCst), Ordering::SeqCst);
    }

    /// Delivers all that was held back.
    fn reopen(&self) {
        self.without_requests.store(0, Ordering::SeqCst);
        self.without_answers.store(0, Ordering::SeqCst);
    }
}

fn forward(
    mut from: TcpStream,
    mut to: TcpStream,
    number: usize,
    held: &AtomicUsize,
    delay_ms: &AtomicU64,
) {
    let mut buffer = [0; 8192];
    loop {
        let length = from.read(&mut buffer).unwrap_or(0);
        std::thread::sleep(Duration::from_millis(delay_ms.load(Ordering::SeqCst)));
        while number < held.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(20));
        }
        if length == 0 || to.write_all(&buffer[..length]).is_err() {
            let _ = to.shutdown(Shutdown::Write);
            return;
        }
    }
}

pub(super) async fn take(store: &StoreHandle) -> Lock {
    store.lock("lock", LockOptions::default().ttl(TTL)).await.unwrap()
}

/// Checks that the lock outlasts every renewal that was confirmed so far.
pub(super) async fn assert_kept(lock: &Lock) {
    if let Ok(error) = timeout(TTL, lock.lost()).await {
        panic!("{error}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lock_is_kept_when_its_connections_go_silent() {
    let run = async |is_pool_busy: bool| {
        let fixture = Fixture::empty();
        let (firewall, store) = Firewall::with_store(&fixture).await;
        let lock = take(&store).await;
        firewall.hold_requests();
        // The program's other calls get stuck too, and keep all connections that the pool may open.
        for _ in 0..usize::from(is_pool_busy) * 4 * CONNECTIONS {
            let store = store.clone();
            tokio::spawn(async move { store.get("k").await });
        }
        assert_kept(&lock).await;
        firewall.reopen();
        lock.release().await.unwrap();
    };
    tokio::join!(run(false), run(true));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lock_is_kept_when_an_abandoned_renewal_takes_effect() {
    let fixture = Fixture::empty();
    let (firewall, store) = Firewall::with_store(&fixture).await;
    let lock = take(&store).await;
    let other = fixture.session().await;
    // The renewal waits for the counter until its answer can no longer arrive.
    let commit = fixture.begin("SELECT FROM kv_store_revision FOR UPDATE").await;
    let waits = "SELECT 1 FROM pg_stat_activity \
                     WHERE wait_event_type = 'Lock' AND usename = current_user";
    eventually("a renewal waits", async || other.query(waits, &[]).await.unwrap().pop()).await;
    firewall.hold_answers();
    commit.await;
    assert_kept(&lock).await;
    firewall.reopen();
    lock.release().await.unwrap();
    assert_eq!(fixture.value("SELECT key FROM kv_store"), None);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lock_is_acquired_and_released_after_connections_go_silent() {
    let run = async |hold: fn(&Firewall), wait: Duration| {
        let fixture = Fixture::empty();
        let (firewall, store) = Firewall::with_store(&fixture).await;
        hold(&firewall);
        let attempt = store.lock("lock", LockOptions::default().wait(wait));
        let lock = timeout(Duration::from_secs(20), attempt).await.expect("in time").unwrap();

        store.get_many(&["k"; 4 * CONNECTIONS]).await.unwrap();
        hold(&firewall);
        lock.release().await.unwrap();
        assert_eq!(fixture.value("SELECT key FROM kv_store"), None);
        // The other calls no longer get a silent connection either.
        assert_eq!(timeout(TTL, store.has("lock")).await, Ok(Ok(false)));
        // The tests share the server, which keeps each connection until it learns of its end.
        firewall.reopen();
    };
    join_all([
        run(Firewall::hold_requests, Duration::MAX),
        run(Firewall::hold_requests, Duration::ZERO),
        run(Firewall::hold_answers, Duration::ZERO),
    ])
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lock_is_kept_when_writes_become_slow() {
    let fixture = Fixture::empty();
    let store = open_with(fixture.database(), fixture.options()).await.unwrap();
    let lock = take(&store).await;
    // A renewal now takes a quarter of the TTL, so the first one looks like silence.
    fixture.run(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql \
             AS 'BEGIN PERFORM pg_sleep(1.5); RETURN NEW; END'; \
         CREATE TRIGGER slow BEFORE UPDATE ON kv_store FOR EACH ROW EXECUTE FUNCTION slow()",
    );
    assert_kept(&lock).await;
    lock.release().await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lock_is_kept_when_the_link_becomes_slow() {
    let run = async |is_pool_busy: bool| {
        let fixture = Fixture::empty();
        let (firewall, store) = Firewall::with_store(&fixture).await;
        let lock = take(&store).await;
        // A round trip is now longer than the patience, and a login takes most of the TTL.
        firewall.delay_ms.store(550, Ordering::SeqCst);
        // The renewal then gets a connection of the pool sooner than a new one.
        for _ in 0..usize::from(is_pool_busy) * 4 * CONNECTIONS {
            let store = store.clone();
            tokio::spawn(async move { store.get("k").await });
        }
        assert_kept(&lock).await;
        firewall.delay_ms.store(0, Ordering::SeqCst);
        lock.release().await.unwrap();
    };
    tokio::join!(run(false), run(true));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lock_is_acquired_and_released_on_a_slow_link() {
    let fixture = Fixture::empty();
    let (firewall, store) = Firewall::with_store(&fixture).await;
    let held = take(&store).await;
    // A login now takes longer than `connect_timeout`, so only the open connections are of use.
    firewall.delay_ms.store(900, Ordering::SeqCst);
    let attempt = store.lock("other", LockOptions::default().ttl(TTL).wait(Duration::ZERO));
    let (released, acquired) = tokio::join!(held.release(), attempt);
    firewall.delay_ms.store(0, Ordering::SeqCst);
    released.unwrap();
    acquired.unwrap().release().await.unwrap();
}

/// Makes the next renewal take half of the TTL, and also its repetition. Only one of them fits.
pub(super) fn slow_down_renewal(fixture: &Fixture) {
    fixture.run(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql \
             AS 'BEGIN PERFORM pg_sleep(3); RETURN NEW; END'; \
         CREATE TRIGGER slow BEFORE UPDATE ON kv_store FOR EACH ROW \
             WHEN (OLD.version = 1) EXECUTE FUNCTION slow()",
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lock_is_kept_when_a_renewal_takes_half_of_the_ttl() {
    let fixture = Fixture::empty();
    let (firewall, store) = Firewall::with_store(&fixture).await;
    slow_down_renewal(&fixture);
    let lock = take(&store).await;
    assert_eq!(lock.token(), 1);
    let opened = firewall.opened.load(Ordering::SeqCst);
    assert_kept(&lock).await;
    lock.release().await.unwrap();
    // The store has asked about the renewal once in each period of its patience.
    assert!(firewall.opened.load(Ordering::SeqCst) <= opened + 3);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn single_attempt_ends_at_the_statement_timeout_of_a_blocked_write() {
    let fixture = Fixture::empty();
    open_with(fixture.database(), fixture.options()).await.unwrap();
    let statement_timeout = TTL / 2;
    let server = PostgresOptions { statement_timeout, ..fixture.postgres_options() };
    let store = open_with(PostgresDatabase::open(server), fixture.options()).await.unwrap();
    let commit = fixture.begin("SELECT FROM kv_store_revision FOR UPDATE").await;
    // The timeout is no silence, so it earns no second attempt.
    let attempt = store.lock("lock", LockOptions::default().ttl(TTL).wait(Duration::ZERO));
    assert!(timeout(2 * statement_timeout, attempt).await.expect("in time").is_err());
    commit.await;
}
