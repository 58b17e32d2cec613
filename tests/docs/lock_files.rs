//! Checks that the packages ship the versions of the engine's dependencies that the tests run.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// Returns the versions of each package that the engine depends on, directly or not.
fn dependencies_of_the_engine(workspace: &str) -> BTreeMap<String, Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(workspace).join("Cargo.lock");
    let text = fs::read_to_string(path).unwrap();
    let mut unvisited: Vec<_> = text.split("[[package]]").skip(1).collect();
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    let mut wanted = vec!["plimsoll"];
    while let Some(dependency) = wanted.pop() {
        // A dependency is a name, and also a version if the file has several.
        let is_wanted = |it: &mut &str| dependency.split(' ').zip(quoted(it)).all(|(a, b)| a == b);
        for package in unvisited.extract_if(.., is_wanted) {
            let [name, version, ..] = quoted(package)[..] else { panic!("{package}") };
            versions.entry(name.to_owned()).or_default().push(version.to_owned());
            wanted.extend(package.split("dependencies = ").skip(1).flat_map(quoted));
        }
    }
    versions
}

fn quoted(text: &str) -> Vec<&str> {
    text.split('"').skip(1).step_by(2).collect()
}

#[test]
fn lock_files_agree_on_the_dependencies_of_the_engine() {
    let tested = dependencies_of_the_engine(".");
    for workspace in ["benches/peers", "bindings", "fuzz", "web"] {
        let mut others = dependencies_of_the_engine(workspace);
        assert!(others.len() > 50, "the dependencies in {workspace} were found");
        others.retain(|name, versions| {
            tested.get(name).is_some_and(|tested| versions.iter().any(|it| !tested.contains(it)))
        });
        assert!(others.is_empty(), "run `cargo update --precise` in {workspace}: {others:?}");
    }
}

#[test]
fn all_packages_have_the_same_version() {
    let crates = ["bindings", "models", "sim", "web"].map(|it| format!("{it}/Cargo.toml"));
    let packages = ["bindings/node", "web"].map(|it| format!("{it}/package.json"));
    for file in crates.iter().chain(&packages) {
        let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap();
        let line = text.lines().find(|it| it.trim_matches([' ', '"']).starts_with("version"));
        assert_eq!(quoted(line.unwrap()).last(), Some(&env!("CARGO_PKG_VERSION")), "{file}");
    }
}
