//! Runs the golden scripts of the Lua API. Each file in `tests/lua_scripts/` tests one behaviour,
//! which is its name. The file with the same name and the extension `.out` has the expected output,
//! which is the same on every kind of store.
//!
//! A script has the globals `store` and `cache` (the store `app:cache`). It runs on every kind,
//! unless its first line names some (`-- kinds: memory`). `UPDATE_GOLDENFILES=1` writes the
//! expected outputs again.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::host::{Host, KINDS, Kind};

fn scripts() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lua_scripts");
    let mut files: Vec<_> = fs::read_dir(folder).unwrap().map(|f| f.unwrap().path()).collect();
    files.sort();
    files
}

fn kinds_of(script: &str) -> Vec<Kind> {
    match script.lines().next().and_then(|line| line.strip_prefix("-- kinds: ")) {
        None => KINDS.to_vec(),
        Some(names) => {
            let kinds = names.split(' ').map(|name| {
                *KINDS.iter().find(|kind| kind.backend == name).expect("the kind exists")
            });
            kinds.collect()
        }
    }
}

/// Returns the output of a script, followed by its error if it fails.
async fn output_of(script: &str, kind: Kind) -> String {
    let host = Host::new(kind).await;
    let ended = host.try_run(script).await;
    let mut output = host.printed();
    if let Err(error) = ended {
        output.push_str(&format!("error: {error}\n"));
    }
    output
}

#[tokio::test]
async fn lua_scripts_print_the_expected_output() {
    let is_update = std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|it| it == "1");
    let mut differences = Vec::new();
    let mut ran = 0;
    for path in scripts().iter().filter(|path| path.extension().is_some_and(|e| e == "lua")) {
        let script = fs::read_to_string(path).unwrap();
        let golden = path.with_extension("out");
        for (position, kind) in kinds_of(&script).into_iter().enumerate() {
            let output = output_of(&script, kind).await;
            ran += 1;
            if is_update && position == 0 {
                fs::write(&golden, &output).unwrap();
            }
            let expected = fs::read_to_string(&golden).unwrap_or_default();
            if output != expected {
                let name = path.file_name().unwrap().to_string_lossy().into_owned();
                differences.push(format!(
                    "{name} on {}\n--- expected\n{expected}--- printed\n{output}",
                    kind.backend
                ));
            }
        }
    }
    assert!(ran > 20, "only {ran} runs");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn every_golden_file_has_its_script() {
    for path in scripts() {
        assert!(path.with_extension("lua").exists(), "{} has no script", path.display());
        assert!(path.with_extension("out").exists(), "{} has no output", path.display());
    }
}
