//! `playground.wasm`: the simulator with the deliberate bugs. `playground/worker.js` is the other side.
#![no_main]

// The playground has the operations of the simulator too.
#[path = "simulator.rs"]
#[expect(unused_attributes, reason = "the file is also a program of its own")]
mod simulator;

use plimsoll::error::Error;
use plimsoll::explain::to_html;
use plimsoll_sim::link::Link;
use plimsoll_web::fields;

/// Runs what an address describes. The argument is the part from its `#`.
///
/// The results are the page, the hash of the run, the schedule, and the violated invariant if any.
#[unsafe(no_mangle)]
pub extern "C" fn draw() -> bool {
    fields::report_panics();
    fields::run_operation(|arguments, results| {
        let address = arguments.optional_text().unwrap_or_default();
        let link: Link = address.parse().map_err(Error::invalid)?;
        let (mut page, hash) = link.draw().map_err(Error::invalid)?;
        page.title.insert_str(0, "your run");
        page.command = format!("plimsoll sim --replay '{}'", address.replace('\'', "%27"));
        results.push(Some(to_html(std::slice::from_ref(&page))));
        results.push(Some(format!("{hash:016x}")));
        results.push(Some(page.schedule));
        results.push(page.invariant.map(|(name, _)| name));
        Ok(())
    })
}
