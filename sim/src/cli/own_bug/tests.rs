use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use super::rebuild::absent_from;
use super::*;

const SOURCE: &str =
    "const LIMIT: u8 = 3;\nfn one() {\n    tick();\n}\nfn two() {\n    tick();\n    stop();\n}\n";
const BUG: &str = "# Zu spät.\nfile: src/a.rs\n  tick();\n- stop();\n+ go();\n";

/// Applies a `.bug` patch to a temporary package, and returns the patched `src/a.rs` or the error.
fn apply(bug: impl AsRef<[u8]>) -> Result<String, String> {
    // Tests run in parallel, so each call gets its own folder.
    static NEXT_ID: AtomicU32 = AtomicU32::new(0);
    let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
    let package = env::temp_dir().join(format!("plimsoll-bug-{}-{id}", std::process::id()));
    fs::create_dir_all(package.join("src")).expect("the folder is created");
    fs::write(package.join("src/a.rs"), SOURCE).expect("the source is written");
    fs::write(package.join("my.bug"), bug).expect("the bug is written");

    let changes = format::read(&package.join("my.bug"));
    let patched = changes.and_then(|changes| patch::apply(&package, &changes));
    let source_on_disk = fs::read_to_string(package.join("src/a.rs")).expect("the source exists");
    assert_eq!(source_on_disk, SOURCE, "the patch applies only in memory");
    fs::remove_dir_all(package).expect("the folder is removed");

    let patched_texts = patched.map_err(|mistake| mistake.describe(Path::new("my.bug")))?;
    Ok(patched_texts["src/a.rs"].clone())
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the clone")
}

fn own_bug(simulator: SimulatorKind, uncompiled_files: &[&str]) -> OwnBug {
    OwnBug {
        program: simulator.program(),
        path: "my bug".into(),
        absolute_path: "/home/my bug".into(),
        repository: PathBuf::new(),
        hash: String::new(),
        changed_files: vec!["src/a.rs".to_owned(), "src/b.rs".to_owned()],
        uncompiled_files: uncompiled_files.iter().map(|file| (*file).to_owned()).collect(),
    }
}

#[test]
fn bug_changes_constants_and_functions() {
    let bug = "file: src/a.rs\n- u8 = 3\n+ u8 = 400 // Too high.\n\n- stop();\n";
    let expected = SOURCE.replace("= 3", "= 400 // Too high.\n").replace("stop();", "");
    assert_eq!(apply(bug), Ok(expected));
}

#[test]
fn encodings_and_white_space_do_not_change_the_bug() {
    let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{BUG}").encode_utf16().flat_map(unit).collect()
    };
    let latin1 = BUG.chars().map(|char| u8::try_from(char).expect("it is in Latin-1")).collect();
    // The same patch with other line breaks, spaces, path spellings and encodings.
    let texts = [
        BUG.to_owned(),
        BUG.replace('\n', "\r\n"),
        BUG.replace('\n', "\r"),
        BUG.replace('\n', " \t\n"),
        BUG.replace("  tick", "\ttick"),
        BUG.replace(' ', "\u{a0}"),
        BUG.replace("src/a.rs", r#"".\src\a.rs""#),
        BUG.trim_end().to_owned(),
        format!("\u{feff}{BUG}"),
    ];
    let other_encodings = [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), latin1];
    for bytes in texts.map(String::into_bytes).into_iter().chain(other_encodings) {
        let result = apply(&bytes);
        assert_eq!(result, Ok(SOURCE.replace("    stop", " go")), "{}", bytes.escape_ascii());
    }
}

#[test]
fn mistake_is_reported_with_its_line_and_cause() {
    let cases: &[(&[u8], &str)] = &[
        (b"# Nothing.\n", "my.bug: no change;"),
        (b"f\0i\0", "my.bug: unknown encoding;"),
        (b"file: src/a.rs\n+ \"\xe4\"", "my.bug:2: invalid UTF-8;"),
        (b"\n- stop();", "my.bug:2: code before the first line `file:`; add"),
        (b"  file: src/a.rs", "my.bug:1: code before the first line `file:`; remove the indent"),
        ("file: src/a.rs\n– stop();".as_bytes(), "my.bug:2: the line starts with '–' (U+2013);"),
        (b"--- a/src/a.rs", "my.bug:1: header of a diff;"),
        (b"file: src/a.rs\n+ go();", "my.bug:2: the change has no old code"),
        (b"file: src/a.rs\n- stop();\n+  stop();", "my.bug:2: the old and the new code are equal"),
        (b"file: src/a.rs\n tick();\n- go();", "my.bug:2: src/a.rs does not contain `go();`"),
        (b"file: src/a.rs\n stop();\n- tick();", "my.bug:2: src/a.rs does not contain these lines"),
        (
            b"file: src/a.rs\n- tick",
            "my.bug:2: src/a.rs contains the old code 2 times (lines 3, 6)",
        ),
        (b"file: src/a.rs\n- stop\n\n- stop()", "my.bug:4: the change overlaps the one in line 2"),
        (b"#\nfile: src/A.rs\n- stop", "my.bug:2: no file src/A.rs; src contains no \"A.rs\""),
        (b"file: my.bug\n- stop", "my.bug:1: \"my.bug\" is not a path in src/"),
        (b"file: src/../my.bug\n- stop", "my.bug:1: \"src/../my.bug\" is not a path in src/"),
        (b"file: src/lib.rs\n- stop", "my.bug:1: a bug cannot change src/lib.rs"),
    ];
    for (bug, expected) in cases {
        let error = apply(bug).expect_err(expected);
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn example_applies_and_appears_in_the_manual() {
    let path = repository().join("sim/example.bug");
    let texts = format::read(&path).and_then(|changes| patch::apply(repository(), &changes));
    texts.expect("the example applies to the sources");

    let read = |path| fs::read_to_string(path).expect("the file exists");
    assert!(read(repository().join("docs/simulation.md")).contains(&read(path)));
}

#[test]
fn dep_info_shows_which_files_are_not_compiled() {
    let files = ["src/a.rs", "src/b.rs", "src/client.rs"].map(str::to_owned);
    let dep_info = r"/my\ clone/sim: /my\ clone/sim/src/client.rs /my\ clone/sim/src/main.rs
        /my\ clone/src/a.rs /my\ clone/target/build/out/src/b.rs";
    assert_eq!(absent_from(dep_info, "sim/src/main.rs", &files), ["src/client.rs"]);
    assert!(absent_from("", "sim/src/main.rs", &files).is_empty());
}

#[test]
fn caught_bug_is_reported_with_the_invariant() {
    let first_violation = Some(Catch { invariant: "linearizable", runs: 3 });
    let verdict = Verdict { runs: 9, first_violation, has_failed: true, is_replay: false };
    let bug = own_bug(SimulatorKind::Sim, &[]);
    let expected = "Caught: my bug violates the invariant \"linearizable\" after 3 seeds.";
    assert_eq!(verdict.to_text(SimulatorKind::Sim, &bug), expected);
    let json = r#"{"bug":"my bug","caught":true,"promise":"linearizable","seeds":3,"#;
    assert!(verdict.to_json(SimulatorKind::Sim, &bug).starts_with(json));
    assert!(
        Verdict { is_replay: true, ..verdict }
            .to_text(SimulatorKind::Sim, &bug)
            .ends_with("in the replayed run.")
    );
}

#[test]
fn missed_bug_is_reported_with_the_next_steps() {
    let verdict = Verdict { runs: 200, ..Verdict::default() };
    assert_eq!(
        verdict.to_text(SimulatorKind::Sim, &own_bug(SimulatorKind::Sim, &[])),
        "Not caught: my bug violates no invariant in 200 seeds.\n\
         try more seeds: cargo sim --bug 'my bug' --seeds 2000\n\
         try complete nodes: cargo madsim --bug 'my bug'\n\
         try the tests: PLIMSOLL_BUG='/home/my bug' cargo test -p plimsoll -- --skip mutant"
    );
    let text =
        verdict.to_text(SimulatorKind::Madsim, &own_bug(SimulatorKind::Madsim, &["src/b.rs"]));
    assert!(text.contains("has no effect: cargo madsim does not compile src/b.rs."), "{text}");
}

#[test]
fn path_in_a_command_is_one_shell_word() {
    assert_eq!(argument(Path::new("../my.bug")), " --bug ../my.bug");
    assert_eq!(argument(Path::new("Ann's $1.bug")), r" --bug 'Ann'\''s $1.bug'");
    assert_eq!(argument(Path::new("-1.bug")), " --bug=-1.bug");
}
