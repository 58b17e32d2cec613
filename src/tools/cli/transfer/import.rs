//! `plimsoll import`: writes the lines of an export to a store.
//!
//! The command reads a window of lines, keeps the last one for each key, and writes them
//! concurrently. It finishes a window before it starts the next, so a later line always wins.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::endpoint::{ConvertedEntry, Endpoint, Opened, TargetClock};
use super::lines::{Lines, encode};
use super::tokens::raise_tokens;
use super::{Meter, entries};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX, TRANSACTION_BYTES_MAX};
use crate::core::types::value::Value;
use crate::stores::store::StoreHandle;
use crate::tools::cli::args::ImportArgs;
use crate::tools::cli::{Exit, inherited, output};

const CONCURRENT_WRITES: usize = 128;

/// Runs `plimsoll import`.
pub async fn import(args: ImportArgs) -> Result<Exit> {
    let name = match args.file.as_os_str() == "-" {
        true => "standard input".to_owned(),
        false => args.file.display().to_string(),
    };
    let lines = open(&args.file).and_then(Lines::new);
    let lines = lines.map_err(|error| Error::invalid(format!("{name}: {error}")))?;
    let mut opened = Opened::new(&args.location, &[&args.store]).await?;
    let target = opened.open_endpoint(&args.store).await?;
    target.warn_if_in_memory(&opened.engine).await;
    let mut import = Import::default();
    let result = async {
        raise_tokens(&target, None).await?;
        import.run(lines, &target).await
    };
    let result = result.await;
    opened.close().await;

    let Import { written, expired, other_deadlines, .. } = import;
    if other_deadlines > 0 {
        output::warning(&format!(
            "{} got another deadline than in the file: a cluster whose clocks disagree counts \
             by the earliest, KV keeps whole seconds, and \
             a store at most 100 years",
            entries(other_deadlines)
        ));
    }
    let summary = format!("imported {} into {}", entries(written), args.store);
    if let Err(error) = result {
        output::progress(&format!("{summary} before the error; the import can be repeated"));
        return Err(error.context(name));
    }
    output::line(&format!("{summary}, skipped {expired} expired"));
    Ok(Exit::Done)
}

/// Imports a file, and exports the first page of the store. Only the fuzz target `import` calls this.
pub async fn import_fuzzer_input(file: Vec<u8>, store: StoreHandle) -> (Result<()>, Vec<String>) {
    let target = Endpoint::Store(store);
    let result = match Lines::new(Box::new(io::Cursor::new(file))) {
        Ok(lines) => Import::default().run(lines, &target).await,
        Err(error) => Err(Error::invalid(error.to_string())),
    };
    let (items, _) = target.page(b"", b"").await.expect("the store is readable");
    (result, items.iter().map(|it| encode(it).expect("an imported entry has a line")).collect())
}

fn open(path: &Path) -> io::Result<Box<dyn io::Read>> {
    if path.as_os_str() == "-" {
        return Ok(Box::new(inherited::stdin()?));
    }
    Ok(Box::new(File::open(path)?))
}

#[derive(Default)]
struct Import {
    /// Entries that are not written yet, by key, with the numbers of their lines.
    window: BTreeMap<Bytes, (usize, ConvertedEntry)>,
    clock: TargetClock,
    written: usize,
    expired: usize,
    other_deadlines: usize,
}

/// Entries of one write.
#[derive(Default)]
struct Batch {
    lines: Vec<usize>,
    entries: Vec<ConvertedEntry>,
    bytes: usize,
}

impl Import {
    async fn run(&mut self, mut lines: Lines, target: &Endpoint) -> Result<()> {
        let mut meter = Meter::default();
        loop {
            let has_more = self.fill_window(&mut lines, target).await;
            // The lines before a wrong one are written, wherever the window starts.
            self.write_window(target).await?;
            if !has_more.map_err(|error| error.context(format_args!("line {}", lines.number)))? {
                return Ok(());
            }
            meter.show("imported", self.written);
        }
    }

    /// Returns false at the end of the input.
    async fn fill_window(&mut self, lines: &mut Lines, target: &Endpoint) -> Result<bool> {
        let mut bytes = 0;
        while self.window.len() < PAGE_ITEMS_MAX && bytes < PAGE_BYTES_MAX {
            let Some(item) = lines.next_item()? else { return Ok(false) };
            if self.clock.has_expired(&item, target).await? {
                self.expired += 1;
                continue;
            }
            let entry = target.convert(&item)?;
            bytes += entry.size();
            self.window.insert(item.key, (lines.number, entry));
        }
        Ok(true)
    }

    async fn write_window(&mut self, target: &Endpoint) -> Result<()> {
        let mut window: Vec<_> = std::mem::take(&mut self.window).into_values().collect();
        window.sort_by_key(|(line, _)| *line);
        let (mut batches, entries_max) = (Vec::<Batch>::new(), target.entries_per_write());
        for (line, entry) in window {
            let has_room = |it: &mut Batch| {
                it.entries.len() < entries_max && it.bytes + entry.size() <= TRANSACTION_BYTES_MAX
            };
            let mut batch = batches.pop_if(has_room).unwrap_or_default();
            batch.bytes += entry.size();
            batch.lines.push(line);
            batch.entries.push(entry);
            batches.push(batch);
        }

        let writes = batches.iter().map(|it| async move { (it, target.write(&it.entries).await) });
        let mut results = stream::iter(writes).buffered(CONCURRENT_WRITES);
        while let Some((batch, result)) = results.next().await {
            self.other_deadlines += result.map_err(|error| {
                let line = match error.detail("index") {
                    Some(Value::Integer(index @ 1..)) => batch.lines.get(*index as usize - 1),
                    _ => None,
                };
                match (line, &batch.lines[..]) {
                    (None, [first, .., last]) => {
                        error.context(format_args!("lines {first} to {last}, as one write"))
                    }
                    _ => error.context(format_args!("line {}", line.unwrap_or(&batch.lines[0]))),
                }
            })?;
            self.written += batch.entries.len();
        }
        Ok(())
    }
}
