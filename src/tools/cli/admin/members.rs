//! `plimsoll member`: lists the members of a cluster, or changes the membership.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::Instant;

use super::{TIMEOUT, client_of};
use crate::core::gossip::ReplicaKind;
use crate::core::raft::{Member, MemberChange, RaftId};
use crate::core::types::error::{Error, Outcome, Result};
use crate::network::client::Client;
use crate::network::node::{describe_risk, word_for};
use crate::network::protocol::{ClientRequest, ClientResponse, MemberStatus, Phase};
use crate::tools::cli::Exit;
use crate::tools::cli::args::{MemberArgs, MemberCommand};
use crate::tools::cli::output::{say, table, warning};

/// Runs `plimsoll member`.
pub async fn member(args: MemberArgs) -> Result<Exit> {
    let client = client_of(&args.cluster, args.cluster.addresses())?;
    let status = newest_status(&client).await?;
    if let Some(message) = no_change_message(&status, &args.command)? {
        say!("{message}");
        return Ok(Exit::Done);
    }
    let find = |named: &str| find(&status, named);
    let change = match args.command {
        MemberCommand::List => {
            let rows = status.members.values().map(|member| member_row(&status, member));
            table(&["ID", "NAME", "ADDRESS", "ROLE", "DOMAIN", "UNREACHABLE"], rows.collect());
            return Ok(Exit::Done);
        }
        MemberCommand::Add { id, name, address } => {
            MemberChange::AddLearner(Member { id: parse_id(&id)?, name, address })
        }
        MemberCommand::Promote { member } => MemberChange::Promote(find(&member)?),
        MemberCommand::Demote { member } => MemberChange::Demote(find(&member)?),
        MemberCommand::Remove { member, accept_loss } => {
            return remove(&client, &status, find(&member)?, accept_loss).await;
        }
        MemberCommand::TransferLeader { member } => {
            let to = find(&member)?;
            client.transfer(to, TIMEOUT).await?;
            return wait_for_leader(&client, to).await;
        }
    };
    client.change(vec![change.clone()], TIMEOUT).await?;
    if let MemberChange::Demote(_) = change {
        warning(
            "the leader promotes this member again whenever it needs a voter; to prevent that, \
             set raft.eligible to false on that node",
        );
    }
    say!("done");
    Ok(Exit::Done)
}

/// Returns the status of a node with a leader, or else of the node that knows the newest members.
async fn newest_status(client: &Client) -> Result<Box<MemberStatus>> {
    client.prefer_serving_node().await;
    let mut statuses = Vec::new();
    if let Phase::Member(status) = client.status(TIMEOUT).await?.phase {
        if is_current(&status) {
            return Ok(status);
        }
        statuses.push(status);
    }

    // Without a leader, the client may be connected to any node, even to one with an empty folder.
    statuses.extend(status_of_each_node(client).await);
    statuses.retain(|status| !status.members.is_empty());
    let newest = statuses.into_iter().max_by_key(|status| {
        (is_current(status), !status.refuses_calls(), !status.raft.is_removed, status.raft.applied)
    });
    newest.ok_or_else(|| Error::unavailable("the node belongs to no cluster yet"))
}

/// Returns true if a node follows a leader, and so hears of each change of the members.
fn is_current(status: &MemberStatus) -> bool {
    let has_members = !status.members.is_empty();
    has_members
        && status.raft.leader.is_some()
        && !status.raft.is_removed
        && !status.refuses_calls()
}

async fn status_of_each_node(client: &Client) -> Vec<Box<MemberStatus>> {
    let mut statuses = Vec::new();
    for (_, response) in client.ask_each_node(&ClientRequest::Status, TIMEOUT).await {
        if let Some(ClientResponse::Status(status)) = response
            && let Phase::Member(member) = status.phase
        {
            statuses.push(member);
        }
    }
    statuses
}

/// Removes a member, and warns unless another node confirms that it has the member's CRDT writes.
async fn remove(
    client: &Client,
    before: &MemberStatus,
    id: RaftId,
    accepts_loss: bool,
) -> Result<Exit> {
    if !accepts_loss && runs_after_its_farewell(client, id).await {
        return Err(Error::invalid(describe_risk(&word_for(&before.members, id))));
    }
    if let Err(error) = request_removal(client, id, accepts_loss).await {
        // The response may be lost with the removed node. A second command would not find the
        // member any more, so this one has to warn.
        let shows_removal = |status: &MemberStatus| match status.raft.id == id {
            true => status.raft.is_removed,
            false => status.raft.applied > before.raft.applied && !status.members.contains_key(&id),
        };
        // Once the loss is accepted, a replacement that has waited may also be faster.
        let is_removed = (accepts_loss || error.outcome() == Some(Outcome::Unknown))
            && status_of_each_node(client).await.iter().any(|status| shows_removal(status));
        if !is_removed {
            return Err(error);
        }
    }

    // A running node reports its last writes only when it has learned of its removal.
    let may_run = before.member_states.get(&id).is_some_and(|state| state.unreachable_ms.is_none());
    let deadline = Instant::now() + if may_run { TIMEOUT } else { Duration::ZERO };
    while !are_writes_confirmed(client, id).await {
        if Instant::now() >= deadline {
            warning(&format!(
                "nobody can confirm that the other members have all CRDT writes of {}. Stop that \
                 node and keep its data folder: `plimsoll export --folder FOLDER \
                 crdt-durable:NAMESPACE` reads a durable store from it. Compare that stale export \
                 with the live store, and write only what is missing. Never import it whole, \
                 because that would overwrite newer values and revive deleted keys",
                before.members[&id].name
            ));
            break;
        }
        tokio::time::sleep(CONFIRMATION_PERIOD).await;
    }
    say!("done");
    Ok(Exit::Done)
}

/// Asks for a removal. Accepts the loss of writes only if the leader finds no way without it.
async fn request_removal(client: &Client, id: RaftId, accepts_loss: bool) -> Result<u64> {
    let is_refusal = |error: &Error| error.detail("reason") == Some(&"unconfirmed_writes".into());
    let mut result = client.change(vec![MemberChange::Remove(id)], TIMEOUT).await;
    let deadline = Instant::now() + TIMEOUT;
    while accepts_loss && result.as_ref().is_err_and(is_refusal) && Instant::now() < deadline {
        client.accept_loss(id, TIMEOUT).await?;
        tokio::time::sleep(CONFIRMATION_PERIOD).await;
        result = client.change(vec![MemberChange::Remove(id)], TIMEOUT).await;
    }
    result
}

/// Returns true if a member has started again where only clients reach it, and has durable entries.
///
/// The other members then still trust its farewell.
async fn runs_after_its_farewell(client: &Client, id: RaftId) -> bool {
    let question = ClientRequest::HasWritesOf(id);
    let (answers, statuses) = tokio::join!(
        client.ask_each_node(&question, TIMEOUT),
        client.ask_each_node(&ClientRequest::Status, TIMEOUT)
    );
    let is_trusted = answers.iter().any(|(_, answer)| *answer == Some(ClientResponse::Has(true)));
    let runs = statuses.iter().any(|(_, response)| {
        let Some(ClientResponse::Status(status)) = response else { return false };
        let durable =
            status.crdt.as_ref().and_then(|crdt| crdt.replicas.get(&ReplicaKind::Durable));
        durable.is_some_and(|replica| {
            replica.status.author.member.0 == id.0 && replica.status.registers > 0
        })
    });
    is_trusted && runs
}

/// Returns true if a removed member accepts no more CRDT writes, and another node has all of them.
async fn are_writes_confirmed(client: &Client, id: RaftId) -> bool {
    let question = ClientRequest::HasWritesOf(id);
    let (answers, may_accept_writes) =
        tokio::join!(client.ask_each_node(&question, TIMEOUT), may_accept_writes(client, id));
    let is_confirmed = answers.iter().any(|(_, answer)| *answer == Some(ClientResponse::Has(true)));
    is_confirmed && !may_accept_writes
}

/// Returns true if a member may have started again since its stop, where no other member hears it.
async fn may_accept_writes(client: &Client, id: RaftId) -> bool {
    let mut silent_addresses = Vec::new();
    for (address, response) in client.ask_each_node(&ClientRequest::Status, TIMEOUT).await {
        let Some(ClientResponse::Status(status)) = response else {
            silent_addresses.push(address);
            continue;
        };
        if let Phase::Member(member) = status.phase
            && member.raft.id == id
        {
            return !member.raft.is_removed;
        }
    }

    // Any silent address may be that of the member. Only a refused connection shows that no node runs.
    for address in silent_addresses {
        let attempt = tokio::time::timeout(TIMEOUT, TcpStream::connect(address)).await;
        if !matches!(attempt, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused) {
            return true;
        }
    }
    false
}

/// Returns a message such as "n1 is a voter already" if a command has nothing to change.
///
/// The client checks this first, because the leader's rejection would be ambiguous: an earlier
/// attempt of the same request may have made the change.
fn no_change_message(status: &MemberStatus, command: &MemberCommand) -> Result<Option<String>> {
    let is_voter = |member: &str| find(status, member).map(|id| status.raft.voters.contains(&id));
    Ok(match command {
        MemberCommand::Promote { member } if is_voter(member)? => {
            Some(format!("{member} is a voter already"))
        }
        MemberCommand::Demote { member } if !is_voter(member)? => {
            Some(format!("{member} is not a voter"))
        }
        MemberCommand::Add { id, name, address } => match status.members.get(&parse_id(id)?) {
            Some(member) if member.name == *name && member.address == *address => {
                Some(format!("{name} is a member already"))
            }
            Some(Member { name, address, .. }) => {
                return Err(Error::invalid(format!(
                    "the id {id} belongs to the member {name} at {address}; use another id"
                )));
            }
            None => None,
        },
        _ => None,
    })
}

/// Returns the table row of a member, as the responding node sees it.
fn member_row(status: &MemberStatus, member: &Member) -> Vec<String> {
    let state = status.member_states.get(&member.id);
    let assigned_role = state.map_or("learner", |state| state.role.as_str());
    let role = if status.raft.leader == Some(member.id) { "leader" } else { assigned_role };
    let failure_domain = state.and_then(|state| state.failure_domain.clone());
    let unreachable_ms = state.and_then(|state| state.unreachable_ms);
    vec![
        member.id.to_string(),
        member.name.clone(),
        member.address.clone(),
        role.to_owned(),
        failure_domain.unwrap_or_default(),
        unreachable_ms.map_or(String::new(), |ms| format!("{}s", ms / 1_000)),
    ]
}

/// Waits until a member is the leader.
async fn wait_for_leader(client: &Client, member: RaftId) -> Result<Exit> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if let Phase::Member(status) = client.status(TIMEOUT).await?.phase
            && status.raft.leader == Some(member)
        {
            say!("done");
            return Ok(Exit::Done);
        }
        tokio::time::sleep(CHECK_PERIOD).await;
    }
    Err(Error::timeout("the member did not become leader in time; the old leader continues"))
}

/// Returns the member with this name or id.
fn find(status: &MemberStatus, named: &str) -> Result<RaftId> {
    let matches = |member: &&Member| member.name == named || member.id.to_string() == named;
    let mut found = status.members.values().filter(matches);
    match (found.next(), found.next()) {
        (Some(member), None) => Ok(member.id),
        (Some(_), Some(_)) => {
            Err(Error::invalid(format!("several members have the name {named:?}: write the id")))
        }
        (None, _) => {
            let names: Vec<_> = status.members.values().map(|member| &*member.name).collect();
            let names = names.join(", ");
            Err(Error::invalid(format!("there is no member {named:?}; the members are {names}")))
        }
    }
}

fn parse_id(text: &str) -> Result<RaftId> {
    match u64::from_str_radix(text, 16) {
        Ok(id) if id > 0 => Ok(RaftId(id)),
        _ => Err(Error::invalid(format!("{text:?} is not a member id; write 16 hex digits"))),
    }
}

/// Time between two checks for the new leader.
const CHECK_PERIOD: Duration = Duration::from_millis(50);
/// Time between two requests to confirm the writes of a removed member.
const CONFIRMATION_PERIOD: Duration = Duration::from_millis(200);
