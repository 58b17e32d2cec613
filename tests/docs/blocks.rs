//! Runs every Lua example in `docs/*.md` and the README on every kind of store. Each must print
//! what its comments `-->` say.
//!
//! An example has the globals `store`, `errors`, `json`, `time` and `cache` (the store
//! `app:cache`). These lines before an example change how it runs:
//! - `<!-- kinds: memory -->` names the kinds of store on which it runs.
//! - `<!-- actor: ann -->` runs it as this actor, with the last configuration on the page.
//!
//! The examples in `lua-kv.md` run on every backend of namespaces instead, with the globals `KV`,
//! `errors`, `json` and `kv` (a namespace).

use crate::support::kv_host;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use crate::support::host::{Host, KINDS, Kind};
use plimsoll::policy::Actor;

struct Block {
    /// File and line, for messages.
    place: String,
    runs: Vec<Run>,
    code: String,
}

/// Environment in which an example runs.
enum Run {
    Kind(Kind),
    Actor { id: String, config: String },
}

impl Run {
    async fn host(&self) -> Host {
        match self {
            Self::Kind(kind) => Host::new(*kind).await,
            Self::Actor { id, config } => Host::on(config, Actor::new(id)).await,
        }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kind(kind) => f.write_str(kind.backend),
            Self::Actor { id, .. } => f.write_str(id),
        }
    }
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
            let runs = runs_of(previous, || last_configuration(&text, number));
            blocks.push(Block { place, runs, code: code.join("\n") });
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

fn runs_of(line_before: &str, config: impl Fn() -> String) -> Vec<Run> {
    let actor = line_before.strip_prefix("<!-- actor: ").and_then(|l| l.strip_suffix(" -->"));
    if let Some(id) = actor {
        return vec![Run::Actor { id: id.to_owned(), config: config() }];
    }
    let named = line_before.strip_prefix("<!-- kinds: ").and_then(|l| l.strip_suffix(" -->"));
    KINDS
        .iter()
        .copied()
        .filter(|kind| named.is_none_or(|named| named.split(' ').any(|name| name == kind.backend)))
        .map(Run::Kind)
        .collect()
}

/// Returns the expected output: one line for each `-->` comment.
fn expected(code: &str) -> String {
    code.lines()
        .filter_map(|line| line.split_once("-->"))
        .map(|(_, text)| format!("{}\n", text.strip_prefix(' ').unwrap_or(text)))
        .collect()
}

#[tokio::test]
async fn lua_examples_of_the_manual_run_and_print_their_comments() {
    let mut ran = 0;
    for path in documents().iter().filter(|path| !path.ends_with(KV_DOCUMENT)) {
        for block in blocks_of(path) {
            for run in &block.runs {
                let place = format!("{} with {run}", block.place);
                let host = run.host().await;
                let ended = host.lua.load(&block.code).set_name("=doc").exec_async().await;
                ended.unwrap_or_else(|error| panic!("{place}: {error}"));
                let said = expected(&block.code);
                if !said.is_empty() {
                    assert_eq!(host.printed(), said, "{place}");
                }
                ran += 1;
            }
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

/// Its blocks are about namespaces, not about stores.
const KV_DOCUMENT: &str = "lua-kv.md";
