//! Adds the lines of a story, while the run that a report shows happens once more.
//!
//! All other runs are not told, so they must not pay for any text.

use super::Run;
use super::kinds::Fate;
use super::loops::FREE_REPEATS;
use crate::core::explore::call::{ActorId, Answer, BODY, Call, DoubtId, Operation, Reply, StoreId};
use crate::core::explore::stores::injected;
use crate::core::explore::story::{Line, Teller};
use crate::core::types::error::ErrorKind;

impl Run {
    pub const fn is_told(&self) -> bool {
        self.story.is_some()
    }

    /// Describes how far the run has come.
    pub(in crate::core::explore) fn position(&self) -> String {
        let actor = &self.actors[self.current];
        if self.current == BODY {
            "its end".to_owned()
        } else if actor.has_ended {
            format!("the end of {}", actor.name)
        } else {
            self.position_of(self.current)
        }
    }

    /// Describes the call for which an actor waits.
    pub(super) fn position_of(&self, id: ActorId) -> String {
        let actor = &self.actors[id];
        let Some(wait) = actor.waits.first() else { return "its end".to_owned() };
        let site = self.sites.get(&actor.stack).cloned().unwrap_or_default();
        let request = self.teller(wait.call.store).request(&wait.call, &site.method);
        format!("{request} at {}", site.line)
    }

    /// Adds a line of the current actor that belongs to none of its calls.
    pub fn note(&mut self, text: impl FnOnce() -> String) {
        if self.is_told() {
            let line = Line { site: String::new(), text: text(), ..self.line_of(self.current) };
            self.add_line(Some(self.current), line);
        }
    }

    /// Adds a line about the call at which an actor stands.
    pub(super) fn tell_remark(&mut self, id: ActorId, text: &str) {
        if self.is_told() {
            self.add_line(Some(id), Line { text: text.to_owned(), ..self.line_of(id) });
        }
    }

    /// Adds a line that belongs to no actor.
    pub(super) fn tell_event(
        &mut self,
        store: Option<StoreId>,
        text: impl FnOnce(Teller) -> String,
    ) {
        if self.is_told() {
            let text = text(self.teller(store));
            let at_ms = self.stores.elapsed_ms;
            self.add_line(
                None,
                Line { at_ms, store: self.name_of(store), text, ..Line::default() },
            );
        }
    }

    /// Adds a line that is only a fault, of one actor or of all.
    pub(super) fn tell_fault(&mut self, id: Option<ActorId>, fault: impl FnOnce() -> String) {
        if self.is_told() {
            let line = match id {
                Some(id) => self.line_of(id),
                None => Line { at_ms: self.stores.elapsed_ms, ..Line::default() },
            };
            self.add_line(id, Line { fault: Some(fault()), ..line });
        }
    }

    pub(super) fn tell_step(
        &mut self,
        id: ActorId,
        call: &Call,
        answer: Option<&Answer>,
        fate: Fate,
    ) {
        let fault = fate.fault_in_words();
        if fate == Fate::Lagging {
            // The store has the change, so its state would tell a wrong answer.
            self.tell_call(id, call, Some(&Err(injected(ErrorKind::Timeout))), fault);
        } else if !self.is_library_reading(id, call) || self.reading_matters(id) {
            self.tell_call(id, call, answer, fault);
        }
    }

    /// Tells the first call of a loop that is cut. One line stands for all of its rounds.
    pub(super) fn tell_repetition(&mut self, id: ActorId, call: &Call, name: u64) {
        let is_first = self.actors[id].rounds.repeats_of(name) == FREE_REPEATS + 1;
        if is_first && !self.is_library_reading(id, call) {
            self.tell_remark(id, "(repeats that)");
        }
    }

    /// Tells a call with its answer. Without an answer, the actor has crashed before the call.
    pub(super) fn tell_call(
        &mut self,
        id: ActorId,
        call: &Call,
        answer: Option<&Answer>,
        fault: Option<&str>,
    ) {
        if !self.is_told() {
            return;
        }
        if call.reads_clock() {
            self.actors[id].told_clock_ms = self.stores.elapsed_ms;
        }

        // A timer beside another call is the timeout of that call.
        let actor = &self.actors[id];
        let call = match actor.waits.first() {
            Some(timed) if matches!(call.operation, Operation::Sleep) => &timed.call,
            _ => call,
        };
        let teller = self.teller(call.store);
        let request = teller.request(call, &actor.site.method);
        let Some(answer) = answer else {
            return self.tell_fault(Some(id), || format!("crashes before {request}"));
        };
        let line = Line {
            store: self.name_of(call.store),
            text: request + &teller.answer(call, &actor.site.method, answer),
            fault: fault.map(str::to_owned),
            ..self.line_of(id)
        };
        self.add_line(Some(id), line);
    }

    pub(super) fn tell_arrival(&mut self, doubt: DoubtId, reply: Reply) {
        let doubt = &self.stores.doubts[doubt];
        let name = self.actors[doubt.actor].name.clone();
        let operation = Operation::Write(doubt.command.clone());
        let call = Call { store: Some(doubt.store), ..Call::local(operation) };
        self.tell_event(call.store, |teller| {
            let request = teller.request(&call, "");
            let answer = teller.answer(&call, "", &Ok(reply));
            format!("the write of {name} arrives: {request}{answer}")
        });
    }

    /// Returns true if a call is a library's reading of the clock, which a story may leave out.
    fn is_library_reading(&self, id: ActorId, call: &Call) -> bool {
        self.actors[id].site.is_in_library && call.reads_clock()
    }

    /// Returns true if time has passed since an actor's previous reading, or if others have just interrupted it.
    fn reading_matters(&self, id: ActorId) -> bool {
        let actor = &self.actors[id];
        let has_time_passed = actor.told_clock_ms != self.stores.elapsed_ms;
        let is_interrupted = actor.is_in_story && self.last_in_story != Some(id);
        has_time_passed || is_interrupted
    }

    const fn teller(&self, store: Option<StoreId>) -> Teller<'_> {
        Teller { stores: &self.stores, store }
    }

    fn name_of(&self, store: Option<StoreId>) -> Option<String> {
        store.map(|store| self.stores.models[store].id.clone())
    }

    /// Returns an empty line with the time, and with the name and the place of an actor.
    fn line_of(&self, id: ActorId) -> Line {
        let actor = &self.actors[id];
        Line {
            at_ms: self.stores.elapsed_ms,
            actor: if id == BODY { "test".to_owned() } else { actor.name.clone() },
            site: actor.site.line.clone(),
            ..Line::default()
        }
    }

    fn add_line(&mut self, id: Option<ActorId>, line: Line) {
        self.story.as_mut().expect("the run is told").push(line);
        self.last_in_story = id;
        if let Some(id) = id {
            self.actors[id].is_in_story = true;
        }
    }
}
