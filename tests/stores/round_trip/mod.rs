//! Checks that whatever goes into a store comes out.
//!
//! A trial writes generated values to one store by one way. The way must accept exactly the values
//! within the limits. Then every way must return them equal, by key and in a listing.
//!
//! The variable `SEED` selects other values.

mod cases;
mod ways;

use plimsoll::limits::SERVER_REQUEST_BYTES_MAX;

use crate::support::explore;
use crate::support::search::search;
use cases::{Case, FORMS, Form, Generator, densest_case, request_cases};
use ways::{WAYS, Way, World};

const MEMORY: &str = "app:memory";
const SQLITE: &str = "app:sqlite";
/// Length of the key column that a store without versions creates.
const PLAIN_TABLE_KEY_CHARS_MAX: usize = 255;
const STORES: [&str; 6] = [SQLITE, "app:raft", "app:versioned", "app:crdt", MEMORY, "app:durable"];
const ENTRIES: &str = "
  - {name: memory, kind: store.memory}
  - {name: db, kind: db.sql.sqlite, file: stores.db}
  - {name: sqlite, kind: store.sql, database: 'app:db', table_name: plain, create_table: true}
  - {name: versioned, kind: store.sql, database: 'app:db', table_name: versioned, create_table: true,
     version_column_name: version}
  - {name: raft, kind: store.kv.raft, namespace: raft}
  - {name: crdt, kind: store.kv.crdt, namespace: crdt}
  - {name: durable, kind: store.kv.crdt, namespace: durable, durable: true}
cluster: {enabled: true, name: solo, raft: {data_dir: data}}
";

fn small_values_come_back(rounds: usize) {
    in_world(ENTRIES, async |world| {
        let trials = rounds * STORES.len() * WAYS.len();
        run_trials(world, &STORES, trials, |generator, _| generator.small_cases()).await;
    });
}
search!(small_values_come_back, 1, 30);

fn values_at_the_size_limit_come_back(trials: usize) {
    in_world(ENTRIES, async |world| {
        run_trials(world, &STORES, trials, Generator::large_cases).await;
    });
}
search!(values_at_the_size_limit_come_back, 6, 270);

fn full_pages_come_back(trials: usize) {
    in_world(ENTRIES, async |world| {
        run_trials(world, &STORES, trials, |generator, _| generator.page_cases()).await;
    });
}
search!(full_pages_come_back, 1, 30);

#[test]
#[ignore = "long search"]
fn long_search_returns_the_values_with_the_longest_json() {
    in_world(ENTRIES, async |world| {
        run_trials(world, &STORES, FORMS.len(), |_, form| densest_case(form)).await;
        trial(world, Way::Lines, "app:raft", densest_case(Form::ListWithField)).await;
    });
}

#[test]
#[ignore = "long search"]
fn long_search_returns_the_value_with_the_longest_request() {
    in_world(ENTRIES, async |world| trial(world, Way::Http, SQLITE, request_cases()).await);
}

#[cfg(unix)]
#[test]
#[ignore = "needs PostgreSQL"]
fn values_come_back_from_every_type_of_postgres_column() {
    use crate::support::postgres::{self, DATABASE, PASSWORD};

    let server = postgres::shared();
    let role = server.new_role();
    let mut entries = format!(
        "
  - {{name: db, kind: db.sql.postgres, host: 127.0.0.1, port: {}, database: {DATABASE},
     username: {role}, password: '{PASSWORD}', options: {{sslmode: disable}}}}
  - {{name: versioned, kind: store.sql, database: 'app:db', table_name: versioned,
     create_table: true, version_column_name: version}}",
        server.port()
    );
    for column in ["jsonb", "json", "text"] {
        let columns = format!("key TEXT PRIMARY KEY, value {column}, expires_at BIGINT");
        server.run_as(&role, &format!("CREATE TABLE of_{column} ({columns})"));
        entries += &format!(
            "\n  - {{name: {column}, kind: store.sql, database: 'app:db', table_name: of_{column}}}"
        );
    }
    let stores = ["app:jsonb", "app:versioned", "app:json", "app:text"];
    in_world(&entries, async |world| {
        let trials = stores.len() * WAYS.len();
        run_trials(world, &stores, trials, |generator, _| generator.small_cases()).await;
        run_trials(world, &stores, FORMS.len(), Generator::large_cases).await;
        run_trials(world, &stores, 1, |generator, _| generator.page_cases()).await;
        // `jsonb` prints each of these floats with over 300 digits.
        trial(world, Way::Lines, "app:jsonb", densest_case(Form::TinyFloats)).await;
    });
}

fn in_world(entries: &str, test: impl AsyncFnOnce(&World)) {
    // The node needs threads of its own, because the test blocks while a command talks to the node.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { test(&World::open(entries).await).await });
}

/// Runs trials that take turns among stores, ways and forms.
///
/// Their numbers have few common divisors, so enough trials meet each store with each way.
async fn run_trials(
    world: &World,
    stores: &[&str],
    trials: usize,
    generate: impl Fn(&mut Generator, Form) -> Vec<Case>,
) {
    for number in 0..trials {
        let id = stores[number % stores.len()];
        let way = WAYS[number % WAYS.len()];
        let form = FORMS[(number + number / (stores.len() * WAYS.len())) % FORMS.len()];
        println!("SEED={}, trial {number}: {form:?} by {way:?} into {id}", explore::seed());
        let seed = (explore::seed() << 32) + number as u64;
        let mut generator = Generator::new(seed, way != Way::Lua);
        trial(world, way, id, generate(&mut generator, form)).await;
    }
}

async fn trial(world: &World, way_in: Way, id: &str, mut cases: Vec<Case>) {
    // A command is a process of its own, so it can't reach this memory store.
    let reaches_store = |way: Way| way != Way::Lines || id != MEMORY;
    let way_in = if reaches_store(way_in) { way_in } else { Way::Rust };
    if id == SQLITE {
        for case in &mut cases {
            case.key.truncate(PLAIN_TABLE_KEY_CHARS_MAX);
        }
    }
    cases.sort_by(|a, b| a.key.cmp(&b.key));
    let mut accepted = Vec::new();
    for case in &cases {
        let is_too_long = way_in == Way::Http && case.json.len() > SERVER_REQUEST_BYTES_MAX;
        match is_too_long.then_some(SERVER_REQUEST_BYTES_MAX).or(case.exceeded_limit) {
            None => accepted.push(case),
            Some(limit) => {
                let problem = world.write(way_in, id, &[case]).await.expect_err(&case.key);
                assert!(problem.contains(&limit.to_string()), "{}: {problem}", case.key);
            }
        }
    }
    world.write(way_in, id, &accepted).await.unwrap();

    for way_out in WAYS.into_iter().filter(|way| reaches_store(*way)) {
        world.check_contents(way_out, id, &accepted).await;
    }
    let store = world.handle(Way::Rust, id).await;
    for case in accepted {
        store.delete(&case.key, None).await.unwrap();
    }
}
