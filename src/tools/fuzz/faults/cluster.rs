//! Faults that use the protocol of a Plimsoll cluster. They test the retries of its client.

use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::adapters::transport::{self, Connection, Greeting, Role, Secret, TransportError};
use crate::core::kv::{Action, Command};
use crate::core::raft::{Failure, FailureReason};
use crate::core::types::error::Result;
use crate::core::types::limits::CLIENT_SESSIONS_MAX;
use crate::network::client::{Client, ClientOptions};
use crate::network::protocol::{ClientFrame, ClientResponse, NodeFrame};
use crate::tools::fuzz::driver::{CONNECT_TIMEOUT, START_TIMEOUT};

/// Opens so many client sessions that the cluster evicts all older ones.
pub async fn evict_sessions(options: &ClientOptions) -> Result<()> {
    let client = Client::new(options.clone());
    let mut requests = JoinSet::new();
    for _ in 0..CLIENT_SESSIONS_MAX {
        let client = client.clone();
        let command = Command::new(Action::OpenSession);
        requests.spawn(async move { client.write(command, START_TIMEOUT).await.answer });
    }
    for answer in requests.join_all().await {
        answer.map_err(|failure| failure.to_error().context("--faults eviction"))?;
    }
    Ok(())
}

/// Serves a client like a node with too many waiting requests: rejects each request without effect.
pub async fn reject_requests(client: TcpStream, secret: &Secret) -> Result<(), TransportError> {
    let name = "overloaded node".to_owned();
    let greeting =
        Greeting { role: Role::Peer, cluster: None, id: None, name, address: String::new() };
    let Connection { mut sender, mut receiver, .. } =
        transport::accept(client, secret, &greeting, CONNECT_TIMEOUT).await?;
    while let Some(frame) = receiver.receive().await? {
        if let Ok(ClientFrame::Request { id, .. }) = ClientFrame::decode(frame) {
            let response = ClientResponse::Failed(Failure::without_effect(FailureReason::Busy));
            sender.push(&NodeFrame::Response { id, response }.encode())?;
            sender.flush().await?;
        }
    }
    Ok(())
}
