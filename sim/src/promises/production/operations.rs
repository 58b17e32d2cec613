//! Promises to an operator. `run/operations.rs` and `durability.rs` check them.

use super::Promise;

pub(crate) const LEADER_HANDS_OVER: Promise = Promise {
    name: "leader hands over",
    sentence: "while the leader is stopped, no write to another node fails or waits for an election timeout",
};

pub(crate) const WATCHES_LEAVE_A_STALLED_NODE: Promise = Promise {
    name: "watches leave a stalled node",
    sentence: "a client receives changes even if the disk of its first node hangs",
};

pub(crate) const TOKENS_OUTLIVE_A_RESTORE: Promise = Promise {
    name: "tokens outlive a restore",
    sentence: "a restored cluster continues above all revisions of the old one",
};

pub(crate) const DURABLE_BEFORE_VISIBLE: Promise = Promise {
    name: "durable before visible",
    sentence: "an applied entry and an acknowledged write would survive a power failure at that moment",
};

pub(crate) const WRITES_NEED_NO_TIMER: Promise = Promise {
    name: "writes need no timer",
    sentence: "in a healthy cluster, a write reaches a follower's watch without waiting for a heartbeat",
};

pub(crate) const READY_AFTER_COPYING: Promise = Promise {
    name: "ready after copying",
    sentence: "a node is not ready while it still has to copy CRDT data from a member within reach",
};

pub(crate) const READY_WITHOUT_A_SOURCE: Promise = Promise {
    name: "ready without a source",
    sentence: "a node becomes ready when no member within reach has CRDT data that it lacks",
};

pub(crate) const STOP_PASSES_WRITES_ON: Promise = Promise {
    name: "stop passes writes on",
    sentence: "a node that stops passes its CRDT writes on to a member within reach, or says how many remain",
};

pub(crate) const CONFIRMED_WRITES_HAVE_ARRIVED: Promise = Promise {
    name: "confirmed writes have arrived",
    sentence: "a node that confirms the CRDT writes of a member to `member remove` has all of them",
};

pub(crate) const REMOVAL_KEEPS_DURABLE_WRITES: Promise = Promise {
    name: "removal keeps durable writes",
    sentence: "a member that may have the only copy of durable CRDT writes stays, until the operator accepts their loss",
};
