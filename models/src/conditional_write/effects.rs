//! The effect of each event. The store and the oracle receive the same commands in the same order.

use std::sync::Arc;

use plimsoll::kv::{Action, Command, CommandResult, SessionId, StateMachine};

use super::events::{Event, budget_after};
use super::state::{Call, Delivery, Request, State, Status};
use super::store::Store;
use super::write::{KEYS, Response, Write};

impl State {
    /// Returns the state after `event`, or None if the event is impossible.
    pub(super) fn after(&self, event: Event) -> Option<Self> {
        let mut next = Self { budget: budget_after(self.budget, &event)?, ..self.clone() };
        match event {
            Event::Send { client, write, is_delayed } => {
                next.increments_left -= u8::from(write.is_increment());
                let call = next.send(client, write);
                if !is_delayed {
                    next.deliver(call, 0);
                    next.receive(call, 0);
                }
            }
            Event::Deliver { call, request, .. } => next.deliver(call, request),
            Event::Receive { call, delivery } => next.receive(call, delivery),
            Event::Retry { call } => next.retry(call)?,
            Event::Abandon { call } => next.finish(call, Status::Abandoned),
            Event::Tick => next.clock.0 += 1,
            Event::Rewind => next.clock.0 -= 1,
            Event::RemoveExpired => {
                Arc::make_mut(&mut next.store).apply(self.clock, &Command::new(Action::Advance));
                Arc::make_mut(&mut next.oracle).spec.remove_expired(self.clock);
            }
            Event::OpenOtherSession => _ = next.open_session(),
            Event::BackUp => next.backup = Some((self.store.clone(), self.oracle.clone())),
            Event::Restore => next.restore()?,
        }
        Some(next)
    }

    /// Begins a write, and returns its position in `calls`.
    fn send(&mut self, client: usize, write: Write) -> usize {
        if self.clients[client].0.needs_opening() {
            let id = self.open_session();
            self.clients[client].0.mark_opened(id);
        }
        let stamp = self.clients[client].0.begin().expect("the bounds allow only a few writes");
        let (requests, deliveries) = (vec![Request::new(stamp)], Vec::new());
        let call = Call { client, write, requests, deliveries, status: Status::Waiting };
        self.calls.push(Arc::new(call));
        self.calls.len() - 1
    }

    fn open_session(&mut self) -> SessionId {
        let command = Command::new(Action::OpenSession);
        let result = Arc::make_mut(&mut self.store).apply(self.clock, &command);
        let CommandResult::SessionOpened(id) = result else { unreachable!("{result:?}") };
        let oracle = Arc::make_mut(&mut self.oracle);
        oracle.spec.advance_time(self.clock);
        oracle.open_session(id);
        id
    }

    fn deliver(&mut self, number: usize, request: usize) {
        let call = Arc::make_mut(&mut self.calls[number]);
        call.requests[request].is_delivered = true;
        let stamp = call.requests[request].stamp();

        let oracle = Arc::make_mut(&mut self.oracle);
        oracle.spec.advance_time(self.clock);
        let expected = oracle.write(stamp, &call.write, number);

        let store = Arc::make_mut(&mut self.store);
        let old_revision = store.machine.revision();
        let response = store.write(self.clock, stamp, &call.write, number);
        let has_changed_store = store.machine.revision() != old_revision;
        call.deliveries.push(Delivery { response, expected, has_changed_store });

        for step in &call.write.steps {
            let Some(record) = store.get(&KEYS[step.key]) else { continue };
            let entry = (step.key, record.version, record.value.clone());
            if !self.seen.contains(&entry) {
                self.seen.push(entry);
            }
        }
    }

    fn receive(&mut self, number: usize, delivery: usize) {
        let call = &self.calls[number];
        let Delivery { response, expected, .. } = call.deliveries[delivery].clone();
        let session = &mut self.clients[call.client].0;
        let is_current_session = session.id() == Some(call.requests[0].stamp().session);
        if response == Response::SessionExpired && is_current_session {
            session.mark_expired();
        }
        self.finish(number, Status::Answered { response, expected });
    }

    fn finish(&mut self, number: usize, status: Status) {
        let call = Arc::make_mut(&mut self.calls[number]);
        self.clients[call.client].0.finish(call.requests[0].stamp());
        call.status = status;
    }

    /// Sends a write again. Returns None if the client has lost the session of the write.
    fn retry(&mut self, number: usize) -> Option<()> {
        let call = Arc::make_mut(&mut self.calls[number]);
        let (session, first) = (&mut self.clients[call.client].0, call.requests[0].stamp());
        session.keep_for_retry(first);
        call.requests.push(Request::new(session.stamp_for_retry(first)?));
        Some(())
    }

    /// Restores the backup in a new epoch. Returns None if it does not load, which the invariant `snapshots` reports.
    fn restore(&mut self) -> Option<()> {
        let (store, oracle) = self.backup.as_ref()?;
        let epoch = self.oracle.spec.epoch() + 1;
        let machine = StateMachine::restore(store.machine.snapshot(), epoch).ok()?;
        // The restored cluster has a new log, so log indexes repeat.
        self.store = Arc::new(Store { machine, log_index: 0 });
        self.oracle = Arc::new(oracle.restored(epoch));
        Some(())
    }
}
