//! Keeps a `fork` of the host program from harming the engine.
//!
//! The child of a `fork` gets the parent's memory and open files, but none of its threads. After
//! [`watch_forks`], each `fork` of the process has three steps:
//! 1. It waits until no thread is inside a [`delay`].
//! 2. It empties each [`Slot`]. A slot holds an SQLite connection: SQLite tracks file locks in
//!    memory, so a child would believe that it has the parent's locks, and damage the database.
//! 3. The child closes each file with a [`Mark`]. Otherwise it would keep the parent's folder lock
//!    and ports after the parent has ended.
//!
//! The lists for this are global. Threads lock them only inside a delay,
//! so the child finds them unlocked.
#![allow(dead_code, reason = "each feature needs another part")]

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::io;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// Number of watched forks that have led to this process. Asking the system for the process id would
/// take a third of a read.
static GENERATION: AtomicU32 = AtomicU32::new(0);
static IS_FORKING: AtomicBool = AtomicBool::new(false);
/// Number of threads inside a delay.
static DELAYING_THREADS: AtomicUsize = AtomicUsize::new(0);
static MARKED_FILES: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());
static SLOTS: Mutex<Vec<Weak<dyn Clear>>> = Mutex::new(Vec::new());

thread_local! {
    /// Number of nested delays of this thread.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Pause of a thread that waits for a fork, and of a fork that waits for a thread.
///
/// They poll, because a lock with waiting threads can't be used in the child.
const PAUSE: Duration = Duration::from_micros(100);

/// Guard that keeps other threads from forking. It stays on its thread.
pub(crate) struct Delay(PhantomData<*const ()>);

/// Waits for the end of a running fork, and delays the next one until the guard is dropped.
pub(crate) fn delay() -> Delay {
    if DEPTH.replace(DEPTH.get() + 1) == 0 {
        DELAYING_THREADS.fetch_add(1, SeqCst);
        while IS_FORKING.load(SeqCst) {
            DELAYING_THREADS.fetch_sub(1, SeqCst);
            std::thread::sleep(PAUSE);
            DELAYING_THREADS.fetch_add(1, SeqCst);
        }
    }
    Delay(PhantomData)
}

impl Drop for Delay {
    fn drop(&mut self) {
        if DEPTH.replace(DEPTH.get() - 1) == 1 {
            DELAYING_THREADS.fetch_sub(1, SeqCst);
        }
    }
}

/// Mark of a file that a child closes. It must be dropped before the file is closed.
#[derive(Debug)]
pub(crate) struct Mark(pub i32);

impl Mark {
    /// Marks the open file with this number.
    pub(crate) fn new(file: i32) -> Self {
        let _delay = delay();
        lock(&MARKED_FILES).insert(file);
        Self(file)
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        let _delay = delay();
        lock(&MARKED_FILES).remove(&self.0);
    }
}

/// File or socket that has a [`Mark`] for as long as it is open.
#[derive(Debug)]
pub(crate) struct Marked<T>(Option<(Mark, T)>);

impl<T: AsRawFd> Marked<T> {
    pub(crate) fn open(open: impl FnOnce() -> io::Result<T>) -> io::Result<Self> {
        let _delay = delay();
        open().map(|file| Self(Some((Mark::new(file.as_raw_fd()), file))))
    }

    /// Awaits a future that opens its file in the last poll, such as the `bind` of a listener.
    pub(crate) async fn bind(bind: impl Future<Output = io::Result<T>>) -> io::Result<Self> {
        let mut bind = pin!(bind);
        poll_fn(|context| {
            let _delay = delay();
            bind.as_mut().poll(context).map(|result| Self::open(|| result))
        })
        .await
    }
}

impl<T> Deref for Marked<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.as_ref().expect("only drop takes the file").1
    }
}

impl<T> Drop for Marked<T> {
    fn drop(&mut self) {
        let _delay = delay();
        self.0 = None;
    }
}

/// Place for an object that must not exist during a fork. Use the object only inside a [`delay`].
#[derive(Debug)]
pub(crate) struct Slot<T>(Arc<Mutex<Option<T>>>);

impl<T: Send + 'static> Default for Slot<T> {
    fn default() -> Self {
        let content = Arc::new(Mutex::new(None));
        let _delay = delay();
        let mut slots = lock(&SLOTS);
        if slots.len() == slots.capacity() {
            slots.retain(|slot| slot.strong_count() > 0);
        }
        slots.push(Arc::downgrade(&content) as Weak<dyn Clear>);
        Self(content)
    }
}

impl<T> Slot<T> {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<T>> {
        debug_assert!(DEPTH.get() > 0, "a slot is used outside of a delay");
        lock(&self.0)
    }

    pub(crate) fn clear(&self) {
        let _delay = delay();
        *self.lock() = None;
    }
}

impl<T> Drop for Slot<T> {
    fn drop(&mut self) {
        self.clear();
    }
}

trait Clear: Send + Sync {
    fn clear(&self);
}

impl<T: Send> Clear for Mutex<Option<T>> {
    fn clear(&self) {
        *lock(self) = None;
    }
}

/// Object that only the process that has created it drops. It needs [`watch_forks`].
///
/// In a child, its destructor could wait for a thread that does not exist.
#[derive(Clone)]
pub(crate) struct Local<T> {
    object: Option<T>,
    generation: u32,
}

impl<T> Local<T> {
    pub(crate) fn new(object: T) -> Self {
        Self { object: Some(object), generation: GENERATION.load(SeqCst) }
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.generation != GENERATION.load(SeqCst)
    }

    pub(crate) const fn get_const(&self) -> &T {
        self.object.as_ref().expect("only drop takes the object")
    }
}

impl<T> Deref for Local<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.get_const()
    }
}

impl<T> DerefMut for Local<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.object.as_mut().expect("only drop takes the object")
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.object.take());
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

cfg_if::cfg_if! {
    if #[cfg(all(unix, not(madsim)))] {
        pub(crate) use std::os::fd::AsRawFd;
    } else {
        /// Stands in for the trait of Unix where no process forks.
        pub(crate) trait AsRawFd {
            fn as_raw_fd(&self) -> i32 {
                -1
            }
        }

        impl<T> AsRawFd for T {}
    }
}

/// Makes each later `fork` of this process take the steps above.
#[cfg(feature = "blocking")]
pub(crate) fn watch_forks() {
    #[cfg(unix)]
    handlers::install();
}

#[cfg(all(unix, feature = "blocking"))]
#[allow(unsafe_code, reason = "no library has a safe form of `pthread_atfork`")]
mod handlers {
    use super::{DELAYING_THREADS, DEPTH, IS_FORKING, MARKED_FILES, PAUSE, SLOTS, SeqCst, lock};

    pub(super) fn install() {
        static IS_INSTALLED: super::AtomicBool = super::AtomicBool::new(false);
        if !IS_INSTALLED.swap(true, SeqCst) {
            // SAFETY: the handlers take no arguments and do not unwind.
            unsafe { libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) };
        }
    }

    /// Returns 1 if this thread forks from inside a delay, as a signal handler can, and else 0.
    fn own_delay() -> usize {
        usize::from(DEPTH.get() > 0)
    }

    extern "C" fn before() {
        while IS_FORKING.swap(true, SeqCst) {
            std::thread::sleep(PAUSE);
        }
        while DELAYING_THREADS.load(SeqCst) > own_delay() {
            std::thread::sleep(PAUSE);
        }
        if own_delay() == 0 {
            lock(&SLOTS).iter().filter_map(super::Weak::upgrade).for_each(|slot| slot.clear());
        }
    }

    extern "C" fn in_parent() {
        IS_FORKING.store(false, SeqCst);
    }

    extern "C" fn in_child() {
        super::GENERATION.fetch_add(1, SeqCst);
        if let Ok(mut marked) = MARKED_FILES.try_lock() {
            let files = std::mem::ManuallyDrop::new(std::mem::take(&mut *marked));
            // Each number stays in use, because its owner still believes that it is open.
            // SAFETY: the marks own these descriptors, and the calls are allowed after a fork.
            unsafe {
                let null = libc::open(c"/dev/null".as_ptr(), libc::O_RDWR);
                for &file in files.iter() {
                    if libc::dup2(null, file) < 0 {
                        libc::close(file);
                    }
                    libc::fcntl(file, libc::F_SETFD, libc::FD_CLOEXEC);
                }
                libc::close(null);
            }
        }
        DELAYING_THREADS.store(own_delay(), SeqCst);
        IS_FORKING.store(false, SeqCst);
    }
}
