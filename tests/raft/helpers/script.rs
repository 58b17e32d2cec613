//! Commands of the golden scripts for the simulated Raft cluster.
//!
//! A node is written as `n1`, a log entry as `INDEX@TERM`, and a time in milliseconds since the
//! creation of the cluster. After each command, the output lists the events that it caused, one per
//! line: new leaders, finished requests, expired entries and installed snapshots.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use crate::helpers::faults::{Pick, show_message};
use crate::helpers::show::{self, Watcher};
use crate::helpers::{Cluster, EPOCH, FOUNDED_MS, member};
use plimsoll::clock::UnixMillis;
use plimsoll::entry::{Condition, Key, Ttl};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Command, KeyRef, QualifiedKey, SessionId, SessionStamp, Write};
use plimsoll::raft::{Envelope, MemberChange, Options, RaftId, Request, RequestId};
use plimsoll::value::Encoded;

/// Returns the paths of all scripts, sorted by name.
pub fn paths() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/raft_scripts");
    let mut paths: Vec<_> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

/// Line of a script. Messages are selected by `from=n1 to=n2 kind=append`; each part is optional.
#[derive(goldenscript::Command)]
pub enum Line {
    /// Creates a cluster of voters, which are named from `n1` on: `cluster 3`.
    Cluster {
        voters: u64,
        /// Number of entries between two snapshots.
        #[arg(key, optional)]
        snapshot: u64,
        /// Size of a snapshot chunk in bytes.
        #[arg(key, optional)]
        chunk: usize,
    },
    /// Lets time pass for all or some nodes, and delivers all messages after each tick: `tick 30 n1
    /// n2`.
    Tick {
        ticks: u64,
        #[arg(many, optional)]
        only: Vec<String>,
    },
    /// Lets time pass for one node, without delivering messages: `tick_alone n1 5`.
    TickAlone { node: String, ticks: u64 },
    /// Lets time pass for one node until it starts an election, without delivering messages.
    Campaign(String),
    /// Lets time pass for one node until it starts an election, then delivers all messages, so that
    /// it is elected.
    Elect(String),
    /// Delivers all messages, including those that a delivery causes, or only the selected ones.
    Deliver {
        #[arg(key, optional)]
        from: String,
        #[arg(key, optional)]
        to: String,
        #[arg(key, optional)]
        kind: String,
    },
    /// Loses undelivered messages.
    Drop {
        #[arg(key, optional)]
        from: String,
        #[arg(key, optional)]
        to: String,
        #[arg(key, optional)]
        kind: String,
    },
    /// Adds a copy of undelivered messages.
    Double {
        #[arg(key, optional)]
        from: String,
        #[arg(key, optional)]
        to: String,
        #[arg(key, optional)]
        kind: String,
    },
    /// Delays all or some of the selected messages until `late NAME`: `delay NAME from=n1`.
    Delay {
        name: String,
        #[arg(key, optional)]
        count: usize,
        #[arg(key, optional)]
        from: String,
        #[arg(key, optional)]
        to: String,
        #[arg(key, optional)]
        kind: String,
    },
    /// Delivers delayed messages. Messages that the receivers send in response stay undelivered.
    Late(String),
    /// Prints all undelivered messages.
    Messages,
    /// Disconnects a node from all others, or two nodes from each other.
    Cut {
        node: String,
        #[arg(optional)]
        other: String,
    },
    /// Loses all further messages of a node that carry entries or data, until `heal`.
    LoseLong(String),
    /// Repairs all links.
    Heal,
    /// Makes a node's data wait to be persisted, until `persist` or `release`.
    Hold(String),
    /// Persists the waiting data of a node.
    Persist(String),
    /// Lets a node persist data and save snapshots immediately again.
    Release(String),
    /// Makes a node's snapshots wait to be saved, until `release`.
    HoldSnapshots(String),
    /// Stops a node. All data that is not durable is lost.
    Crash(String),
    /// Starts a node from its durable state.
    Start(String),
    /// Starts a node with an empty disk.
    Join(String),
    /// Reports a disk failure to a node.
    DiskError(String),
    /// Reports to a node that another one is unreachable: `unreachable n1 n2`.
    Unreachable { node: String, other: String },
    /// Sets the offset of a node's wall clock, in milliseconds.
    Clock { node: String, offset_ms: i64 },
    /// Lets milliseconds pass on all clocks, without ticks.
    Sleep(u64),
    /// Restarts a node with another priority.
    Priority { node: String, priority: i64 },
    /// Puts a key: `put NODE KEY VALUE [times=N] [ttl=MS] [as=SESSION/SEQ/LOW] [within=MS]`.
    /// `times` repeats the value, to make it long.
    Put {
        node: String,
        key: String,
        value: String,
        #[arg(key, optional)]
        times: usize,
        #[arg(key, optional)]
        ttl: u64,
        #[arg(key = "as", optional)]
        session: String,
        #[arg(key, optional)]
        within: u64,
    },
    /// Opens a client session with a name: `open NODE alice`.
    Open { node: String, name: String },
    /// Puts `COUNT` entries, one after the other: `fill NODE PREFIX COUNT`.
    Fill { node: String, prefix: String, count: u64 },
    /// Makes a linearizable read: `get NODE KEY [within=MS]`.
    Get {
        node: String,
        key: String,
        #[arg(key, optional)]
        within: u64,
    },
    /// Reads from the local state machine of a node, and prints its log time. The value may be
    /// outdated.
    Local { node: String, key: String },
    /// Changes the membership: `change NODE "add n4" "promote n4" "remove n1"`.
    Change {
        node: String,
        #[arg(many)]
        changes: Vec<String>,
    },
    /// Asks a node to transfer leadership to another one: `transfer n1 n2`.
    Transfer { node: String, to: String },
    /// Prints the status of all or some nodes.
    Status {
        #[arg(many, optional)]
        nodes: Vec<String>,
    },
    /// Prints the entries of a node's log, optionally from an index on: `log n1 from=5`.
    Log {
        node: String,
        #[arg(key, optional)]
        from: u64,
    },
    /// Prints whether all state machines with the same applied index have the same digest.
    Digests,
}

pub struct Script {
    cluster: Cluster,
    watcher: Watcher,
    delayed: BTreeMap<String, Vec<Envelope>>,
    opening: BTreeMap<RequestId, String>,
    sessions: BTreeMap<String, SessionId>,
}

type Result<T> = std::result::Result<T, Box<dyn Error>>;

impl goldenscript::Runner for Script {
    type Command = Line;

    fn run(&mut self, line: &Line, _: &goldenscript::Context) -> Result<String> {
        let mut output = self.execute(line)?;
        for (request, session) in self.watcher.events(&mut self.cluster, &mut output) {
            let name = self
                .opening
                .remove(&request)
                .ok_or("a session opened that the script did not request")?;
            self.sessions.insert(name, session);
        }
        Ok(output)
    }
}

impl Script {
    pub fn new() -> Self {
        Self {
            cluster: Cluster::new(0, Options::default()),
            watcher: Watcher::default(),
            delayed: BTreeMap::new(),
            opening: BTreeMap::new(),
            sessions: BTreeMap::new(),
        }
    }

    /// Executes a line and returns its own output, without the events.
    fn execute(&mut self, line: &Line) -> Result<String> {
        let cluster = &mut self.cluster;
        match line {
            Line::Cluster { voters, snapshot, chunk } => {
                let mut options = Options::default();
                if *snapshot > 0 {
                    options.snapshot_threshold = *snapshot;
                }
                if *chunk > 0 {
                    options.chunk_bytes = *chunk;
                }
                *self = Self { cluster: Cluster::new(*voters, options), ..Self::new() };
            }
            Line::Tick { ticks, only } => {
                let only = only.iter().map(|node| id(node)).collect::<Result<Vec<_>>>()?;
                cluster.tick(*ticks, Some(&only[..]).filter(|only| !only.is_empty()));
            }
            Line::TickAlone { node, ticks } => cluster.tick_alone(id(node)?, *ticks),
            Line::Campaign(node) => cluster.campaign(id(node)?),
            Line::Elect(node) => {
                cluster.campaign(id(node)?);
                cluster.deliver();
            }
            Line::Hold(node) => cluster.hold(id(node)?, true),
            Line::Persist(node) => cluster.persist(id(node)?),
            Line::HoldSnapshots(node) => {
                cluster.hosts.get_mut(&id(node)?).ok_or("no such node")?.saves_at_once = false;
            }
            Line::Release(node) => cluster.hold(id(node)?, false),
            Line::Crash(node) => cluster.crash(id(node)?),
            Line::Start(node) => cluster.start(id(node)?),
            Line::Join(node) => {
                cluster.add_host(id(node)?);
                cluster.start(id(node)?);
            }
            Line::DiskError(node) => {
                cluster.with(id(node)?, |node, _| node.handle_storage_error("the disk has failed"));
            }
            Line::Unreachable { node, other } => {
                let other = id(other)?;
                cluster.with(id(node)?, |node, now| node.handle_unreachable(other, now));
            }
            Line::Clock { node, offset_ms } => {
                cluster.hosts.get_mut(&id(node)?).ok_or("no such node")?.wall_offset_ms =
                    *offset_ms;
            }
            Line::Sleep(ms) => cluster.now_ms += ms,
            Line::Priority { node, priority } => {
                cluster.hosts.get_mut(&id(node)?).ok_or("no such node")?.priority = *priority;
                cluster.crash(id(node)?);
                cluster.start(id(node)?);
            }
            Line::Put { .. }
            | Line::Open { .. }
            | Line::Fill { .. }
            | Line::Get { .. }
            | Line::Change { .. }
            | Line::Transfer { .. } => self.ask(line)?,
            Line::Local { .. }
            | Line::Status { .. }
            | Line::Log { .. }
            | Line::Digests
            | Line::Messages => return self.tell(line),
            network => return self.touch_network(network),
        }
        Ok(String::new())
    }

    /// Executes a line that affects messages or links.
    fn touch_network(&mut self, line: &Line) -> Result<String> {
        let cluster = &mut self.cluster;
        match line {
            Line::Deliver { from, to, kind }
                if from.is_empty() && to.is_empty() && kind.is_empty() =>
            {
                cluster.deliver();
            }
            Line::Deliver { from, to, kind } => {
                return count(cluster.deliver_only(&pick(from, to, kind)?), "delivered");
            }
            Line::Drop { from, to, kind } => {
                return count(cluster.take(&pick(from, to, kind)?).len(), "lost");
            }
            Line::Double { from, to, kind } => {
                return count(cluster.double(&pick(from, to, kind)?), "doubled");
            }
            Line::Delay { name, count: taken_max, from, to, kind } => {
                let taken_max = if *taken_max == 0 { usize::MAX } else { *taken_max };
                let taken = cluster.take_some(&pick(from, to, kind)?, taken_max);
                let taken_count = taken.len();
                self.delayed.entry(name.clone()).or_default().extend(taken);
                return count(taken_count, "delayed");
            }
            Line::Late(name) => {
                cluster.hand_over(self.delayed.remove(name).ok_or("nothing is delayed")?);
            }
            Line::Cut { node, other } if other.is_empty() => cluster.isolate(id(node)?),
            Line::Cut { node, other } => cluster.part(id(node)?, id(other)?),
            Line::LoseLong(node) => _ = cluster.loses_long.insert(id(node)?),
            Line::Heal => {
                cluster.cut.clear();
                cluster.loses_long.clear();
            }
            _ => unreachable!("the other lines are run above"),
        }
        Ok(String::new())
    }

    /// Executes a line that sends a client's request.
    fn ask(&mut self, line: &Line) -> Result<()> {
        match line {
            Line::Put { node, key, value, times, ttl, session, within } => {
                let value = value.repeat((*times).max(1));
                let command = Command {
                    session: self.parse_session(session)?,
                    action: put(key, &value, *ttl)?,
                };
                self.request(node, Request::Write(command), *within, &format!("put {key}"))?;
            }
            Line::Open { node, name } => {
                let command = Command::new(Action::OpenSession);
                let request =
                    self.request(node, Request::Write(command), 0, &format!("open {name}"))?;
                self.opening.insert(request, name.clone());
            }
            Line::Fill { node, prefix, count } => {
                for number in 1..=*count {
                    let command = Command::new(put(&format!("{prefix}{number}"), "x", 0)?);
                    self.request(node, Request::Write(command), 0, "")?;
                    self.cluster.deliver();
                }
            }
            Line::Get { node, key, within } => {
                self.request(node, Request::Read, *within, &format!("get {key}"))?;
            }
            Line::Change { node, changes } => {
                let parsed = changes.iter().map(|c| parse_change(c)).collect::<Result<_>>()?;
                self.request(node, Request::Change(parsed), 0, &changes.join(", "))?;
            }
            Line::Transfer { node, to } => {
                self.request(node, Request::Transfer(id(to)?), 0, &format!("transfer to {to}"))?;
            }
            _ => unreachable!("the other lines are run above"),
        }
        Ok(())
    }

    fn request(
        &mut self,
        node: &str,
        request: Request,
        within: u64,
        label: &str,
    ) -> Result<RequestId> {
        let patience_ms = if within == 0 { PATIENCE_MS } else { within };
        let request = self.cluster.request(id(node)?, request, patience_ms);
        self.watcher.label(request, label);
        Ok(request)
    }

    /// Executes a line that only prints.
    fn tell(&self, line: &Line) -> Result<String> {
        let mut output = String::new();
        let cluster = &self.cluster;
        match line {
            Line::Local { node, key } => {
                let machine = cluster.node(id(node)?).machine();
                let log_time = machine.log_time();
                let record =
                    machine.get(KeyRef { keyspace: KEYSPACE, key: key.as_bytes() }, log_time);
                let shown = record.map_or("absent".to_owned(), |record| {
                    let deadline =
                        record.deadline.map_or(String::new(), |d| format!(" until {}", since(d)));
                    format!("{:?}{deadline}", record.value.decode())
                });
                writeln!(output, "{node} at log time {}: {key} is {shown}", since(log_time))?;
            }
            Line::Status { nodes } => {
                for (node, host) in &cluster.hosts {
                    let name = format!("n{}", node.0);
                    if nodes.is_empty() || nodes.contains(&name) {
                        writeln!(output, "{}", show::status(&name, host.node.as_ref()))?;
                    }
                }
            }
            Line::Log { node, from } => {
                let log = cluster.node(id(node)?).log();
                for index in log.first_index().max(*from)..=log.last_index() {
                    writeln!(output, "{}", show::entry(log.entry(index).unwrap()))?;
                }
            }
            Line::Digests => writeln!(output, "{}", show::digests(cluster))?,
            Line::Messages => {
                let lines: Vec<_> = cluster.under_way().map(show_message).collect();
                let lines = if lines.is_empty() { vec!["nothing".to_owned()] } else { lines };
                writeln!(output, "{}", lines.join("\n"))?;
            }
            _ => unreachable!("the other lines are run above"),
        }
        Ok(output)
    }

    /// Parses `SESSION/SEQ/LOW`. Returns None for an empty text.
    fn parse_session(&self, text: &str) -> Result<Option<SessionStamp>> {
        if text.is_empty() {
            return Ok(None);
        }
        let parts: Vec<_> = text.split('/').collect();
        let [name, seq, low] = parts[..] else { return Err("not SESSION/SEQ/LOW".into()) };
        let unknown = SessionId { epoch: EPOCH, index: 0 };
        let session = self.sessions.get(name).copied().unwrap_or(unknown);
        Ok(Some(SessionStamp { session, seq: seq.parse()?, min_retry_seq: low.parse()? }))
    }
}

/// Parses the name of a node, such as `n1`.
fn id(node: &str) -> Result<RaftId> {
    let number = node.strip_prefix('n').ok_or_else(|| format!("no node: {node}"))?;
    Ok(RaftId(number.parse()?))
}

fn pick(from: &str, to: &str, kind: &str) -> Result<Pick> {
    let parse = |node: &str| (!node.is_empty()).then(|| id(node)).transpose();
    Ok(Pick { from: parse(from)?, to: parse(to)?, kind: kind.to_owned() })
}

/// Returns an error if no message was selected, because the script then does not test what it
/// describes.
fn count(count: usize, what: &str) -> Result<String> {
    match count {
        0 => Err(format!("nothing to be {what}").into()),
        count => Ok(format!("{what} {count}\n")),
    }
}

fn parse_change(text: &str) -> Result<MemberChange> {
    match text.split_once(' ') {
        Some(("add", node)) => Ok(MemberChange::AddLearner(member(id(node)?.0))),
        Some(("promote", node)) => Ok(MemberChange::Promote(id(node)?)),
        Some(("demote", node)) => Ok(MemberChange::Demote(id(node)?)),
        Some(("remove", node)) => Ok(MemberChange::Remove(id(node)?)),
        _ => Err(format!("no change: {text}").into()),
    }
}

fn put(key: &str, value: &str, ttl: u64) -> Result<Action> {
    let key = QualifiedKey::new(&Keyspace::new(KEYSPACE).unwrap(), &Key::new(key)?);
    let (value, ttl) = (Encoded::new(&value.into())?, Ttl::from_ms(ttl)?);
    let write = Write::Put { key, value, ttl, condition: Condition::None };
    Ok(Action::Write { write, make_room: false })
}

/// Formats a wall-clock time as the time since the creation of the cluster.
pub fn since(time: UnixMillis) -> String {
    match time.0 {
        0 => "none".to_owned(),
        ms => (i128::from(ms) - i128::from(FOUNDED_MS)).to_string(),
    }
}

pub const KEYSPACE: &str = "scripts";
const PATIENCE_MS: u64 = 5_000;
