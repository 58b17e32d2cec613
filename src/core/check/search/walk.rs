//! Depth-first search for an order of one group of calls.
//!
//! The search *places* one call after another. A call can come next if it started before the first
//! unplaced call ended, and if the state explains its result. If no call can come next, the search
//! takes back the last one. It succeeds when all calls with a known outcome are placed.

use std::collections::BTreeSet;
use std::ops::Range;

use super::Limits;
use super::names::KeyId;
use super::state::{Slot, State};
use super::steps::{Action, Step};
use super::unknown::UnknownWrites;
use super::visited::{Visited, fingerprint};

pub(super) enum Failure {
    NoOrder(Box<DeadEnd>),
    TooManyStates,
    TooManySteps,
}

/// The end of the longest valid order.
#[derive(Default)]
pub(super) struct DeadEnd {
    /// Number of calls with a known outcome in the order.
    placed: usize,
    /// Index of the action that cannot be placed before it ends.
    pub action: usize,
    /// The failed condition, with its key and the state of this key.
    pub obstacle: Option<(Step, KeyId, Slot)>,
}

/// A call that may come next.
#[derive(Clone, Copy)]
struct Move {
    action: usize,
    variant: usize,
}

/// A position in the current order.
struct Frame {
    /// The action that led here, and the mark of the state before it. None at the start.
    placed: Option<(usize, usize)>,
    /// Index in [`Walk::moves`] at which the untried moves of this frame begin.
    moves_start: usize,
    /// True until the frame has listed the unknown writes, which it tries last.
    may_try_unknown: bool,
    /// An action that needs a version that is gone, which makes this position a dead end.
    too_late: Option<usize>,
}

pub(super) struct Walk<'w> {
    actions: &'w [Action<'w>],
    state: &'w mut State,
    limits: Limits,
    /// Unplaced calls with a known outcome, by their start.
    by_start: BTreeSet<usize>,
    /// Unplaced calls with a known outcome, by their end.
    by_end: BTreeSet<(u64, usize)>,
    known_count: usize,
    /// Fingerprint of the placed calls with a known outcome.
    placed: u128,
    unknown: UnknownWrites,
    visited: Visited,
    frames: Vec<Frame>,
    /// Untried moves of all frames, with the next move at the end.
    moves: Vec<Move>,
    dead_end: Option<DeadEnd>,
}

impl<'w> Walk<'w> {
    /// Prepares the search. The actions must be sorted by their start.
    pub fn new(actions: &'w [Action<'w>], state: &'w mut State, limits: Limits) -> Self {
        let known = || (0..actions.len()).filter(|index| !actions[*index].is_unknown());
        Self {
            by_start: known().collect(),
            by_end: known().map(|it| (actions[it].call.latest_effect_time(), it)).collect(),
            known_count: known().count(),
            placed: 0,
            unknown: UnknownWrites::new(actions, state),
            visited: Visited::new(actions.len()),
            frames: Vec::new(),
            moves: Vec::new(),
            dead_end: None,
            actions,
            state,
            limits,
        }
    }

    pub fn run(mut self) -> Result<(), Failure> {
        self.push_frame(None);
        while !self.by_start.is_empty() {
            // Four untried moves take as much memory as one state.
            if self.visited.state_count() + self.moves.len() / 4 > self.limits.states_max {
                return Err(Failure::TooManyStates);
            }
            if self.state.steps_taken > self.limits.steps_max {
                return Err(Failure::TooManySteps);
            }
            let Some(frame) = self.frames.last_mut() else {
                return Err(Failure::NoOrder(Box::new(self.dead_end.unwrap_or_default())));
            };
            if self.moves.len() > frame.moves_start
                && let Some(next) = self.moves.pop()
            {
                self.try_move(next);
            } else if std::mem::take(&mut frame.may_try_unknown) {
                self.list_unknown_moves();
            } else {
                self.pop_frame();
            }
        }
        Ok(())
    }

    /// Enters a new position, and lists the calls with a known outcome that may come next.
    fn push_frame(&mut self, placed: Option<(usize, usize)>) {
        let mut frame =
            Frame { placed, moves_start: self.moves.len(), may_try_unknown: false, too_late: None };
        let mut moves = self.known_moves();
        // A read that fits the state as it is cannot harm any other call, so it needs no alternative.
        if let Some(read) = moves.iter().find(|next| self.is_harmless_read(**next)) {
            self.moves.push(*read);
        } else if let Some(late) = moves.iter().find(|next| self.is_too_late(next.action)) {
            frame.too_late = Some(late.action);
        } else {
            if let Some(key) = placed.and_then(|(action, _)| self.key_to_observe(action)) {
                moves.retain(|next| self.actions[next.action].observes(key));
            }
            // The call that ends first is tried first.
            moves.sort_by_key(|next| self.actions[next.action].call.latest_effect_time());
            self.moves.extend(moves.iter().rev());
            frame.may_try_unknown = !self.unknown.is_empty();
        }
        self.frames.push(frame);
    }

    /// Returns the key that the next call must observe after an unknown write of only this key.
    ///
    /// If the next call ignores the key, the write could as well come later, or never.
    fn key_to_observe(&self, action: usize) -> Option<KeyId> {
        let action = &self.actions[action];
        if action.is_unknown() { action.only_key() } else { None }
    }

    /// Returns the time by which the next call must have started.
    fn deadline(&self) -> u64 {
        self.by_end.first().map_or(u64::MAX, |(end, _)| *end)
    }

    fn known_moves(&mut self) -> Vec<Move> {
        let deadline = self.deadline();
        let mut moves = Vec::new();
        for &action in &self.by_start {
            if self.actions[action].call.called_at > deadline {
                break;
            }
            let variants = 0..self.actions[action].variants();
            moves.extend(variants.map(|variant| Move { action, variant }));
        }
        self.state.steps_taken += moves.len();
        moves
    }

    fn is_too_late(&self, action: usize) -> bool {
        self.actions[action].steps.iter().any(|step| self.state.is_too_late_for(*step))
    }

    fn is_harmless_read(&mut self, next: Move) -> bool {
        let mark = self.state.mark();
        let is_harmless = self.actions[next.action].is_read_only()
            && self.apply_conditions(next).is_ok()
            && self.state.mark() == mark;
        self.state.undo(mark);
        is_harmless
    }

    /// Applies the conditions of a move. Returns the first that fails, and the keys at fault.
    fn apply_conditions(&mut self, next: Move) -> Result<(), (Step, Range<KeyId>)> {
        let steps = self.actions[next.action].steps_of(next.variant);
        for &step in steps.iter().take_while(|step| !step.is_change()) {
            self.state.apply(step, next.action).map_err(|keys| (step, keys))?;
        }
        Ok(())
    }

    fn list_unknown_moves(&mut self) {
        // A call may need an unknown write if a condition fails, or holds only by an assumption:
        // that an entry expired, or that it has a certain version. The result of an append
        // depends on all earlier writes, so an append may need an unknown write too.
        let mut needed = Vec::new();
        for next in self.known_moves() {
            let steps = &self.actions[next.action].steps;
            if steps.iter().any(|step| self.state.is_too_early_for(*step)) {
                continue;
            }
            needed.extend(steps.iter().filter(|step| step.is_append()).map(|step| step.keys()));
            let mark = self.state.mark();
            needed.extend(self.apply_conditions(next).err().map(|(_, keys)| keys));
            needed.extend(self.state.changed_keys(mark).map(|key| key..key + 1));
            self.state.undo(mark);
        }

        let deadline = self.deadline();
        let started = self.actions.partition_point(|action| action.call.called_at <= deadline);
        let mut writes = self.unknown.candidates(self.actions, started, &needed, self.state);
        let last = self.frames.last().and_then(|frame| frame.placed);
        if let Some(key) = last.and_then(|(action, _)| self.key_to_observe(action)) {
            let overwrites = |write: &Action| write.only_key() == Some(key) && !write.observes(key);
            writes.retain(|write| !overwrites(&self.actions[*write]));
        }
        for action in writes.into_iter().rev() {
            let variants = (0..self.actions[action].variants()).rev();
            self.moves.extend(variants.map(|variant| Move { action, variant }));
        }
    }

    /// Places a call, unless its result does not fit or the resulting state was visited before.
    fn try_move(&mut self, Move { action, variant }: Move) {
        let mark = self.state.mark();
        let steps = self.actions[action].steps_of(variant);
        if steps.iter().any(|step| self.state.apply(*step, action).is_err()) {
            self.state.undo(mark);
            return;
        }

        if self.actions[action].is_unknown() {
            self.unknown.take(action);
            self.visited.push_unknown(action);
        } else {
            self.by_start.remove(&action);
            self.by_end.remove(&(self.actions[action].call.latest_effect_time(), action));
            self.placed ^= fingerprint(&[action as u64]);
        }
        // The key to observe restricts the next moves, so it is a part of the state.
        let restriction = self.key_to_observe(action).map_or(0, |it| fingerprint(&[it.into(), 0]));
        let state = self.state.fingerprint ^ self.placed ^ restriction;
        if self.visited.insert(state, &mut self.state.steps_taken) {
            self.push_frame(Some((action, mark)));
        } else {
            self.take_back(action, mark, false);
        }
    }

    fn pop_frame(&mut self) {
        let Some(Frame { placed, too_late, .. }) = self.frames.pop() else { return };
        if placed.is_none_or(|(action, _)| !self.actions[action].is_unknown()) {
            self.record_dead_end(too_late);
        }
        if let Some((action, mark)) = placed {
            self.take_back(action, mark, true);
        }
    }

    fn take_back(&mut self, action: usize, mark: usize, was_stored: bool) {
        self.state.undo(mark);
        if self.actions[action].is_unknown() {
            self.unknown.put_back(action);
            self.visited.pop_unknown(was_stored);
        } else {
            self.by_start.insert(action);
            self.by_end.insert((self.actions[action].call.latest_effect_time(), action));
            self.placed ^= fingerprint(&[action as u64]);
        }
    }

    /// Records why the current order cannot continue, if it is the longest so far.
    fn record_dead_end(&mut self, too_late: Option<usize>) {
        let placed = self.known_count - self.by_start.len();
        if self.dead_end.as_ref().is_some_and(|longest| longest.placed >= placed) {
            return;
        }
        let Some(action) = too_late.or(self.by_end.first().map(|it| it.1)) else { return };
        let mark = self.state.mark();
        let failure = self.apply_conditions(Move { action, variant: 0 }).err();
        self.state.undo(mark);
        let obstacle = failure.map(|(step, keys)| (step, keys.start, self.state.slot(keys.start)));
        self.dead_end = Some(DeadEnd { placed, action, obstacle });
    }
}
