//! `lua.wasm`: Lua scripts, memory stores and the `KV` API. `js/lua.js` is the other side.
//!
//! JavaScript is the async runtime of the scripts:
//! 1. It calls [`start_script`] with a new ID.
//! 2. It calls [`poll_script`], which runs the script until it ends or has to wait.
//! 3. A script that waits calls [`js::wake_after`] when it may continue. Step 2 then repeats.
//! 4. It calls [`drop_script`], which also stops a script that has not ended.
#![no_main]

mod host;
mod js;
mod libc;
mod script;

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use plimsoll::error::{Error, Result};
use plimsoll_web::fields;

use script::{Ending, Script};

type RunningScript = Pin<Box<dyn Future<Output = Result<Ending>>>>;

thread_local! {
    static SCRIPTS: RefCell<Vec<(u32, RunningScript)>> = RefCell::default();
}

/// Prepares the instance. JavaScript calls this operation first.
#[unsafe(no_mangle)]
pub extern "C" fn initialize() -> bool {
    libc::initialize();
    fields::report_panics();
    fields::run_operation(|_, _| Ok(()))
}

/// Creates a memory store. The arguments are its ID, a random epoch and the option `maxSize`.
#[unsafe(no_mangle)]
pub extern "C" fn add_store() -> bool {
    fields::run_operation(|arguments, _| {
        let id = arguments.optional_text().unwrap_or_default();
        let epoch = arguments.bytes().try_into().map_or(0, u64::from_le_bytes);
        host::add_store(&id, epoch, arguments.optional_number())
    })
}

/// Prepares a script. The arguments are its ID and the fields of [`Script`].
#[unsafe(no_mangle)]
pub extern "C" fn start_script() -> bool {
    fields::run_operation(|arguments, _| {
        let id = read_id(arguments);
        let script = Script::from_arguments(arguments);
        SCRIPTS.with_borrow_mut(|scripts| scripts.push((id, Box::pin(script.run(id)))));
        Ok(())
    })
}

/// Runs a script until it ends or has to wait. The argument is its ID.
///
/// A script that waits has no results. Otherwise, the results are the fields of its [`Ending`].
#[unsafe(no_mangle)]
pub extern "C" fn poll_script() -> bool {
    fields::run_operation(|arguments, results| {
        let id = read_id(arguments);
        let mut script = take_script(id).ok_or_else(|| Error::internal("the script has ended"))?;
        host::begin_poll()?;

        let waker = Waker::from(Arc::new(ScriptWaker(id)));
        match script.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(ending) => ending?.write_to(results),
            Poll::Pending => SCRIPTS.with_borrow_mut(|scripts| scripts.push((id, script))),
        }
        Ok(())
    })
}

/// Frees a script, unless it has ended. The argument is its ID.
#[unsafe(no_mangle)]
pub extern "C" fn drop_script() -> bool {
    fields::run_operation(|arguments, _| {
        drop(take_script(read_id(arguments)));
        Ok(())
    })
}

fn read_id(arguments: &mut fields::Arguments) -> u32 {
    arguments.optional_number().unwrap_or_default() as u32
}

fn take_script(id: u32) -> Option<RunningScript> {
    SCRIPTS.with_borrow_mut(|scripts| {
        let position = scripts.iter().position(|(known, _)| *known == id)?;
        Some(scripts.swap_remove(position).1)
    })
}

/// Waker that makes JavaScript poll the script with this ID.
struct ScriptWaker(u32);

impl Wake for ScriptWaker {
    fn wake(self: Arc<Self>) {
        js::wake_after(self.0, 0.0);
    }
}
