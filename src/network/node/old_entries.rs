//! The errors of a CRDT store that has left entries in the other replica. Each names the way out.

use crate::core::crdt::{LeftBehind, MoveState};
use crate::core::gossip::ReplicaKind;
use crate::core::types::error::Error;

/// Returns the error for a call on a store in the replica `kind`, which has left entries behind.
pub(super) fn old_data_error(kind: ReplicaKind, namespace: &str, left: &LeftBehind) -> Error {
    let old = store_name(kind.other(), namespace);
    let new = store_name(kind, namespace);
    let setting = setting_of(kind);
    let copy = format!("`plimsoll copy {old} {new}`");
    let drop = drop_command(&old);
    let problem = if left.is_store_empty() {
        format!(
            "the namespace {namespace} now has {setting}, but has entries in {old}; move them with \
             {copy}, or drop them with {drop}; they are outdated only if the store has been used \
             with {setting} since it wrote them"
        )
    } else {
        format!(
            "the namespace {namespace} has {setting}, but has entries in {old} too; if the store \
             has been used with {setting} since they were copied, drop them with {drop}; to finish \
             an interrupted move, run {copy}"
        )
    };
    let message = format!("{problem}; add --cluster or --folder, while the nodes run");
    Error::invalid(message).with_detail("reason", "old_data")
}

/// Returns the error for an operator's listing of that store. Its reason tells `plimsoll copy` what to do.
pub(super) fn move_state_error(kind: ReplicaKind, namespace: &str, left: &LeftBehind) -> Error {
    let old = store_name(kind.other(), namespace);
    let new = store_name(kind, namespace);
    let drop_old = drop_command(&old);
    match left.move_state() {
        MoveState::Unfinished => old_data_error(kind, namespace, left),
        MoveState::Copied => Error::invalid(format!(
            "{new} has a copy of each entry in {old}, and serves when those are gone; drop them \
             with {drop_old}"
        ))
        .with_detail("reason", "old_data_copied"),
        MoveState::Mixed => Error::invalid(format!(
            "{new} has entries that differ from those in {old}, and a copy would mix them; if the \
             entries in {old} are outdated or an unfinished copy, drop them with {drop_old}; if \
             those in {new} are outdated, return to {}, drop them with {}, and change the setting \
             again",
            setting_of(kind.other()),
            drop_command(&new)
        ))
        .with_detail("reason", "old_data_differs"),
    }
}

/// Returns the error for that listing while other members may have durable entries that a move would lose.
pub(super) fn members_ahead_error(namespace: &str, members: &str) -> Error {
    let old = store_name(ReplicaKind::Durable, namespace);
    let new = store_name(ReplicaKind::Volatile, namespace);
    Error::invalid(format!(
        "the namespace {namespace} has entries in {old}, and {members} may have writes to them \
         that this node lacks; start each missing member and wait until it is ready, or give it \
         up with `plimsoll member remove NAME`, and then run `plimsoll copy {old} {new}`"
    ))
    .with_detail("reason", "old_data_away")
}

/// Returns the error for a call that expects the store in the replica `kind`, where it has left entries.
///
/// It names no move, because a node that has just started may not have heard of a change yet.
pub(super) fn unused_replica_error(kind: ReplicaKind, namespace: &str) -> Error {
    let message = format!(
        "the namespace {namespace} has {} as far as this node knows, but has entries in {}; write \
         the same in all configurations, and start all nodes",
        setting_of(kind.other()),
        store_name(kind, namespace)
    );
    Error::invalid(message).with_detail("reason", "old_data")
}

fn drop_command(store: &str) -> String {
    format!("`plimsoll delete {store} --prefix '' --yes`")
}

/// Returns the name under which the command line finds a namespace in a replica.
pub(super) fn store_name(kind: ReplicaKind, namespace: &str) -> String {
    match kind {
        ReplicaKind::Durable => format!("crdt-durable:{namespace}"),
        ReplicaKind::Volatile => format!("crdt:{namespace}"),
    }
}

pub(super) const fn setting_of(kind: ReplicaKind) -> &'static str {
    match kind {
        ReplicaKind::Durable => "durable: true",
        ReplicaKind::Volatile => "durable: false",
    }
}
