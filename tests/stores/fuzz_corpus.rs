//! Runs the fuzz targets on their saved inputs, so that everything that fuzzing has found is also
//! tested without cargo-fuzz. `fuzz/README.md` explains how to add inputs.

#[allow(dead_code, reason = "the tests run the bodies; the mutator knows more of them")]
#[path = "../../fuzz/src/targets/mod.rs"]
mod targets;

use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

/// Limits on the total number and size of corpus files, to keep the repository small.
const FILES_MAX: usize = 160;
const BYTES_MAX: u64 = 200 << 10;

#[test]
fn client_frame() {
    run("client_frame", targets::client_frame::run);
}

#[test]
fn codec() {
    run("codec", targets::codec::run);
}

#[test]
fn conditional_write() {
    run("conditional_write", targets::conditional_write::run);
}

/// Fails if a change of the generator has turned the saved inputs into other programs.
#[cfg(deliberate_bugs)]
#[test]
fn conditional_write_input_finds_the_mutant_in_its_name() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    for file in corpus("conditional_write") {
        let bug = file.file_name().unwrap().to_str().unwrap().replace('_', " ");
        let input = fs::read(&file).unwrap();
        let check = || runtime.block_on(plimsoll::check_fuzzer_input(&input));
        assert!(crate::support::mutants::with(Some(&bug), check).is_err(), "{bug}");
    }
}

#[test]
fn config() {
    run("config", targets::config::run);
}

#[test]
fn gossip() {
    run("gossip", targets::gossip::run);
}

#[test]
fn history() {
    run("history", targets::history::run);
}

#[test]
fn http() {
    run("http", targets::http::run);
}

#[test]
fn import() {
    run("import", targets::import::run);
}

#[test]
fn lua_script() {
    run("lua_script", targets::lua_script::run);
}

#[test]
fn lua_value() {
    run("lua_value", targets::lua_value::run);
}

#[test]
fn raft_message() {
    run("raft_message", targets::raft_message::run);
}

#[test]
fn salvage() {
    run("salvage", targets::salvage::run);
}

#[cfg(deliberate_bugs)]
#[test]
fn salvage_finds_the_mutants_that_drop_a_batch() {
    for bug in ["valid tail is dropped", "damaged batch is dropped as incomplete"] {
        let check = || catch_unwind(salvage);
        assert!(crate::support::mutants::with(Some(bug), check).is_err(), "{bug}");
    }
}

#[test]
fn storage() {
    run("storage", targets::storage::run);
}

#[test]
fn every_fuzz_target_has_a_corpus_within_the_size_limit() {
    let (mut files, mut bytes) = (0, 0);
    for entry in fs::read_dir(fuzz().join("fuzz_targets")).unwrap() {
        let target = entry.unwrap().path();
        let name = target.file_stem().unwrap().to_str().unwrap();
        for file in corpus(name) {
            files += 1;
            bytes += fs::metadata(file).unwrap().len();
        }
    }
    assert!(files <= FILES_MAX && bytes <= BYTES_MAX, "{files} files, {bytes} bytes");
}

/// Runs every file of a corpus and names each input that panics.
fn run(target: &str, body: fn(&[u8])) {
    let failed: Vec<_> = corpus(target)
        .into_iter()
        .filter(|file| {
            let data = fs::read(file).unwrap();
            catch_unwind(|| body(&data)).is_err()
        })
        .collect();
    assert!(failed.is_empty(), "cargo fuzz run -s none {target} {failed:?}");
}

fn corpus(target: &str) -> Vec<PathBuf> {
    let folder = fuzz().join("corpus").join(target);
    let mut files: Vec<_> =
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 5, "{target} has a corpus");
    files
}

fn fuzz() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz")
}
