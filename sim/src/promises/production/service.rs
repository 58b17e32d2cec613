//! Promises of a cluster whose majority is healthy. `service` checks them.

use super::Promise;

pub(crate) const CLIENTS_ARE_SERVED: Promise = Promise {
    name: "clients are served",
    sentence: "while a majority of the voters runs and can talk, a client is served if any node on its list \
               reaches the leader",
};

pub(crate) const SLOW_IS_NOT_LOST: Promise = Promise {
    name: "slow is not lost",
    sentence: "a slow network causes no election, and carries the data to each node about once",
};

pub(crate) const NODES_BECOME_READY: Promise = Promise {
    name: "nodes become ready",
    sentence: "nodes that can talk form one cluster, and each becomes ready",
};

pub(crate) const MEMBERS_CATCH_UP: Promise = Promise {
    name: "members catch up",
    sentence: "every reachable member catches up and serves a read, whether it votes or not",
};

pub(crate) const ORDERLY_STOP_COSTS_NO_TIMEOUT: Promise = Promise {
    name: "an orderly stop costs no timeout",
    sentence: "a leader that is asked to stop has a successor within one election timeout, and the \
               stop of another node causes no election",
};

pub(crate) const VOTES_ARE_SPREAD: Promise = Promise {
    name: "votes are spread",
    sentence: "while all nodes are ready, the voters cover as many zones as they can",
};

pub(crate) const ROLLOUT_LOSES_NOTHING: Promise = Promise {
    name: "a rollout loses nothing",
    sentence: "an operator who stops a node when the previous one is ready loses no acknowledged write and \
               no majority",
};

pub(crate) const CHANGED_SETTING_HIDES_NOTHING: Promise = Promise {
    name: "a changed setting hides nothing",
    sentence: "after a change of `durable`, a CRDT store refuses calls until its old entries are gone, and \
               a move that is given up loses none",
};

pub(crate) const BACKUP_IS_WHOLE: Promise = Promise {
    name: "a backup is whole",
    sentence: "a backup from a node that has just started has the durable CRDT writes that the node has \
               missed, or fails",
};

pub(crate) const READY_MEANS_SERVING: Promise = Promise {
    name: "ready means serving",
    sentence: "a node that cannot serve its clients stops being ready",
};

pub(crate) const STATUS_ANSWERS: Promise = Promise {
    name: "status answers",
    sentence: "a running node answers /livez and reports its status, whatever its disks and the network do",
};
