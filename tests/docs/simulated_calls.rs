//! Checks that the simulated programs make every call of `StoreHandle`.

use std::fs;
use std::path::Path;

#[test]
fn every_call_is_in_the_random_workload() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let workload = fs::read_to_string(root.join("sim/src/production/meetings.rs")).unwrap();
    let mut calls = Vec::new();
    for file in fs::read_dir(root.join("src/stores/store")).unwrap() {
        let path = file.unwrap().path();
        let source = fs::read_to_string(&path).or_else(|_| fs::read_to_string(path.join("mod.rs")));
        // A hidden method is a step of a public one.
        let source =
            source.unwrap_or_default().replace("\r\n", "\n").replace("(hidden)]\n    pub", "");
        for block in source.split("\nimpl StoreHandle {").skip(1) {
            let methods = block.split("\n}").next().unwrap().split("pub async fn ").skip(1);
            calls.extend(methods.map(|it| it.split(['(', '<']).next().unwrap().to_owned()));
        }
    }
    assert!(calls.len() >= 20, "{calls:?}");
    calls.retain(|call| !workload.contains(&format!("(\"{call}\", ")));
    assert!(calls.is_empty(), "no simulated program calls {calls:?}");
}
