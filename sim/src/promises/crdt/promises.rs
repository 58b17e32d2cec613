//! Promises about CRDT replicas. The introduction of [`super`] explains the terms.

use crate::promises::Promise;

pub(in crate::promises) const WRITES_ARE_UNIQUE_AND_ORDERED: Promise = Promise {
    name: "stamps grow",
    sentence: "each write gets a unique timestamp, greater than those of all writes that its \
               replica knows and of all earlier writes of its member; this also holds after a \
               restart, unless the disk was lost",
};
pub(in crate::promises) const REPLICA_MATCHES_RECEIVED_WRITES: Promise = Promise {
    name: "covered write is kept",
    sentence: "a joined replica contains the newest write that it knows of each key, unless it has \
               dropped that write as a tombstone; until a replica loses its data, it never forgets \
               that it has received a write",
};
pub(in crate::promises) const OLD_VALUES_NEVER_RETURN: Promise = Promise {
    name: "nothing comes back",
    sentence: "once the replicas of all members know a write, or one has dropped it as a \
               tombstone, no joined replica returns an older value of the key, until all of them \
               have lost the write",
};
pub(in crate::promises) const NO_DELETE_IS_MISSED: Promise = Promise {
    name: "deletes are known",
    sentence: "a replica drops a tombstone only after every joined replica of a member knows it or \
               a newer write of the key; a replica that joins later must know it too, if another \
               replica was joined throughout",
};
pub(in crate::promises) const REPLICATION_IS_NOT_OVERESTIMATED: Promise = Promise {
    name: "assumed coverage is right",
    sentence: "if a member's replica assumes that all others know a write, every joined replica of \
               a member does know it",
};
pub(crate) const UNJOINED_REPLICA_IGNORES_PUSHES: Promise = Promise {
    name: "unjoined replica ignores pushes",
    sentence: "a replica that has not joined accepts only writes that it has requested",
};
pub(in crate::promises) const NOTHING_FROM_THE_FUTURE: Promise = Promise {
    name: "nothing from the future",
    sentence: "a replica does not accept a write whose timestamp is ahead of its clock by more \
               than the clock bound",
};
pub(in crate::promises) const SAME_WRITES_SAME_VALUES: Promise = Promise {
    name: "equal coverage",
    sentence: "joined replicas that know the same writes contain the same values, apart from those \
               with a deadline",
};
pub(in crate::promises) const ACKNOWLEDGED_WRITE_IS_KEPT: Promise = Promise {
    name: "acknowledged is kept",
    sentence: "a replica knows every write that it has acknowledged, until it loses its data; a \
               durable replica keeps its data when the node crashes",
};
pub(in crate::promises) const READS_OWN_WRITES: Promise = Promise {
    name: "reads own writes",
    sentence: "a client that stays at one replica never reads an older value than it has written or \
               read there",
};
pub(crate) const READS_WHAT_WAS_WRITTEN: Promise = Promise {
    name: "reads what was written",
    sentence: "a read returns only values that were written to its key, with their original \
               timestamp and deadline",
};
pub(in crate::promises) const READS_THE_NEWEST: Promise = Promise {
    name: "reads the newest",
    sentence: "a read returns the newest value of the key that the replica knows, or nothing if \
               the value was deleted or has expired; a clock may be wrong by the clock bound",
};
pub(crate) const NO_INTERNAL_ERRORS: Promise = Promise {
    name: "no alarm",
    sentence: "no replica reports a fault or a divergence, and no node reports a malformed message",
};
pub(crate) const REJECTION_IS_JUSTIFIED: Promise = Promise {
    name: "clocks reject for a reason",
    sentence: "a replica rejects a write because of clocks only if a clock is or was wrong, a delayed \
               message reported an old time, or its reserved range of time is not durable yet",
};
pub(crate) const NO_EARLY_CRDT_EXPIRY: Promise = Promise {
    name: "one clock expires nothing",
    sentence: "a replica that knows other nodes' clocks expires nothing by a time that is more than the \
               clock bound ahead of all of them",
};
pub(crate) const AVAILABLE_AFTER_HEALING: Promise = Promise {
    name: "serves after healing",
    sentence: "every member accepts writes within a time limit after all faults are repaired",
};
pub(crate) const SEEN_AFTER_HEALING: Promise = Promise {
    name: "seen after healing",
    sentence: "every member sees every other one as alive within a time limit after all faults are \
               repaired",
};
pub(in crate::promises) const TOMBSTONES_DROPPED_AFTER_HEALING: Promise = Promise {
    name: "collected after healing",
    sentence: "after all faults are repaired, the replicas drop all tombstones",
};
pub(in crate::promises) const REPLICAS_CONVERGE: Promise = Promise {
    name: "replicas converge",
    sentence: "after all faults are repaired, all replicas contain the same entries, and the \
               surviving write with the greatest timestamp wins; an acknowledged write is lost \
               only if every replica that had it lost its data or was removed",
};
