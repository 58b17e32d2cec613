//! Cluster of three nodes that serves clients, with client sessions.
//!
//! A *place* is the index of a node.

use std::sync::Mutex;

use plimsoll::client::{Client, ClientOptions, WriteResponse};
use plimsoll::entry::{Condition, Key};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Command, CommandResult, QualifiedKey, SessionStamp, Write};
use plimsoll::node::NetworkOptions;
use plimsoll::raft::ClientSession;
use plimsoll::storage_fs::FsDisk;
use plimsoll::value::{Encoded, Value};

use crate::support::nodes::{Nodes, PATIENCE, free_address};
use crate::support::wait::eventually;

/// Nodes and their addresses for clients.
pub struct Cluster {
    pub nodes: Nodes,
    pub clients: Vec<String>,
}

impl Cluster {
    /// Starts three nodes and waits until all are members and one leads.
    pub async fn founded() -> Self {
        Self::of(3).await
    }

    pub async fn of(size: usize) -> Self {
        let nodes = Nodes::places(size, size);
        let clients = (0..size).map(|_| free_address()).collect();
        let mut cluster = Self { nodes, clients };
        for place in 0..size {
            cluster.start(place).await;
        }
        cluster.nodes.wait_for_bootstrap().await;
        cluster
    }

    /// Stops a node without a proper shutdown.
    pub fn kill(&mut self, place: usize) {
        drop(self.nodes.nodes[place].take().expect("it runs"));
    }

    pub async fn start(&mut self, place: usize) {
        // A killed node may still be writing to its disk.
        let folder = self.nodes.data_dir(place);
        eventually("the folder is free", async || FsDisk::open(&folder).ok().map(drop)).await;
        let mut options = self.nodes.options(place);
        let network = options.network.take().unwrap();
        let listen_clients = Some(self.clients[place].clone());
        options.network = Some(NetworkOptions { listen_clients, ..network });
        self.nodes.start_with(place, options).await;
    }

    pub fn options(&self) -> ClientOptions {
        let (addresses, secret) = (self.clients.clone(), self.nodes.secret.clone());
        ClientOptions { addresses, secret, name: "client".into() }
    }

    pub fn client(&self) -> Client {
        Client::new(self.options())
    }

    /// Returns a client that tries the address of this node first.
    pub fn client_from(&self, place: usize) -> Client {
        let mut options = self.options();
        options.addresses.rotate_left(place);
        Client::new(options)
    }
}

/// Client session that numbers its writes.
pub struct Session {
    client: Client,
    numbers: Mutex<ClientSession>,
}

impl Session {
    pub async fn open(client: &Client) -> Self {
        let sent = client.write(Command::new(Action::OpenSession), PATIENCE).await;
        let CommandResult::SessionOpened(id) = sent.answer.unwrap().reply else {
            panic!("a session")
        };
        let mut numbers = ClientSession::new();
        numbers.mark_opened(id);
        Self { client: client.clone(), numbers: Mutex::new(numbers) }
    }

    /// Returns the command for a write, with the next number of the session.
    pub fn stamped(&self, write: Write) -> Command {
        let stamp = self.numbers.lock().unwrap().begin().unwrap();
        Command { session: Some(stamp), action: Action::Write { write, make_room: false } }
    }

    pub async fn send(&self, write: Write) -> WriteResponse {
        let command = self.stamped(write);
        let stamp: SessionStamp = command.session.unwrap();
        let sent = self.client.write(command, PATIENCE).await;
        if sent.answer.is_ok() {
            self.numbers.lock().unwrap().finish(stamp);
        }
        sent
    }

    pub async fn write(&self, write: Write) -> CommandResult {
        self.send(write).await.answer.unwrap().reply
    }
}

pub fn keyspace() -> Keyspace {
    Keyspace::new("app").unwrap()
}

pub fn key(name: &str) -> QualifiedKey {
    QualifiedKey::new(&keyspace(), &Key::new(name).unwrap())
}

pub fn put(name: &str, value: &str) -> Write {
    put_if(name, value, Condition::None)
}

pub fn put_if(name: &str, value: &str, condition: Condition) -> Write {
    let value = Encoded::new(&Value::from(value)).unwrap();
    Write::Put { key: key(name), value, ttl: None, condition }
}

pub fn delete(name: &str) -> Write {
    Write::Delete { key: key(name), if_version: None }
}
