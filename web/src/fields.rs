//! Arguments and results of an operation, as lists of fields in the memory of the module.
//!
//! A field is a string of bytes, or absent. Text is UTF-8. A number is an `f64` in 8 bytes, least
//! significant first. Results stay valid until the next operation.

use std::cell::RefCell;
use std::vec;

use bytes::Bytes;
use plimsoll::error::Error;

thread_local! {
    static ARGUMENTS: RefCell<Vec<Option<Vec<u8>>>> = const { RefCell::new(Vec::new()) };
    static RESULTS: RefCell<Vec<Option<Bytes>>> = const { RefCell::new(Vec::new()) };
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
    /// Takes the arguments that JavaScript has added since the last operation.
    pub fn take() -> Self {
        Self(ARGUMENTS.take().into_iter())
    }

    /// An absent argument counts as empty.
    pub fn bytes(&mut self) -> Vec<u8> {
        self.next().unwrap_or_default()
    }

    pub fn optional_text(&mut self) -> Option<String> {
        String::from_utf8(self.next()?).ok()
    }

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
    /// Describes an error by its kind and its message.
    pub fn from_error(error: &Error) -> Self {
        let mut results = Self::default();
        results.push(Some(error.kind().as_str()));
        results.push(Some(error.message().to_owned()));
        results
    }

    pub fn push(&mut self, field: Option<impl Into<Bytes>>) {
        self.0.push(field.map(Into::into));
    }

    pub fn push_number(&mut self, number: Option<i64>) {
        self.push(number.map(|number| (number as f64).to_le_bytes().to_vec()));
    }

    /// Makes the results readable for JavaScript, and frees those of the previous operation.
    pub fn publish(self) {
        RESULTS.set(self.0);
    }
}
