//! Two clients allocate ids. Each reads the last id, and later writes the next one.
use plimsoll::entry::Condition;
use plimsoll_models::integer_store::IntegerStore;
use stateright::{Checker, Model, Property};

#[derive(Clone, Debug, Default, PartialEq, Hash)]
struct World {
    store: IntegerStore,
    plans: [Option<(i64, Condition)>; 2], // The next write of each client.
    ids: Vec<i64>,
}

impl Model for World {
    type State = Self;
    type Action = usize; // The client that takes the next step.
    fn init_states(&self) -> Vec<Self> {
        vec![self.clone()]
    }
    fn actions(&self, world: &Self, clients: &mut Vec<usize>) {
        clients.extend(if world.ids.len() < 3 { 0..2 } else { 0..0 });
    }
    fn next_state(&self, world: &Self, client: usize) -> Option<Self> {
        let mut world = world.clone();
        let plan = &mut world.plans[client];
        match (plan.take(), world.store.get("id")) {
            (None, None) => *plan = Some((1, Condition::Absent)),
            (None, Some((id, version))) => *plan = Some((id + 1, Condition::Version(version))),
            (Some((id, only_if)), _) if world.store.put("id", id, only_if) => world.ids.push(id),
            (Some(_), _) => {} // The other client was faster.
        }
        Some(world)
    }
    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("ids grow", |_, world: &Self| world.ids.is_sorted_by(|a, b| a < b))]
    }
}

fn main() {
    World::default().checker().spawn_bfs().join().assert_properties();
}
