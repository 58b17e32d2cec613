//! Memory that a program owns. Each block starts with its destructor, so one function frees them all.

use std::any::Any;
use std::ffi::{c_char, c_void};
use std::mem::{MaybeUninit, offset_of};
use std::panic::catch_unwind;
use std::ptr;

use plimsoll::error::{Error, Result};

/// Parameter that receives a block.
type Out<'a, T> = Option<&'a mut MaybeUninit<*mut T>>;

#[repr(C)]
struct Block<T> {
    free: unsafe fn(*mut u8),
    /// The program's pointer points here.
    object: T,
    arena: Arena,
}

const OBJECT_OFFSET: usize = offset_of!(Block<()>, object);

/// Owner of all that the pointers in an object point to.
#[derive(Default)]
pub struct Arena {
    buffers: Vec<Vec<u8>>,
    arrays: Vec<Box<dyn Any>>,
}

impl Arena {
    /// Keeps bytes, with a NUL after them.
    pub fn text(&mut self, bytes: impl Into<Vec<u8>>) -> *const c_char {
        let mut bytes = bytes.into();
        bytes.push(0);
        let pointer = bytes.as_ptr().cast();
        self.buffers.push(bytes);
        pointer
    }

    pub fn optional_text(&mut self, text: Option<impl ToString>) -> *const c_char {
        text.map_or(ptr::null(), |text| self.text(text.to_string()))
    }

    pub fn array<T: 'static>(&mut self, items: Vec<T>) -> *const T {
        let pointer = items.as_ptr();
        self.arrays.push(Box::new(items));
        pointer
    }

    /// Keeps items, and returns an array of pointers to them.
    pub fn pointers<T: 'static>(&mut self, items: Vec<T>) -> *const *const T {
        let count = items.len();
        let first = self.array(items);
        self.array((0..count).map(|index| first.wrapping_add(index)).collect())
    }

    /// Gives an object to the program, together with this arena.
    pub fn into_block<T>(self, object: T) -> *mut T {
        const { assert!(offset_of!(Block<T>, object) == OBJECT_OFFSET) };
        // SAFETY: `plimsoll_free` passes the start of this block, once.
        let free = |block: *mut u8| drop(unsafe { Box::from_raw(block.cast::<Block<T>>()) });
        let block = Box::into_raw(Box::new(Block { free, object, arena: self }));
        block.wrapping_byte_add(OBJECT_OFFSET).cast()
    }
}

/// Place for the result of a call. It contains NULL unless the call succeeds.
pub struct Slot<'a, T>(Option<&'a mut *mut T>);

impl<'a, T> Slot<'a, T> {
    /// Creates the slot of a result that the program may leave out.
    pub fn optional(out: Out<'a, T>) -> Self {
        Self(out.map(|out| out.write(ptr::null_mut())))
    }

    pub fn required(out: Out<'a, T>) -> Result<Self> {
        let out = out.ok_or_else(|| Error::invalid("the pointer for the result is NULL"))?;
        Ok(Self::optional(Some(out)))
    }

    pub fn fill(self, make: impl FnOnce(&mut Arena) -> T) {
        if let Some(out) = self.0 {
            let mut arena = Arena::default();
            let object = make(&mut arena);
            *out = arena.into_block(object);
        }
    }
}

/// Frees an object that this library has returned, with all that it points to. NULL is allowed.
///
/// This closes an engine or a watch, and releases a lock in the background.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn plimsoll_free(object: *mut c_void) {
    if !object.is_null() {
        let block = object.cast::<u8>().wrapping_sub(OBJECT_OFFSET);
        // SAFETY: the object is in a block, whose first member is its destructor.
        _ = catch_unwind(|| unsafe { block.cast::<unsafe fn(*mut u8)>().read()(block) });
    }
}
