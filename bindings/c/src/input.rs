//! The arguments of a call: strings, values, options and operations. All are checked and copied here.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::{ptr, slice};

use plimsoll::entry::{Condition, Key, Operation, PutOptions, Ttl, Version};
use plimsoll::error::{Error, Result};
use plimsoll::json::{self, payload};
use plimsoll::limits::{TRANSACTION_OPERATIONS_MAX, VALUE_BYTES_MAX};
use plimsoll::value::Value;
use plimsoll_bindings::condition;

use crate::call::{Canceled, plimsoll_cancel_t};

/// String of the program, or NULL. It is valid during the call.
#[repr(transparent)]
pub struct Text(*const c_char);

impl Text {
    /// # Safety
    /// The pointer is NULL, or a string with a NUL at its end that outlives the result.
    pub const unsafe fn new(pointer: *const c_char) -> Self {
        Self(pointer)
    }

    pub fn optional(&self, name: &str) -> Result<Option<&str>> {
        // SAFETY: the invariant of the type.
        let text = (!self.0.is_null()).then(|| unsafe { CStr::from_ptr(self.0) }.to_str());
        text.transpose().map_err(|error| {
            Error::invalid(format!("{name} is not UTF-8: bad byte at {}", error.valid_up_to()))
        })
    }

    pub fn required(&self, name: &str) -> Result<&str> {
        required(name, self.optional(name)?)
    }

    /// Parses the text as a JSON document. Fails rather than round a number.
    pub fn document(&self) -> Result<Value> {
        let text = self.required("json")?;
        let text = json::check(text.strip_prefix('\u{feff}').unwrap_or(text).as_bytes())?;
        json::check_numbers(text)?;
        // The errors of payloads are `INTERNAL`, because they normally come from a database.
        payload::decode_attached(text, &[]).map_err(|error| {
            let details = error.details().iter();
            details.fold(Error::invalid(error.message()), |invalid, (name, value)| {
                invalid.with_detail(name, value.clone())
            })
        })
    }
}

pub fn required<T>(name: &str, argument: Option<T>) -> Result<T> {
    argument.ok_or_else(|| Error::invalid(format!("{name} is NULL")))
}

/// Copies bytes of the program into a value.
///
/// # Safety
/// `bytes` is NULL, or points to `size` bytes.
pub unsafe fn bytes_value(bytes: *const c_void, size: usize) -> Result<Value> {
    if size > VALUE_BYTES_MAX {
        let message = format!("the value has {size} bytes, the limit is {VALUE_BYTES_MAX}");
        return Err(Error::invalid(message).with_detail("limit", VALUE_BYTES_MAX));
    }
    // SAFETY: the contract of this function.
    let bytes: &[u8] = unsafe { array("bytes", bytes.cast(), size) }?;
    Ok(Value::Bytes(bytes.to_vec().into()))
}

/// # Safety
/// `first` is NULL, or points to `count` items.
unsafe fn array<'a, T>(name: &str, first: *const T, count: usize) -> Result<&'a [T]> {
    if count == 0 {
        return Ok(&[]);
    }
    // SAFETY: the contract of this function.
    required(name, (!first.is_null()).then(|| unsafe { slice::from_raw_parts(first, count) }))
}

/// Options of a call. A member that is 0 or NULL is not set.
///
/// Every call takes `cancel`, and names the other members that it takes. Any further one is an error.
#[repr(C)]
pub struct plimsoll_options_t {
    /// `sizeof(plimsoll_options_t)`, which lets later versions add members.
    pub size: usize,
    /// Token that ends the wait of this call.
    pub cancel: *const plimsoll_cancel_t,
    /// Seconds until the entry expires, or for which a lock counts as held without a renewal.
    pub ttl: f64,
    /// Whether the key must be absent.
    pub if_absent: bool,
    /// Version that the key must have. NULL is no condition.
    pub if_version: Text,
    /// Start of the keys to list or watch.
    pub prefix: Text,
    /// Key after which a page starts, or position after which a watch starts.
    pub after: Text,
    /// Maximum number of entries in a page: 100 by default, and at most 1000.
    pub limit: usize,
    /// The clock error to allow for, in seconds. By default, it is the cluster's
    /// `raft.clock_bound`, and 0 in an SQL store.
    pub clock_bound: f64,
    /// Whether a lock stays taken until it expires if this process crashes, because its children may work on.
    pub keep_after_crash: bool,
}

/// Options of the program, or NULL. They may come from an older or a newer header.
#[repr(transparent)]
pub struct Options(*const plimsoll_options_t);

impl Options {
    /// Returns the options. Fails if one is set that is not `allowed`, because a condition that a
    /// call ignored would turn into an unconditional write.
    pub fn read(&self, allowed: &[&str]) -> Result<plimsoll_options_t> {
        const KNOWN_SIZE: usize = size_of::<plimsoll_options_t>();
        const FIRST_SIZE: usize = std::mem::offset_of!(plimsoll_options_t, keep_after_crash);
        const DEFAULT: plimsoll_options_t = plimsoll_options_t {
            size: KNOWN_SIZE,
            cancel: ptr::null(),
            ttl: 0.0,
            if_absent: false,
            if_version: Text(ptr::null()),
            prefix: Text(ptr::null()),
            after: Text(ptr::null()),
            limit: 0,
            clock_bound: 0.0,
            keep_after_crash: false,
        };
        if self.0.is_null() {
            return Ok(DEFAULT);
        }
        // SAFETY: options of every version start with their size.
        let size = unsafe { self.0.cast::<usize>().read() };
        if !(FIRST_SIZE..=16 * KNOWN_SIZE).contains(&size) {
            return Err(Error::invalid(format!(
                "options.size is {size}; set it to sizeof(plimsoll_options_t)"
            )));
        }
        // SAFETY: the options have `size` bytes.
        let given = unsafe { slice::from_raw_parts(self.0.cast::<u8>(), size) };
        let ((known, newer), mut options) = (given.split_at(size.min(KNOWN_SIZE)), DEFAULT);
        // SAFETY: the options of an older header are the first members of these.
        unsafe { ptr::copy_nonoverlapping(known.as_ptr(), (&raw mut options).cast(), known.len()) };
        if newer.iter().any(|byte| *byte != 0) {
            return Err(Error::invalid("an option is newer than this libplimsoll; update it"));
        }

        let members = [
            ("ttl", options.ttl != 0.0),
            ("if_absent", options.if_absent),
            ("if_version", !options.if_version.0.is_null()),
            ("prefix", !options.prefix.0.is_null()),
            ("after", !options.after.0.is_null()),
            ("limit", options.limit != 0),
            ("clock_bound", options.clock_bound != 0.0),
            ("keep_after_crash", options.keep_after_crash),
        ];
        match members.iter().find(|(name, is_set)| *is_set && !allowed.contains(name)) {
            Some((name, _)) => Err(Error::invalid(format!("this call takes no option {name}"))),
            None => Ok(options),
        }
    }
}

pub const PUT_OPTIONS: &[&str] = &["ttl", "if_absent", "if_version"];

impl plimsoll_options_t {
    pub fn canceled(&self) -> Result<Canceled> {
        // SAFETY: the member is NULL or a token, which lives during the call.
        Canceled::by(unsafe { self.cancel.as_ref() })
    }

    pub fn for_put(&self) -> Result<PutOptions> {
        Ok(PutOptions { condition: self.condition()?, ttl: Ttl::from_seconds(self.ttl)? })
    }

    pub fn version(&self) -> Result<Option<Version>> {
        self.if_version.optional("if_version")?.map(Version::parse).transpose()
    }

    fn condition(&self) -> Result<Condition> {
        condition(self.if_absent, self.if_version.optional("if_version")?)
    }
}

/// Writes `json` or, if that is NULL, `bytes`. Options: `ttl`, and `if_absent` or `if_version`.
pub const PLIMSOLL_OP_PUT: c_int = 1;
/// Deletes the key. Option: `if_version`.
pub const PLIMSOLL_OP_DELETE: c_int = 2;
/// Only checks the option `if_absent` or `if_version`.
pub const PLIMSOLL_OP_CHECK: c_int = 3;

/// Operation of a transaction. This struct never grows.
#[repr(C)]
pub struct plimsoll_operation_t {
    /// `PLIMSOLL_OP_PUT`, `PLIMSOLL_OP_DELETE` or `PLIMSOLL_OP_CHECK`.
    pub op: c_int,
    pub key: Text,
    pub json: Text,
    /// Options of this operation, without `cancel`, or NULL.
    pub options: Options,
    pub bytes: *const c_void,
    /// Number of `bytes`.
    pub size: usize,
}

impl plimsoll_operation_t {
    fn read(&self) -> Result<Operation> {
        let key = Key::new(self.key.required("key")?)?;
        let (has_json, has_bytes) = (!self.json.0.is_null(), !self.bytes.is_null());
        match self.op {
            PLIMSOLL_OP_PUT => {
                let value = match (has_json, has_bytes) {
                    (true, false) => self.json.document()?,
                    // SAFETY: the member points to `size` bytes.
                    (false, true) => unsafe { bytes_value(self.bytes, self.size) }?,
                    _ => return Err(Error::invalid("a put needs either json or bytes")),
                };
                let options = self.options.read(PUT_OPTIONS)?.for_put()?;
                Ok(Operation::Put { key, value, options })
            }
            PLIMSOLL_OP_DELETE | PLIMSOLL_OP_CHECK if has_json || has_bytes => {
                Err(Error::invalid("only a put takes a value"))
            }
            PLIMSOLL_OP_DELETE => {
                let if_version = self.options.read(&["if_version"])?.version()?;
                Ok(Operation::Delete { key, if_version })
            }
            PLIMSOLL_OP_CHECK => {
                match self.options.read(&["if_absent", "if_version"])?.condition()? {
                    Condition::None => Err(Error::invalid("a check needs if_absent or if_version")),
                    condition => Ok(Operation::Check { key, condition }),
                }
            }
            op => Err(Error::invalid(format!("op is {op}; set it to put, delete or check"))),
        }
    }
}

/// Copies the operations of a transaction.
///
/// # Safety
/// `first` is NULL, or points to `count` operations.
pub unsafe fn operations(
    first: *const plimsoll_operation_t,
    count: usize,
) -> Result<Vec<Operation>> {
    // One operation over the limit is enough for the store to reject the transaction.
    // SAFETY: the contract of this function.
    let given = unsafe { array("operations", first, count.min(TRANSACTION_OPERATIONS_MAX + 1)) }?;
    let operations = (1_usize..).zip(given).map(|(index, operation)| {
        operation.read().map_err(|error| error.with_detail("index", index))
    });
    operations.collect()
}
