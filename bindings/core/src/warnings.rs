//! Passes the warnings and errors that the engine logs to the hooks of a program, each as one line.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::io::Write as _;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Takes whether the line is an error, and the line. It runs on a thread of the engine, and must not wait.
pub type Hook = Box<dyn Fn(bool, &str) + Send>;

/// The hooks of one process. A fork may copy their mutex while it is locked, so a child appends its own.
struct Hooks {
    process: u32,
    by_owner: Mutex<BTreeMap<u32, Hook>>,
    of_child: OnceLock<Box<Self>>,
}

fn hooks() -> MutexGuard<'static, BTreeMap<u32, Hook>> {
    static FIRST: OnceLock<Box<Hooks>> = OnceLock::new();
    let (mut cell, process) = (&FIRST, std::process::id());
    loop {
        let hooks = cell.get_or_init(|| {
            Box::new(Hooks { process, by_owner: Mutex::default(), of_child: OnceLock::new() })
        });
        if hooks.process == process {
            return hooks.by_owner.lock().unwrap_or_else(PoisonError::into_inner);
        }
        cell = &hooks.of_child;
    }
}

/// Replaces the hook of an owner, such as a worker thread. Afterwards, the old one no longer runs.
pub fn set_hook(owner: u32, hook: Option<Hook>) {
    // The package has its own copy of `tracing`, so this takes nothing from the host.
    if !tracing::dispatcher::has_been_set() {
        _ = tracing::subscriber::set_global_default(ToHooks);
    }
    drop(match hook {
        Some(hook) => hooks().insert(owner, hook),
        None => hooks().remove(&owner),
    });
}

/// Returns false if there is no hook.
pub(crate) fn report(is_error: bool, line: &str) -> bool {
    let hooks = hooks();
    hooks.values().for_each(|hook| hook(is_error, line));
    !hooks.is_empty()
}

struct ToHooks;

impl Subscriber for ToHooks {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && *metadata.level() <= Level::WARN
            && metadata.target().starts_with("plimsoll")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = format!("{}:", event.metadata().target());
        event.record(&mut |field: &Field, value: &dyn Debug| {
            _ = match field.name() {
                "message" => write!(line, " {value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });
        let line = line.replace(char::is_control, " ");
        // This loss usually happens at the exit of a program, when its hooks no longer run.
        if event.metadata().fields().field("unconfirmed_writes").is_some() {
            _ = writeln!(std::io::stderr(), "{line}");
        }
        let has_hook = report(*event.metadata().level() == Level::ERROR, &line);
        if !has_hook && event.metadata().target() == "plimsoll::call" {
            _ = writeln!(std::io::stderr(), "warning: {line}");
        }
    }

    // No span is enabled.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
