//! Starts a PostgreSQL server for the tests, with its own data folder and a free loopback port.
//!
//! A shell process starts and stops the server on request. When the shell's input ends, which
//! happens even if the tests are killed, the shell stops the server by its process id and removes
//! the folder. PostgreSQL refuses to run as root; in that case the server runs as `postgres` or
//! `nobody`.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use plimsoll::sql::{Password, PostgresOptions, SslMode};
use tokio_postgres::{Client, NoTls};

use super::ports::free_port;
use super::wait::retry;

/// PostgreSQL server of the tests.
pub struct Server {
    folder: PathBuf,
    port: u16,
    shell: Mutex<Shell>,
}

struct Shell {
    process: Child,
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
}

/// Returns the server that all tests of a program share.
pub fn shared() -> &'static Server {
    static SERVER: OnceLock<Server> = OnceLock::new();
    SERVER.get_or_init(|| Server::start(&[]))
}

/// Returns a name that no other test of this process uses.
pub fn unique_name() -> String {
    static NAMES: AtomicU64 = AtomicU64::new(0);
    format!("t{}", NAMES.fetch_add(1, Ordering::Relaxed))
}

impl Server {
    /// Starts a server with these settings.
    pub fn start(settings: &[(&str, &str)]) -> Self {
        let binaries = binaries()
            .expect("this test needs PostgreSQL; install its server (Debian: postgresql)");
        let user = unprivileged_user();
        let folder = tempfile::Builder::new().prefix("plimsoll-pg-").tempdir().unwrap().keep();
        #[cfg(unix)]
        if let Some((_, uid, gid)) = user {
            std::os::unix::fs::chown(&folder, Some(uid), Some(gid)).unwrap();
        }
        let port = free_port();
        let mut shell = match &user {
            None => Command::new("sh"),
            Some((name, ..)) => {
                let mut command = Command::new("setpriv");
                command.args(["--reuid", name, "--regid", name, "--clear-groups", "sh"]);
                command
            }
        };
        shell.args(["-c", SCRIPT, "sh"]).arg(binaries).arg(&folder).arg(port.to_string());
        for (name, value) in settings {
            shell.args(["-c", &format!("{name}={value}")]);
        }
        shell.current_dir("/").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = shell.spawn().expect("a shell");
        let requests = process.stdin.take().unwrap();
        let answers = BufReader::new(process.stdout.take().unwrap());
        let shell = Mutex::new(Shell { process, requests, answers });
        let server = Self { folder, port, shell };
        server.request("init");
        server.resume();
        server
    }

    /// Stops the server and closes its connections.
    pub fn stop(&self) {
        self.request("stop");
    }

    /// Starts a stopped server and waits until it accepts statements.
    pub fn resume(&self) {
        self.request("start");
        let answer = retry(Duration::from_secs(60), || self.try_run(SUPERUSER, "SELECT 1"));
        assert!(answer.is_ok(), "the server does not start:\n{}", self.log());
    }

    /// Returns the folder of the server. Tests put certificates there.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the loopback port of the server.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Creates a role with its own schema, which is the default for its statements. Returns the
    /// name of the role.
    pub fn new_role(&self) -> String {
        let role = unique_name();
        self.run(&format!(
            "CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'; CREATE SCHEMA {role} AUTHORIZATION {role}"
        ));
        role
    }

    /// Returns the options with which a role connects to the server.
    pub fn options(&self, role: &str) -> PostgresOptions {
        PostgresOptions {
            port: self.port,
            password: Some(Password::new(PASSWORD)),
            ssl_mode: SslMode::Disable,
            ..PostgresOptions::new("127.0.0.1", DATABASE, role)
        }
    }

    /// Returns the URL with which a role connects to the server.
    pub fn url(&self, role: &str) -> String {
        let password = PASSWORD.replace(' ', "%20");
        format!("postgres://{role}:{password}@127.0.0.1:{}/{DATABASE}", self.port)
    }

    /// Runs statements as the superuser.
    pub fn run(&self, sql: &str) {
        self.run_as(SUPERUSER, sql);
    }

    /// Runs statements as a role.
    pub fn run_as(&self, role: &str, sql: &str) {
        self.try_run(role, sql).unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    }

    /// Runs statements and returns the first column of the first row as text.
    pub fn value(&self, role: &str, sql: &str) -> Option<String> {
        let rows = self.try_run(role, sql).unwrap_or_else(|error| panic!("{sql}: {error:?}"));
        rows.into_iter().next().and_then(|row| row.into_iter().next().flatten())
    }

    /// Runs statements and returns their rows as text.
    pub fn try_run(
        &self,
        role: &str,
        sql: &str,
    ) -> Result<Vec<Vec<Option<String>>>, tokio_postgres::Error> {
        // Use a new thread, because the caller may be inside an async runtime.
        let work = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async {
                let client = self.connect(role).await?;
                let mut rows = Vec::new();
                for message in client.simple_query(sql).await? {
                    if let tokio_postgres::SimpleQueryMessage::Row(row) = message {
                        let columns = 0..row.len();
                        rows.push(columns.map(|i| row.get(i).map(str::to_owned)).collect());
                    }
                }
                Ok(rows)
            })
        };
        std::thread::scope(|scope| scope.spawn(work).join().unwrap())
    }

    /// Opens a connection of its own, as another program would. It closes when the client is
    /// dropped.
    pub async fn connect(&self, role: &str) -> Result<Client, tokio_postgres::Error> {
        let mut config = tokio_postgres::Config::new();
        config.dbname(DATABASE).user(role).port(self.port).password(PASSWORD).host("127.0.0.1");
        let (client, driver) = config.connect(NoTls).await?;
        tokio::spawn(driver);
        Ok(client)
    }

    /// Returns the last lines of the server's log.
    pub fn log(&self) -> String {
        let log = fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }

    /// Runs a command in the shell, as the user of the server.
    pub fn request(&self, command: &str) {
        let mut shell = self.shell.lock().unwrap();
        writeln!(shell.requests, "{command}").unwrap();
        let mut answer = String::new();
        shell.answers.read_line(&mut answer).unwrap();
        drop(shell);
        assert_eq!(answer.trim(), "done", "{command}:\n{}", self.log());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let shell = self.shell.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner);
        let _ = writeln!(shell.requests, "end");
        let _ = shell.process.wait();
    }
}

/// Returns a command for `plimsoll fuzz --start`. Its server trusts the role `test`.
pub fn start_command(port: u16) -> String {
    let binaries = binaries().expect("this test needs PostgreSQL");
    let (prepare, as_user) = unprivileged_user().map_or_else(Default::default, |(_, uid, gid)| {
        (
            format!("chown {uid} . ..;"),
            format!("setpriv --reuid {uid} --regid {gid} --clear-groups"),
        )
    });
    let run = format!("{as_user} {}", binaries.display());
    format!(
        "cd {{dir}} || exit; {prepare} [ -e PG_VERSION ] || {run}/initdb -N -E UTF8 --locale=C -U test .; \
         exec {run}/postgres -D . -h 127.0.0.1 -p {port} -k '' -c shared_buffers=32MB"
    )
}

/// Returns the folder with the programs of the newest installed PostgreSQL.
fn binaries() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut found: Vec<_> = versions
        .filter_map(|entry| Some((entry.file_name().to_str()?.parse::<u32>().ok()?, entry.path())))
        .map(|(version, path)| (version, path.join("bin")))
        .filter(|(_, path)| path.join("postgres").exists())
        .collect();
    found.sort();
    if let Some((_, path)) = found.pop() {
        return Some(path);
    }
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).find(|path| path.join("postgres").exists())
}

/// Returns the name, user id and group id for the server if the tests run as root, otherwise None.
fn unprivileged_user() -> Option<(&'static str, u32, u32)> {
    let own = Command::new("id").arg("-u").output().ok()?;
    if own.stdout.trim_ascii() != b"0" {
        return None;
    }
    let users = fs::read_to_string("/etc/passwd").ok()?;
    ["postgres", "nobody"].into_iter().find_map(|name| {
        let line = users.lines().find(|line| line.split(':').next() == Some(name))?;
        let mut numbers = line.split(':').skip(2).map(str::parse);
        Some((name, numbers.next()?.ok()?, numbers.next()?.ok()?))
    })
}

const LOG_LINES_SHOWN: usize = 20;

/// Name of the superuser.
pub const SUPERUSER: &str = "admin";

/// Password of all roles.
pub const PASSWORD: &str = "correct horse";

/// Database that the tests use.
pub const DATABASE: &str = "postgres";

/// Script of the shell. Arguments: folder of the PostgreSQL programs, folder of the server, port,
/// further settings.
const SCRIPT: &str = r#"
bin=$1 folder=$2 port=$3
shift 3
pid=
stop() { [ -n "$pid" ] && kill "-$1" "$pid" && wait "$pid"; pid=; }
trap '' INT
while read -r command; do
    case $command in
    init)
        printf '%s' 'correct horse' >"$folder/password"
        "$bin/initdb" -D "$folder/data" -U admin --pwfile="$folder/password" -E UTF8 \
            --locale=C.UTF-8 --locale-provider=icu --icu-locale=en-US \
            --auth-local=scram-sha-256 --auth-host=scram-sha-256 --no-sync >"$folder/log" 2>&1 ||
            "$bin/initdb" -D "$folder/data" -U admin --pwfile="$folder/password" -E UTF8 \
                --locale=C --auth-local=scram-sha-256 --auth-host=scram-sha-256 \
                --no-sync >>"$folder/log" 2>&1 || { echo failed; continue; } ;;
    start)
        "$bin/postgres" -D "$folder/data" -k "$folder" -h 127.0.0.1 -p "$port" \
            -c shared_buffers=32MB "$@" >>"$folder/log" 2>&1 </dev/null &
        pid=$! ;;
    stop) stop INT ;;
    end) break ;;
    *) eval "$command" >>"$folder/log" 2>&1 || { echo failed; continue; } ;;
    esac
    echo done
done
stop INT
rm -rf "$folder"
"#;
