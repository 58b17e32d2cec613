//! Promises to a program that embeds the engine. Checked in the folder `programs`.
//!
//! The checks tolerate the exceptions that the manual states, such as late expiry after a wrong
//! clock. They also allow a read to find an expired entry while a disk hangs. Until a cluster has
//! applied its first exact deadline, they allow an update to postpone a deadline, or to shorten it
//! by up to 1.5 s.

use super::Promise;

pub(crate) const PROGRAMS_ARE_SERVED: Promise = Promise {
    name: "programs are served",
    sentence: "without a fault that concerns it, a program's calls succeed, and it gets and keeps a free lock",
};

pub(crate) const CALLS_END: Promise =
    Promise { name: "calls end", sentence: "each call of a program returns, also during a fault" };

pub(crate) const EXECUTED_ONCE: Promise = Promise {
    name: "executed once",
    sentence: "a write that succeeds is executed once, one in doubt at most once, and one that fails never",
};

pub(crate) const POSITION_IS_RIGHT: Promise = Promise {
    name: "position is right",
    sentence: "a read returns what the store had at the position that it names",
};

pub(crate) const SCAN_IS_ONE_MOMENT: Promise = Promise {
    name: "scan is one moment",
    sentence: "a scan that reaches its end has returned the entries of one revision, which includes all earlier writes",
};

pub(crate) const DEADLINE_IS_REPORTED: Promise = Promise {
    name: "deadline is reported",
    sentence: "`expires_at` is the time of day at which the time to live ends",
};

pub(crate) const WATCH_MISSES_NOTHING: Promise = Promise {
    name: "watch misses nothing",
    sentence: "a watch delivers each change of its keys once and in order",
};

pub(crate) const WATCH_GOES_ON: Promise = Promise {
    name: "watch goes on",
    sentence: "a watch ends only with its engine, on a node that is stuck, or if a fault or its reader has left it behind the kept changes",
};

pub(crate) const LOCK_FOLLOWS_ITS_ENTRY: Promise = Promise {
    name: "lock follows its entry",
    sentence: "a lock ends before its entry expires, and its holder soon learns of any loss",
};

pub(crate) const RELEASE_SPARES_OTHERS: Promise = Promise {
    name: "release spares others",
    sentence: "the release of a lock deletes only the entry of its holder",
};

pub(crate) const WRITES_ARE_READ: Promise = Promise {
    name: "writes are read",
    sentence: "each way to read a Raft store shows the last write of a key, with its shape",
};

pub(crate) const REPLICA_KEEPS_WRITES: Promise = Promise {
    name: "replica keeps writes",
    sentence: "the programs of a folder read each other's acknowledged CRDT writes, and no rejected ones",
};

pub(crate) const LATER_WRITE_WINS: Promise = Promise {
    name: "later write wins",
    sentence: "after a partition, all programs read the later of two CRDT writes, also if it is a delete",
};

pub(crate) const CLOSE_FREES_EVERYTHING: Promise = Promise {
    name: "close frees everything",
    sentence: "an engine that has ended keeps no lock and no file",
};

pub(crate) const LOST_FOLDER_IS_NOTICED: Promise = Promise {
    name: "lost folder is noticed",
    sentence: "while the data folder is gone, the calls of a program that has written fail, and create no new one",
};

pub(crate) const FULL_STORE_LIVES: Promise = Promise {
    name: "full store lives",
    sentence: "a store rejects the data beyond its quota, and goes on with reads, deletes, expiry and locks",
};
