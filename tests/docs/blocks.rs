//! Runs the Lua examples in `docs/*.md` and the README. Each must print what its comments `-->` say.
//!
//! Every example runs as a reader would run it: with `plimsoll run`, in an empty folder, and with the
//! built-in stores. After the line `<!-- actor: ann -->`, it runs as this actor, with the last
//! configuration on its page.
//!
//! The two references of the Lua API describe every backend, so their examples also run on each. The
//! line `<!-- kinds: memory -->` restricts an example to these kinds of store.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::host::{Host, KINDS, Kind};
use crate::support::kv_host;

const STORE_DOCUMENT: &str = "lua-store.md";
const KV_DOCUMENT: &str = "lua-kv.md";

struct Block {
    /// File and line, for messages.
    place: String,
    kinds: Vec<Kind>,
    actor: Option<Actor>,
    code: String,
}

struct Actor {
    id: String,
    config: String,
}

fn documents() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut documents: Vec<_> = fs::read_dir(root.join("docs"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        // Its example needs `plimsoll explore`, whose tests run it.
        .filter(|path| !path.ends_with("explore.md"))
        .collect();
    documents.push(root.join("README.md"));
    documents.sort();
    documents
}

fn blocks_of(path: &Path) -> Vec<Block> {
    let text = fs::read_to_string(path).unwrap();
    let mut blocks = Vec::new();
    let mut previous = "";
    let mut lines = text.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        if line.trim_start().starts_with("```lua") {
            assert_eq!(line.trim_start(), "```lua", "{}: no other marks", path.display());
            let place = format!("{}:{}", path.file_name().unwrap().display(), number + 1);
            let code: Vec<_> = lines
                .by_ref()
                .map(|(_, line)| line)
                .take_while(|line| line.trim_start() != "```")
                .collect();
            let actor = mark(previous, "actor")
                .map(|id| Actor { id: id.to_owned(), config: last_configuration(&text, number) });
            blocks.push(Block { place, kinds: kinds_of(previous), actor, code: code.join("\n") });
        }
        if !line.is_empty() {
            previous = line;
        }
    }
    blocks
}

/// The last YAML block above a line.
fn last_configuration(text: &str, line: usize) -> String {
    let above: Vec<_> = text.lines().take(line).collect();
    let above = above.join("\n");
    let (_, block) = above.rsplit_once("```yaml\n").expect("the page shows a configuration");
    block.split("```").next().unwrap_or_default().to_owned()
}

/// Returns the value of a line such as `<!-- name: value -->`.
fn mark<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.strip_prefix(&format!("<!-- {name}: "))?.strip_suffix(" -->")
}

fn kinds_of(line_before: &str) -> Vec<Kind> {
    let named = mark(line_before, "kinds");
    KINDS
        .iter()
        .copied()
        .filter(|kind| named.is_none_or(|named| named.split(' ').any(|name| name == kind.backend)))
        .collect()
}

/// Returns the expected output: one line for each `-->` comment.
fn expected(code: &str) -> String {
    code.lines()
        .filter_map(|line| line.split_once("-->"))
        .map(|(_, text)| format!("{}\n", text.strip_prefix(' ').unwrap_or(text)))
        .collect()
}

/// Runs a script with the command line, and returns its output.
fn run_as_a_reader(block: &Block, script: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("example.lua"), script).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_plimsoll"));
    command.current_dir(&folder).env_remove("PLIMSOLL_CONFIG").arg("run");
    if let Some(actor) = &block.actor {
        fs::write(folder.path().join("app.yaml"), &actor.config).unwrap();
        command.args(["--config", "app.yaml", "--actor", &actor.id]);
    }
    let output = command.arg("example.lua").output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{}: {errors}", block.place);
    String::from_utf8(output.stdout).unwrap().replace("\r\n", "\n")
}

#[test]
fn lua_examples_of_the_manual_run_and_print_their_comments() {
    let mut ran = 0;
    for path in documents() {
        let blocks = blocks_of(&path);
        for (index, block) in blocks.iter().enumerate() {
            // The two references tell the reader to start each later example like the first one.
            let is_reference = path.ends_with(STORE_DOCUMENT) || path.ends_with(KV_DOCUMENT);
            let mut opening = "";
            if is_reference && index > 0 {
                opening = blocks[0].code.split_once("\n\n").unwrap().0;
            }
            let printed = run_as_a_reader(block, &format!("{opening}\n{}", block.code));
            let said = expected(&block.code);
            if !said.is_empty() {
                assert_eq!(printed, said, "{}", block.place);
            }
            ran += 1;
        }
    }
    assert!(ran > 20, "only {ran} blocks ran");
}

#[tokio::test]
async fn store_examples_of_the_manual_run_on_every_kind() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(STORE_DOCUMENT);
    let mut ran = 0;
    for block in blocks_of(&path) {
        for kind in block.kinds {
            let place = format!("{} on {}", block.place, kind.backend);
            let host = Host::new(kind).await;
            let ended = host.lua.load(&block.code).set_name("=doc").exec_async().await;
            ended.unwrap_or_else(|error| panic!("{place}: {error}"));
            assert_eq!(host.printed(), expected(&block.code), "{place}");
            ran += 1;
        }
    }
    assert!(ran > 20, "only {ran} blocks ran");
}

#[cfg(feature = "sql")]
#[tokio::test]
async fn kv_examples_of_the_manual_run_on_every_backend() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(KV_DOCUMENT);
    let mut ran = 0;
    for block in blocks_of(&path) {
        for kind in kv_host::KvKind::ALL {
            let place = format!("{} on {}", block.place, kind.name());
            let host = kv_host::KvHost::new(kind).await;
            host.try_run("kv = KV.namespace('example')").await.unwrap();
            let ended = host.lua.load(&block.code).set_name("=doc").exec_async().await;
            ended.unwrap_or_else(|error| panic!("{place}: {error}"));
            let said = expected(&block.code);
            if !said.is_empty() {
                assert_eq!(host.printed(), said, "{place}");
            }
            ran += 1;
        }
    }
    assert!(ran > 30, "only {ran} blocks ran");
}
