//! Tests connection poolers between the store and the server. A pooler closes connections with its
//! own errors, which leave it unknown whether the server has committed a statement.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::sql::{Password, PoolOptions, PostgresDatabase, PostgresOptions};
use plimsoll::store::{LockOptions, StoreHandle};

use super::silence::{assert_kept, slow_down_renewal, take};
use super::versions::open_with;
use super::{Fixture, all_keys, ttl_ms};
use crate::support::ports::free_port;
use crate::support::postgres::{DATABASE, PASSWORD, SUPERUSER};
use crate::support::program::require;
use crate::support::wait::wait_until;

/// PgBouncer's message for a server that is lost in the middle of a statement.
const LOST_SERVER: &[u8] = b"SFATAL\0C08P01\0Mserver conn crashed?\0\0";

/// Relays connections to the server. Once the countdown is set to n, it replaces the server's nth
/// answer as a whole by PgBouncer's message, and closes the connection.
fn relay(server_port: u16) -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let countdown = Arc::new(AtomicUsize::new(0));
    let shared = Arc::clone(&countdown);
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || relay_answers(server, client, &shared));
        }
    });
    (port, countdown)
}

fn relay_answers(mut server: TcpStream, mut client: TcpStream, countdown: &AtomicUsize) {
    let mut header = [0; 5];
    while server.read_exact(&mut header).is_ok() {
        let length = u32::from_be_bytes(header[1..].try_into().unwrap()) as usize;
        let mut message = vec![0; length - 4];
        server.read_exact(&mut message).unwrap();
        let is_ready = header[0] == b'Z';
        let left = countdown.load(Ordering::SeqCst);
        if is_ready && left > 0 {
            countdown.store(left - 1, Ordering::SeqCst);
        }
        if left != 1 {
            client.write_all(&[&header[..], &message].concat()).unwrap();
        } else if is_ready {
            let length = u32::try_from(LOST_SERVER.len() + 4).unwrap().to_be_bytes();
            client.write_all(&[b"E", &length[..], LOST_SERVER].concat()).unwrap();
            let _ = client.shutdown(std::net::Shutdown::Both);
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn write_that_a_pooler_loses_after_the_commit_is_not_retried() {
    let fixture = Fixture::seed();
    fixture.run(
        "CREATE TABLE log (value BYTEA); \
         CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql \
             AS 'BEGIN INSERT INTO log VALUES (NEW.value); RETURN NEW; END'; \
         CREATE TRIGGER note AFTER INSERT OR UPDATE ON kv_store FOR EACH ROW EXECUTE FUNCTION note()",
    );
    let (port, countdown) = relay(fixture.server.port());
    let options = PostgresOptions { port, ..fixture.postgres_options() };
    let store = fixture.open(PostgresDatabase::open(options), fixture.options()).await.unwrap();
    store.set("k", 1, None).await.unwrap();

    countdown.store(1, Ordering::SeqCst);
    let error = store.set("k", 2, None).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert_eq!(error.outcome(), Some(Outcome::Unknown), "{error}");
    assert!(!error.retryable());
    let writes = "SELECT count(*) FROM log WHERE value = '2'";
    assert_eq!(fixture.value(writes).as_deref(), Some("1"));

    // A read is no second write.
    assert_eq!(store.get("k").await, Ok(Some(2.into())));
    countdown.store(1, Ordering::SeqCst);
    assert_eq!(store.get("k").await, Ok(Some(2.into())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn transaction_has_an_unknown_outcome_if_its_answer_is_lost() {
    let fixture = Fixture::empty();
    let (port, countdown) = relay(fixture.server.port());
    let database = PostgresDatabase::open(PostgresOptions { port, ..fixture.postgres_options() });
    let store = open_with(database, fixture.options()).await.unwrap();
    let revision =
        || fixture.value("SELECT version FROM kv_store").unwrap().parse::<u64>().unwrap();
    store.set("k", 1, None).await.unwrap();
    countdown.store(1, Ordering::SeqCst);
    assert_eq!(store.set("k", 2, None).await.unwrap_err().outcome(), Some(Outcome::Unknown));
    assert_eq!(revision(), 2);

    // A lock finds its own entry by a read, and writes it again.
    let before = revision();
    store.delete("k", None).await.unwrap();
    countdown.store(1, Ordering::SeqCst);
    let lock = store.lock("k", LockOptions::default()).await.unwrap();
    assert_eq!(lock.token(), before + 3);
    lock.release().await.unwrap();
    assert_eq!(store.has("k").await, Ok(false));
}

/// PgBouncer with one connection to the server.
struct PgBouncer<'a> {
    fixture: &'a Fixture,
    port: u16,
}

impl<'a> PgBouncer<'a> {
    /// Starts PgBouncer with a further setting.
    ///
    /// The server lacks its database `gone` and its user `ghost`, and no server has its database `down`.
    fn start(fixture: &'a Fixture, setting: &str) -> Self {
        require(&["pgbouncer"]);
        let port = free_port();
        let folder = fixture.server.folder();
        let users = folder.join(format!("{}.txt", fixture.role));
        let lines =
            [&fixture.role, "ghost", SUPERUSER].map(|user| format!("\"{user}\" \"{PASSWORD}\"\n"));
        std::fs::write(&users, lines.concat()).unwrap();
        // With this type, PgBouncer ignores the user of its client.
        let user = match setting.contains("auth_type = any") {
            true => format!("user={} password='{PASSWORD}'", fixture.role),
            false => String::new(),
        };
        let server = format!("host=127.0.0.1 port={} {user}", fixture.server.port());
        let config = format!(
            "[databases]\n{DATABASE} = {server}\ngone = {server}\ndown = host=127.0.0.1 port={} {user}\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
             auth_type = md5\nauth_file = {}\npool_mode = session\ndefault_pool_size = 1\n\
             {setting}\n",
            free_port(),
            users.display()
        );
        std::fs::write(folder.join(format!("{}.ini", fixture.role)), config).unwrap();
        // The second process ends the first one when the shell of the server is gone.
        fixture.server.request(&format!(
            "pgbouncer \"$folder/{0}.ini\" & pooler_{0}=$!; \
             (while kill -0 $$ && kill -0 $pooler_{0}; do sleep 1; done; kill $pooler_{0}) \
             >/dev/null 2>&1 &",
            fixture.role
        ));
        wait_until("PgBouncer listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        Self { fixture, port }
    }

    async fn store(&self) -> StoreHandle {
        let options = PostgresOptions {
            port: self.port,
            pool: PoolOptions { max_open: 1, ..PoolOptions::default() },
            ..self.fixture.postgres_options()
        };
        let database = PostgresDatabase::open(options);
        self.fixture.open(database, self.fixture.options()).await.unwrap()
    }
}

impl Drop for PgBouncer<'_> {
    fn drop(&mut self) {
        self.fixture.server.request(&format!("kill $pooler_{}", self.fixture.role));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and pgbouncer"]
async fn write_that_pgbouncer_abandons_has_an_unknown_outcome() {
    let fixture = Fixture::seed();
    let pooler = PgBouncer::start(&fixture, "query_timeout = 1");
    let store = pooler.store().await;
    store.set("k", "before", None).await.unwrap();

    // PgBouncer closes both connections after query_timeout, but the server goes on with the write.
    let other = fixture.session().await;
    other.batch_execute("BEGIN; SELECT * FROM kv_store FOR UPDATE").await.unwrap();
    let error = store.set("k", "after", None).await.unwrap_err();
    assert_eq!(error.outcome(), Some(Outcome::Unknown), "{error}");
    other.batch_execute("COMMIT").await.unwrap();
    wait_until("the server has finished the write", || {
        fixture.value("SELECT convert_from(value, 'UTF8') FROM kv_store").as_deref()
            == Some("\"after\"")
    });
    store.set("k", "later", None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and pgbouncer"]
async fn write_that_waits_in_pgbouncer_has_no_effect() {
    let fixture = Fixture::seed();
    let pooler = PgBouncer::start(&fixture, "query_wait_timeout = 1");
    let first = pooler.store().await;
    first.set("k", 1, None).await.unwrap();
    let options = PostgresOptions { port: pooler.port, ..fixture.postgres_options() };
    let second = PostgresDatabase::open(options);
    // The first store keeps the only connection to the server.
    let store = fixture.open(second, fixture.options()).await.unwrap();
    let error = store.set("k", 2, None).await.unwrap_err();
    assert_eq!(error.outcome(), Some(Outcome::None), "{error}");
    assert!(error.retryable(), "{error}");
    assert!(error.message().contains("query_wait_timeout"), "{error}");
    assert_eq!(first.get("k").await, Ok(Some(1.into())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and pgbouncer"]
async fn stores_work_behind_pgbouncer_in_transaction_mode() {
    let fixture = Fixture::empty();
    // Each transaction finds a server process that has forgotten all statements and settings.
    let settings = "pool_mode = transaction\nserver_reset_query_always = 1";
    let pooler = PgBouncer::start(&fixture, settings);
    let options = PostgresOptions { port: pooler.port, ..fixture.postgres_options() };
    let mut table = fixture.options();
    table.cleanup_interval = Some(std::time::Duration::from_millis(50));
    let versioned = open_with(PostgresDatabase::open(options), table).await.unwrap();
    let work = async |store: StoreHandle, key: &str| {
        for round in 0..10 {
            assert_eq!(store.delete(key, None).await, Ok(round > 0));
            assert_eq!(store.has(key).await, Ok(false));
            store.set(key, round, ttl_ms(10)).await.unwrap();
            assert_eq!(store.get(key).await, Ok(Some(round.into())));
            assert_eq!(all_keys(&store, plimsoll::ListQuery::new().prefix(key)).await, [key]);
        }
    };
    let plain = pooler.store().await;
    tokio::join!(work(versioned.clone(), "a"), work(plain, "b"));
    fixture.clock.advance_ms(10);
    wait_until("the cleanup has run", || fixture.value("SELECT key FROM kv_store").is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and pgbouncer"]
async fn timeout_cancels_a_statement_behind_pgbouncer() {
    let fixture = Fixture::empty();
    let pooler = PgBouncer::start(&fixture, "pool_mode = transaction");
    open_with(fixture.patient_database(), fixture.options()).await.unwrap();
    let statement_timeout = std::time::Duration::from_secs(2);
    let options =
        PostgresOptions { port: pooler.port, statement_timeout, ..fixture.postgres_options() };
    let store = open_with(PostgresDatabase::open(options), fixture.options()).await.unwrap();
    let commit = fixture.begin("UPDATE kv_store_revision SET revision = 1").await;
    for _ in 0..2 {
        let error = store.set("k", 1, None).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome()),
            (ErrorKind::Timeout, Some(Outcome::None)),
            "{error}"
        );
    }
    commit.await;
    assert_eq!(store.has("k").await, Ok(false));
}

#[tokio::test]
#[ignore = "needs PostgreSQL and pgbouncer"]
async fn lock_is_kept_when_a_renewal_is_slow_behind_pgbouncer() {
    // A login is quick in both cases. The question about the renewal waits for it, or passes it.
    let run = async |servers: usize| {
        let fixture = Fixture::empty();
        let settings = format!("pool_mode = transaction\ndefault_pool_size = {servers}");
        let pooler = PgBouncer::start(&fixture, &settings);
        let options = PostgresOptions { port: pooler.port, ..fixture.postgres_options() };
        let store = open_with(PostgresDatabase::open(options), fixture.options()).await.unwrap();
        slow_down_renewal(&fixture);
        let lock = take(&store).await;
        assert_kept(&lock).await;
        lock.release().await.unwrap();
    };
    tokio::join!(run(1), run(3));
}

#[tokio::test]
#[ignore = "needs PostgreSQL and pgbouncer"]
async fn login_that_pgbouncer_rejects_names_the_wrong_option() {
    for auth_type in ["any", "trust", "plain", "md5", "scram-sha-256", "hba", "query"] {
        let fixture = Fixture::empty();
        let rules = fixture.server.folder().join(format!("{}.hba", fixture.role));
        std::fs::write(&rules, format!("host all {} 127.0.0.1/32 md5\n", fixture.role)).unwrap();
        let setting = match auth_type {
            "hba" => format!("auth_type = hba\nauth_hba_file = {}", rules.display()),
            "query" => format!("auth_type = scram-sha-256\nauth_user = {SUPERUSER}"),
            _ => format!("auth_type = {auth_type}"),
        };
        let pooler = PgBouncer::start(&fixture, &setting);
        let good = PostgresOptions { port: pooler.port, ..fixture.postgres_options() };
        PostgresDatabase::open(good.clone()).check().await.expect(auth_type);

        let database = |name: &str| PostgresOptions { database: name.to_owned(), ..good.clone() };
        let user = |name: &str| PostgresOptions { username: name.to_owned(), ..good.clone() };
        let mut mistakes = vec![(database("shop"), "database"), (database("gone"), "database")];
        if auth_type != "any" {
            mistakes.extend([(user("nobody"), "password"), (user("ghost"), "password")]);
        }
        if !matches!(auth_type, "any" | "trust") {
            for password in [Some(Password::new("wrong")), None] {
                mistakes.push((PostgresOptions { password, ..good.clone() }, "password"));
            }
        }
        for (options, field) in mistakes {
            let opened = open_with(PostgresDatabase::open(options), fixture.options()).await;
            let error = opened.expect_err(auth_type);
            assert_eq!(error.kind(), ErrorKind::Invalid, "{auth_type}: {error}");
            assert_eq!(error.detail("field"), Some(&field.into()), "{auth_type}: {error}");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and pgbouncer"]
async fn outage_behind_pgbouncer_is_unavailable() {
    for (setting, database, reason) in [
        ("client_login_timeout = 1", "down", "client_login_timeout"),
        ("max_client_conn = 0", DATABASE, "max_client_conn"),
    ] {
        let fixture = Fixture::empty();
        let pooler = PgBouncer::start(&fixture, setting);
        let mut options = PostgresOptions { port: pooler.port, ..fixture.postgres_options() };
        options.database = database.to_owned();
        options.connect_timeout = std::time::Duration::from_secs(60);
        let error = PostgresDatabase::open(options).check().await.unwrap_err();
        assert_eq!((error.kind(), error.retryable()), (ErrorKind::Unavailable, true), "{error}");
        assert!(error.message().contains(reason), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and pgbouncer"]
async fn server_that_ends_while_pgbouncer_looks_up_the_user_is_no_mistake() {
    let fixture = Fixture::with("CREATE SEQUENCE lookups");
    // The first two lookups lose their server, and PgBouncer reports that as an error of its configuration.
    let setting = format!(
        "auth_user = {SUPERUSER}\nauth_query = SELECT usename, CAST('{PASSWORD}' AS text) \
         FROM pg_user WHERE usename = $1 AND (SELECT CASE WHEN nextval('{}.lookups') > 2 THEN true \
         ELSE pg_terminate_backend(pg_backend_pid()) END)",
        fixture.role
    );
    let pooler = PgBouncer::start(&fixture, &setting);
    // PgBouncer looks up only the users that its file lacks.
    let options =
        PostgresOptions { port: pooler.port, ..fixture.server.options(&fixture.server.new_role()) };
    assert_eq!(PostgresDatabase::open(options).check().await, Ok(()));
    assert_eq!(fixture.value("SELECT last_value FROM lookups").as_deref(), Some("3"));
}
