//! Two clients allocate ids: each reads the next free id, and later writes it back plus one.
use plimsoll::kv::{Action, Command, KeyRef, QualifiedKey, StateMachine, Write};
use plimsoll::{clock::UnixMillis, entry::*, keyspace::Keyspace, value::Encoded};
use stateright::{Checker, Model, Property};

struct Allocator(fn(Condition) -> Condition); // Chooses the condition of a write.
impl Model for Allocator {
    type State = (bytes::Bytes, [Option<(i64, Condition)>; 2], Vec<i64>); // Snapshot, reads, ids.
    type Action = usize; // The client that takes the next step.
    fn init_states(&self) -> Vec<Self::State> {
        vec![(StateMachine::new(1).snapshot(), [None; 2], Vec::new())]
    }
    fn actions(&self, _: &Self::State, clients: &mut Vec<usize>) {
        clients.extend([0, 1]);
    }
    fn next_state(&self, state: &Self::State, client: usize) -> Option<Self::State> {
        let (snapshot, mut reads, mut ids) = state.clone();
        let mut store = StateMachine::from_snapshot(snapshot).ok()?;
        let (app, key, now) = (Keyspace::new("app").ok()?, Key::new("id").ok()?, UnixMillis(0));
        if let Some((id, unchanged)) = reads[client].take() {
            let (key, next) = (QualifiedKey::new(&app, &key), Encoded::new(&(id + 1).into()).ok()?);
            let write = Write::Put { key, value: next, ttl: None, condition: self.0(unchanged) };
            let command = Command::new(Action::Write { write, make_room: false });
            ids.extend(store.apply(1, now, &command).change.map(|_| id));
        } else if let Some(it) = store.get(KeyRef::new(&app, &key), now) {
            reads[client] = Some((it.value.decode().as_integer()?, Condition::Version(it.version)));
        } else {
            reads[client] = Some((0, Condition::Absent));
        }
        (ids.len() <= 3).then(|| (store.snapshot(), reads, ids))
    }
    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::<Self>::always("unique", |_, (.., ids)| ids.is_sorted_by(|a, b| a < b))]
    }
}

fn main() {
    Allocator(|unchanged| unchanged).checker().spawn_bfs().join().assert_properties();
    Allocator(|_| Condition::None).checker().spawn_bfs().join().assert_any_discovery("unique");
}
