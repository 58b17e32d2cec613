//! Checks that the cached steps of rebuilt nodes equal the steps of nodes that keep running.
//!
//! The cache runs a step on the first node that had a given fingerprint. If the fingerprint missed
//! a part of the state, a node that reached the fingerprint in another way could react differently.

use std::collections::HashSet;

use fastrand::Rng;

use super::bounds::{Bounds, Setup};
use super::events::{add_possible_events, start};
use super::host::Host;
use super::input::{Input, Output};
use super::member::{Step, StepCache};

const WALKS: u64 = 150;
const EVENTS_PER_WALK: usize = 60;
/// Limit that keeps single ticks from adding up to an election timeout. The fingerprint omits the
/// timers, so the running node could otherwise time out before the rebuilt one.
const TICKS_PER_WALK: usize = 8;

#[test]
fn rebuilt_node_reacts_like_a_long_lived_node() {
    let parse = |text: &str| Setup::from(text.parse::<Bounds>().unwrap());
    let mut setups = Vec::from(
        [
            "messages=3,timeouts=3,puts=2,crashes=1,slow-syncs=2,wrong-clocks=1",
            "messages=3,leader=1,timeouts=2,puts=1,forwards=1,reads=2,crashes=1,slow-syncs=1",
            "messages=3,leader=1,timeouts=1,puts=1,promotions=1,removals=1,snapshots=1,crashes=1",
        ]
        .map(parse),
    );
    let with_leader = parse("messages=3,leader=1,timeouts=1,puts=1,crashes=1");
    setups.push(Setup { joins: 2, promotions_after_join: 2, ..with_leader });
    setups.push(Setup { has_priorities: true, ..with_leader });
    for setup in setups {
        let cache = StepCache::new(setup, None, true);
        let shortcuts: usize = (0..WALKS).map(|seed| walk_at_random(&cache, seed)).sum();
        assert!(shortcuts > 1_000, "only {shortcuts} steps compared nodes with different pasts");
    }
}

/// Returns the number of steps in which the running node had other inputs than the rebuilt one.
fn walk_at_random(cache: &StepCache, seed: u64) -> usize {
    let mut rng = Rng::with_seed(seed);
    let mut hosts: Vec<_> =
        (0..cache.setup.bounds.node_count()).map(|node| Host::new(node, cache.setup).0).collect();
    let mut inputs = vec![Vec::new(); hosts.len()];
    let mut shortcuts = 0;
    let mut compare = |step: &Step| {
        let node = usize::from(step.after.index);
        shortcuts += usize::from(inputs[node] != step.before.inputs);
        inputs[node].push(step.input.clone());
        let output = hosts[node].handle(&step.input);
        let fingerprints = |output: &Output| -> HashSet<_> {
            output.sent.iter().map(|message| message.fingerprint).collect()
        };
        assert_eq!(fingerprints(&output), fingerprints(&step.output), "seed {seed}");
        assert_eq!(output.responses, step.output.responses, "seed {seed}");
        assert_eq!(hosts[node].fingerprint(), step.after.fingerprint, "seed {seed}");
    };

    let (mut state, first_events) = start(cache);
    first_events.iter().flat_map(|event| &event.effect.steps).for_each(|step| compare(step));
    let mut tick_count = 0;
    for _ in 0..EVENTS_PER_WALK {
        let mut events = Vec::new();
        add_possible_events(cache, &state, &mut events);

        // Prefer deliveries, because an election needs many of them in a row.
        let prefers_delivery = rng.u8(..5) > 0;
        events.retain(|event| {
            event.effect.steps[0].input != Input::Tick || tick_count < TICKS_PER_WALK
        });
        let is_delivery =
            |event: &&super::Event| matches!(event.effect.steps[0].input, Input::Receive(_));
        let deliveries: Vec<_> =
            events.iter().filter(is_delivery).filter(|_| prefers_delivery).collect();
        let Some(event) = rng.choice(deliveries).or_else(|| rng.choice(&events)) else { break };

        tick_count += match event.effect.steps[0].input {
            Input::Tick => 1,
            // A transfer restarts a leader's timer, which may then be a tick short of its end.
            Input::Timeout if event.effect.steps[0].after.is_leader() => TICKS_PER_WALK,
            _ => 0,
        };
        event.effect.steps.iter().for_each(|step| compare(step));
        state = event.next_state();
        assert_eq!(state.cluster.abstraction.broken_rule(), None, "seed {seed}");
    }
    shortcuts
}
