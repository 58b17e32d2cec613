//! Arguments and results of an operation, as lists of fields in the memory of the module.
//!
//! A field is a string of bytes, or absent. Text is UTF-8. A number is an `f64` in 8 bytes, least
//! significant first. Results stay valid until the next operation.

use std::cell::RefCell;
use std::vec;

use bytes::Bytes;
use plimsoll::error::Result;

thread_local! {
    static ARGUMENTS: RefCell<Vec<Option<Vec<u8>>>> = const { RefCell::new(Vec::new()) };
    static RESULTS: RefCell<Vec<Option<Bytes>>> = const { RefCell::new(Vec::new()) };
}

/// Runs an operation with the arguments that JavaScript has added. Returns true on success.
///
/// After a failure, the results are the kind and the message of the error.
pub fn run_operation(operation: impl FnOnce(&mut Arguments, &mut Results) -> Result<()>) -> bool {
    let mut arguments = Arguments(ARGUMENTS.take().into_iter());
    RESULTS.take();
    let mut results = Results::default();
    let outcome = operation(&mut arguments, &mut results);
    if let Err(error) = &outcome {
        results = Results::default();
        results.push(Some(error.kind().as_str()));
        results.push(Some(error.message().to_owned()));
    }
    RESULTS.set(results.0);
    outcome.is_ok()
}

/// Makes the message of a panic readable for JavaScript, as the only result.
pub fn report_panics() {
    std::panic::set_hook(Box::new(|panic| RESULTS.set(vec![Some(panic.to_string().into())])));
}

/// Adds an argument of `length` bytes, and returns the address at which JavaScript writes them.
///
/// If memory has run out, it discards all arguments and returns null.
#[unsafe(no_mangle)]
pub extern "C" fn add_argument(length: usize) -> *mut u8 {
    let mut bytes = Vec::new();
    if bytes.try_reserve_exact(length).is_err() {
        ARGUMENTS.take();
        return std::ptr::null_mut();
    }
    bytes.resize(length, 0);
    let address = bytes.as_mut_ptr();
    ARGUMENTS.with_borrow_mut(|arguments| arguments.push(Some(bytes)));
    address
}

/// Adds an absent argument.
#[unsafe(no_mangle)]
pub extern "C" fn add_absent_argument() {
    ARGUMENTS.with_borrow_mut(|arguments| arguments.push(None));
}

/// Returns the number of results of the last operation.
#[unsafe(no_mangle)]
pub extern "C" fn result_count() -> usize {
    RESULTS.with_borrow(Vec::len)
}

/// Returns the address of a result, or null if the result is absent.
#[unsafe(no_mangle)]
pub extern "C" fn result_address(index: usize) -> *const u8 {
    RESULTS
        .with_borrow(|results| results[index].as_deref().map_or(std::ptr::null(), <[u8]>::as_ptr))
}

/// Returns the length of a result in bytes.
#[unsafe(no_mangle)]
pub extern "C" fn result_length(index: usize) -> usize {
    RESULTS.with_borrow(|results| results[index].as_ref().map_or(0, Bytes::len))
}

/// Arguments of the current operation. Each method returns the next one.
pub struct Arguments(vec::IntoIter<Option<Vec<u8>>>);

impl Arguments {
    /// Returns bytes. An absent argument counts as empty.
    pub fn bytes(&mut self) -> Vec<u8> {
        self.next().unwrap_or_default()
    }

    /// Returns text, or None if the argument is absent.
    pub fn optional_text(&mut self) -> Option<String> {
        String::from_utf8(self.next()?).ok()
    }

    /// Returns a number, or None if the argument is absent.
    pub fn optional_number(&mut self) -> Option<f64> {
        self.next()?.try_into().ok().map(f64::from_le_bytes)
    }

    fn next(&mut self) -> Option<Vec<u8>> {
        self.0.next().flatten()
    }
}

/// Results of the current operation.
#[derive(Default)]
pub struct Results(Vec<Option<Bytes>>);

impl Results {
    /// Adds bytes or text as the next result.
    pub fn push(&mut self, field: Option<impl Into<Bytes>>) {
        self.0.push(field.map(Into::into));
    }

    /// Adds a number as the next result.
    pub fn push_number(&mut self, number: Option<i64>) {
        self.push(number.map(|number| (number as f64).to_le_bytes().to_vec()));
    }
}
