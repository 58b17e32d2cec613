//! Status, backups and warnings.

use std::ffi::{CString, c_char, c_void};
use std::mem::MaybeUninit;

use plimsoll_bindings::{Hook, set_hook};

use crate::call::{Call, or_default};
use crate::engine::plimsoll_engine_t;
use crate::error::plimsoll_error_t;
use crate::input::{Options, Text, required};
use crate::memory::Slot;

/// Result that is a JSON text.
#[repr(C)]
pub struct plimsoll_report_t {
    pub json: *const c_char,
}

/// Returns the status of the node, as `plimsoll status --json` prints it for one node.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_status(
    engine: Option<&plimsoll_engine_t>,
    options: Options,
    status: Option<&mut MaybeUninit<*mut plimsoll_report_t>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|call| {
        let slot = Slot::required(status)?;
        let (engine, canceled) =
            (&required("engine", engine)?.engine, options.read(&[])?.canceled()?);
        let json =
            call.run(engine, canceled, |engine| async move { engine.status_json().await })?;
        slot.fill(|arena| plimsoll_report_t { json: arena.text(json) });
        Ok(())
    })
}

/// Writes all durable stores to a file for `plimsoll restore`.
///
/// `left_out` gets an array with the ids of the other stores, and may be NULL.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_backup(
    engine: Option<&plimsoll_engine_t>,
    file: Text,
    options: Options,
    left_out: Option<&mut MaybeUninit<*mut plimsoll_report_t>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|call| {
        let slot = Slot::optional(left_out);
        let (engine, file) =
            (&required("engine", engine)?.engine, file.required("file")?.to_owned());
        let ids = call.run(engine, options.read(&[])?.canceled()?, |engine| async move {
            engine.backup(file).await
        })?;
        // No character of an id needs an escape.
        slot.fill(|arena| plimsoll_report_t { json: arena.text(format!("{ids:?}")) });
        Ok(())
    })
}

/// Passes each warning and error of this process's engines to `hook`, as one line. NULL removes the hook.
///
/// The hook runs on a thread of the library, one call at a time. It must return soon, and must not call
/// the library. When this function returns, the former hook no longer runs. A forked child has none.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_on_warning(
    hook: Option<unsafe extern "C" fn(context: *mut c_void, is_error: bool, line: *const c_char)>,
    context: *mut c_void,
) {
    let context = context as usize;
    let hook = hook.map(|hook| -> Hook {
        Box::new(move |is_error, line| {
            let line = CString::new(line).unwrap_or_default();
            // SAFETY: the program has passed a function for this context, which any thread may call.
            unsafe { hook(context as *mut c_void, is_error, line.as_ptr()) };
        })
    });
    or_default(|| set_hook(0, hook));
}
