//! Abstract state of one node, and the rules that need no other node: votes, logs and the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::rule;
use crate::core::raft::steps::log::{AbstractLog, EntryId};
use crate::core::raft::steps::step::Saved;
use crate::core::raft::{RaftId, RequestId};

/// Result of checking a step. The error is the rule that forbids the step.
pub(super) type Verdict<T = ()> = Result<T, &'static str>;

const WRITES_OWN_COMMIT: &str = "a node writes only a commit index that it has reached";

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct AbstractNode {
    pub role: Role,
    pub memory: State,
    /// State that survives a crash.
    pub disk: State,
    /// Writes that are not durable yet, oldest first.
    pub unsynced: VecDeque<Write>,
    pub applied: u64,
    /// Index of the newest snapshot that the node has accepted and not installed yet.
    pub uninstalled_snapshot: Option<u64>,
    /// Waiting reads, each with the cluster's commit index at its start.
    pub reads: BTreeMap<RequestId, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Role {
    #[default]
    Follower,
    Candidate {
        votes: BTreeSet<RaftId>,
    },
    Leader {
        /// Highest index that each follower has acknowledged in this term.
        acknowledged: BTreeMap<RaftId, u64>,
        /// Index of the last entry of this term that a majority has had on disk, or 0. The leader may commit up to it.
        replicated: u64,
    },
}

/// State that a node keeps both in memory and on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub term: u64,
    pub vote: Option<RaftId>,
    pub commit: u64,
    pub log: AbstractLog,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Write {
    /// Content of the disk after the write.
    result: State,
    /// Last log index that the write leaves intact, even if a crash interrupts it.
    intact: u64,
}

impl State {
    /// Returns this state with `saved` written over it. A snapshot becomes the prefix of `committed` that it covers.
    fn after(&self, saved: &Saved, committed: &AbstractLog) -> Verdict<Self> {
        let mut log = match saved.snapshot {
            Some(snapshot) => log_of_snapshot(snapshot, committed)?,
            None => self.log.clone(),
        };
        log.overwrite(&saved.entries)?;
        Ok(Self { term: saved.term, vote: saved.vote, commit: saved.commit, log })
    }

    /// Returns true if this state has a later term, or has `term` and the vote for `candidate`, if one is given.
    pub fn keeps_vote(&self, term: u64, candidate: Option<RaftId>) -> bool {
        self.term > term || self.term == term && (candidate.is_none() || self.vote == candidate)
    }
}

impl AbstractNode {
    /// Returns the content of the disk once all writes are durable.
    pub fn written(&self) -> &State {
        self.unsynced.back().map_or(&self.disk, |write| &write.result)
    }

    /// Returns the node's commit index, which after a restart is at first only on its disk.
    pub fn known_commit(&self) -> u64 {
        self.memory.commit.max(self.disk.commit)
    }

    /// Returns the index whose configuration the node uses: that of its newest snapshot or entry.
    pub fn configured_index(&self) -> u64 {
        self.uninstalled_snapshot.unwrap_or(self.applied)
    }

    /// Returns a node after its first start, at which it may bring a snapshot and a term.
    pub fn first_start(recovered: &Saved, committed: &AbstractLog) -> Verdict<Self> {
        let found = State::default().after(recovered, committed)?;
        let snapshot = recovered.snapshot.unwrap_or_default();
        require(
            recovered.entries.is_empty() && found.vote.is_none() && found.commit <= snapshot.index,
            "a new node has no vote, and no entries or commits after its snapshot",
        )?;
        Self::with_disk(found, snapshot)
    }

    pub fn restart(&mut self, recovered: &Saved, committed: &AbstractLog) -> Verdict {
        let found = State::default().after(recovered, committed)?;
        let snapshot = recovered.snapshot.unwrap_or_default();
        self.check_nothing_is_lost(&found)?;
        self.check_nothing_is_invented(&found, snapshot)?;
        *self = Self::with_disk(found, snapshot)?;
        Ok(())
    }

    fn with_disk(disk: State, snapshot: EntryId) -> Verdict<Self> {
        require(disk.log.last().term <= disk.term, "a restart finds no entry of a later term")?;

        // The node commits and applies the entries after its snapshot again, in steps of their own.
        let memory = State { commit: snapshot.index, ..disk.clone() };
        Ok(Self { memory, disk, applied: snapshot.index, ..Self::default() })
    }

    fn check_nothing_is_lost(&self, found: &State) -> Verdict {
        let disk = &self.disk;
        require(
            found.keeps_vote(disk.term, disk.vote) && found.commit >= disk.commit,
            "a restart keeps the durable term, vote and commit index",
        )?;

        let intact =
            self.unsynced.iter().map(|write| write.intact).fold(disk.log.last().index, u64::min);
        require(found.log.common_length(&disk.log) >= intact, "a restart keeps durable entries")
    }

    fn check_nothing_is_invented(&self, found: &State, snapshot: EntryId) -> Verdict {
        let unsynced = self.unsynced.iter().map(|write| &write.result);
        let mut written = unsynced.chain([&self.disk]);
        require(
            written.clone().any(|state| found.log.is_prefix_of(&state.log)),
            rule::FINDS_WRITTEN_ENTRIES,
        )?;

        // A node saves a received snapshot before the rest of the write, and then takes its term.
        let is_from_snapshot = found.term == snapshot.term && found.vote.is_none();
        let has_term_and_vote =
            |state: &State| state.term == found.term && state.vote == found.vote;
        require(
            is_from_snapshot || written.any(has_term_and_vote),
            "a restart finds only a term and a vote that the node has written",
        )?;

        // A snapshot that the node has taken itself is no write, and can raise the commit index.
        let highest_saved = self.written().commit.max(snapshot.index.min(self.applied));
        let highest_known = self.known_commit().min(found.log.common_length(&self.memory.log));
        require(
            found.commit.max(snapshot.index) <= highest_saved.min(highest_known)
                && snapshot.index <= self.configured_index(),
            "a restart finds only commits that the node has saved",
        )
    }

    pub fn write(&mut self, saved: &Saved, committed: &AbstractLog) -> Verdict {
        let result = self.written().after(saved, committed)?;
        let memory = &self.memory;
        require(
            (result.term, result.vote) == (memory.term, memory.vote)
                && result.log.is_prefix_of(&memory.log),
            "a node writes the term, vote and entries that it has in memory",
        )?;
        let before = self.written();
        require(
            result.log.last().index >= before.log.common_length(&memory.log)
                && result.commit >= before.commit,
            "a write keeps the commit index, and the entries that the node still has",
        )?;
        require(result.commit <= result.log.last().index, WRITES_OWN_COMMIT)?;

        let intact = result.log.common_length(&before.log);
        self.unsynced.push_back(Write { result, intact });
        Ok(())
    }

    pub fn sync(&mut self) -> Verdict {
        let write = self.unsynced.pop_front().ok_or("a sync follows a write")?;

        // The step that commits may follow the write within one input, but not the sync.
        require(write.result.commit <= self.known_commit(), WRITES_OWN_COMMIT)?;
        self.disk = write.result;
        Ok(())
    }

    pub fn enter_term(&mut self, term: u64) -> Verdict {
        require(term > self.memory.term, "a node's term only grows")?;
        self.memory.term = term;
        self.memory.vote = None;
        self.role = Role::Follower;
        Ok(())
    }

    pub fn request_vote(&self, own_id: RaftId, term: u64, last: EntryId) -> Verdict {
        // The candidate's vote for itself must be durable, like any other vote.
        self.grant_vote(own_id, term)?;

        // The node sends the request only after a sync, so the campaign may have ended meanwhile.
        let is_campaigning =
            term == self.memory.term && matches!(self.role, Role::Candidate { .. });
        require(!is_campaigning || last == self.memory.log.last(), rule::REPORTS_LAST_ENTRY)
    }

    pub fn vote(&mut self, candidate: Option<RaftId>, last: Option<EntryId>) -> Verdict {
        require(self.memory.vote.is_none(), "a node votes once in a term")?;
        let theirs = last.ok_or(rule::VOTES_ON_REQUEST)?;
        let ours = self.memory.log.last();
        require(
            (theirs.term, theirs.index) >= (ours.term, ours.index),
            "a node votes only for a log that is at least as up to date as its own",
        )?;
        self.memory.vote = candidate;
        Ok(())
    }

    pub fn grant_vote(&self, candidate: RaftId, term: u64) -> Verdict {
        require(self.disk.keeps_vote(term, Some(candidate)), "a vote is durable before it is sent")
    }

    pub fn send(&self, term: u64) -> Verdict {
        require(self.disk.term >= term, "a term is durable before a message carries it")
    }

    pub fn append(&mut self, previous: EntryId, last: EntryId) -> Verdict {
        require(matches!(self.role, Role::Leader { .. }), "only a leader creates entries")?;
        require(
            previous == self.memory.log.last()
                && last.index > previous.index
                && last.term == self.memory.term,
            "a leader only appends, and only entries of its term",
        )?;
        self.memory.log.extend_to(last);
        Ok(())
    }

    pub fn send_entries(
        &self,
        own_id: RaftId,
        term: u64,
        (previous, entries): (EntryId, &[EntryId]),
        commit: u64,
    ) -> Verdict {
        self.send(term)?;
        require(commit <= self.memory.commit, rule::ANNOUNCES_COMMITTED)?;
        require(
            entries.iter().zip(previous.index + 1..).all(|(entry, index)| entry.index == index),
            "a leader sends consecutive entries",
        )?;

        // The message may have waited for the disk while the leader stepped down. In a later term,
        // the entries may even be gone from its log.
        let State { term: own_term, vote, log, .. } = &self.memory;
        if term < *own_term {
            return Ok(());
        }
        let has_led = *vote == Some(own_id) && log.last().term == term;
        require(has_led || matches!(self.role, Role::Leader { .. }), rule::ONLY_LEADER_SENDS)?;
        require(
            log.contains(previous) && entries.iter().all(|entry| log.contains(*entry)),
            rule::SENDS_OWN_LOG,
        )
    }

    pub fn accept(
        &mut self,
        term: u64,
        (previous, entries): (EntryId, &[EntryId]),
        last: EntryId,
    ) -> Verdict {
        let commit = self.known_commit();
        let State { term: own_term, log, .. } = &mut self.memory;
        require(self.role == Role::Follower && term == *own_term, rule::FOLLOWS_OWN_TERM)?;
        require(entries.iter().all(|entry| entry.term <= term), rule::FOLLOWS_OWN_TERM)?;
        require(log.contains(previous), "a follower accepts only entries that continue its log")?;

        if let Some(first_new) = entries.iter().position(|entry| !log.contains(*entry)) {
            require(entries[first_new].index > commit, "a committed entry is never replaced")?;
            log.overwrite(&entries[first_new..])?;
        }
        require(log.last() == last, "a follower removes only entries that conflict with new ones")
    }

    pub fn restore(&mut self, snapshot: EntryId, committed: &AbstractLog) -> Verdict {
        require(
            self.role == Role::Follower
                && snapshot.index > self.known_commit()
                && !self.memory.log.contains(snapshot),
            "a snapshot replaces only the log of a follower that lacks its last entry",
        )?;
        self.memory.log = log_of_snapshot(snapshot, committed)?;
        require(snapshot.term <= self.memory.term, rule::FOLLOWS_OWN_TERM)?;
        self.memory.commit = snapshot.index;
        self.uninstalled_snapshot = Some(snapshot.index);
        Ok(())
    }

    pub fn acknowledge(&self, term: u64, index: u64) -> Verdict {
        self.send(term)?;

        // A later leader may have replaced the entries while the message waited for the disk. The
        // earlier leader then cannot have a majority for them, which `RaftSpec` checks at a commit.
        let is_durable = if term == self.memory.term {
            self.memory.log.entry(index).is_some_and(|entry| self.disk.log.contains(entry))
        } else {
            term < self.disk.term || index <= self.disk.log.last().index
        };
        require(is_durable, rule::ACKNOWLEDGES_DURABLE)
    }

    pub fn install(&mut self, index: u64) -> Verdict {
        let is_durable = self.memory.log.common_length(&self.disk.log) >= index;
        let is_accepted = Some(index) <= self.uninstalled_snapshot;
        require(index > self.applied && is_accepted && is_durable, rule::INSTALLS_ACCEPTED)?;
        self.applied = index;
        self.uninstalled_snapshot.take_if(|newest| *newest == index);
        Ok(())
    }

    pub fn answer_read(&mut self, request: RequestId, index: u64) -> Verdict {
        let committed_at_start = self.reads.remove(&request).ok_or("only a waiting read ends")?;
        require(index <= self.applied, "a read sees only applied entries")?;
        require(
            index >= committed_at_start,
            "a read sees every entry that was committed before the read began",
        )
    }
}

pub(super) const fn require(holds: bool, rule: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(rule) }
}

fn log_of_snapshot(snapshot: EntryId, committed: &AbstractLog) -> Verdict<AbstractLog> {
    require(committed.contains(snapshot), "a snapshot contains only committed entries")?;
    Ok(committed.prefix(snapshot.index))
}
