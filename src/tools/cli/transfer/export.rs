//! `plimsoll export`: prints the entries of a store in the order of their keys.

use std::io::{self, IsTerminal as _};

use super::endpoint::{Endpoint, Opened};
use super::{Meter, entries, lines};
use crate::core::types::error::Result;
use crate::tools::cli::args::ExportArgs;
use crate::tools::cli::{Exit, output, stdout};

/// Runs `plimsoll export`.
pub async fn export(args: ExportArgs) -> Result<Exit> {
    let mut opened = Opened::new(&args.location, &[&args.store]).await?;
    opened.engine.read_after_removal();
    let source = opened.open_endpoint(&args.store).await?;
    let result = print_entries(&source, args.prefix.as_encoded_bytes()).await;
    if result == Ok(0) {
        source.warn_if_empty(&args.store, &args.location).await;
    }
    opened.close().await;
    let count = result.map_err(|error| error.context("the export is incomplete"))?;
    if io::stderr().is_terminal() && !stdout::has_failed() {
        output::progress(&format!("exported {} from {}", entries(count), args.store));
    }
    Ok(Exit::Done)
}

async fn print_entries(source: &Endpoint, prefix: &[u8]) -> Result<usize> {
    let mut pages = source.pages(prefix, b"").await?;
    let mut meter = Meter::default();
    let mut count = 0;
    while !stdout::has_failed()
        && let Some(items) = pages.next().await?
    {
        let lines = items.iter().map(lines::encode).collect::<Result<Vec<_>>>()?;
        if !lines.is_empty() {
            output::line(&lines.join("\n"));
        }
        count += lines.len();
        if !stdout::is_terminal() {
            meter.show("exported", count);
        }
    }
    Ok(count)
}
