//! Connects programs to the scheduler in `core::explore`: their calls become futures that it answers.
//!
//! The Lua API and the Python package use this module. It is hidden, but programs written against a release may call it, so its
//! public signatures stay.

mod page;
mod store;

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::core::explore::{Call, Operation, Reply, Run, Search, Site, Ticket};
pub use crate::core::explore::{Ending, Options, Report, Verdict, is_injected};
use crate::core::types::clock::{Clock, UnixMillis};
use crate::core::types::error::{Error, Result};
pub(crate) use store::{ExploredLock, ExploredStore};

/// Explores one test after the other. Clones share it, and its stores serve whichever run is current.
#[derive(Clone)]
pub struct Explorer(Arc<Mutex<State>>);

struct State {
    run: Run,
    /// The current test, and the end of its time.
    search: Option<(Search, Option<Instant>)>,
}

impl Default for Explorer {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State { run: Run::new(), search: None })))
    }
}

impl Explorer {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn with_run<T>(&self, function: impl FnOnce(&mut Run) -> T) -> T {
        function(&mut self.state().run)
    }

    /// Starts a test. Then run its body and call [`Self::end_run`], until that returns a report.
    ///
    /// # Errors
    /// `INVALID` unless the time is positive.
    pub fn start_test(&self, options: Options, seconds: f64) -> Result<()> {
        if seconds.is_nan() || seconds <= 0.0 {
            return Err(Error::invalid(format!(
                "seconds: {seconds} leaves no time; set more than 0"
            )));
        }
        let end =
            Duration::try_from_secs_f64(seconds).ok().and_then(|it| Instant::now().checked_add(it));
        let state = &mut *self.state();
        state.search = Some((Search::start(options, &mut state.run), end));
        Ok(())
    }

    /// Ends a run, given the error of its body.
    #[must_use]
    pub fn end_run(&self, failure: Option<String>) -> Option<Report> {
        let State { run, search } = &mut *self.state();
        let (search, end) = search.as_mut()?;
        search.end_run(run, failure, end.is_some_and(|end| Instant::now() >= end))
    }

    /// Adds an actor. The actors have numbers from 1.
    pub fn add_actor(&self, name: String) {
        self.state().run.add_actor(name);
    }

    /// Lets the actors run. Then resume each that [`Self::next_actor`] names.
    pub fn start_actors(&self) {
        self.state().run.start();
    }

    /// Returns the actor to poll next, or None if the body goes on.
    #[must_use]
    pub fn next_actor(&self) -> Option<usize> {
        let State { run, search } = &mut *self.state();
        search.as_mut()?.0.next_actor(run)
    }

    /// Reports that a future is pending, on a stack with this hash. Returns true if [`Self::name_site`] is wanted.
    #[must_use]
    pub fn locate(&self, stack: impl FnOnce() -> u64) -> bool {
        let State { run, search } = &mut *self.state();
        run.locate(search.as_ref().is_some_and(|it| it.0.is_following()), stack)
    }

    /// Names the line of that future, and the method that the user has called there.
    pub fn name_site(&self, line: String, method: String) {
        self.name_site_with_origin(line, method, false);
    }

    /// Is like [`Self::name_site`], and also says whether the call comes from an installed library.
    pub fn name_site_with_origin(&self, line: String, method: String, is_in_library: bool) {
        self.state().run.name_site(Site { line, method, is_in_library });
    }

    /// Answers a pending future of the body.
    pub fn answer_body(&self) {
        self.state().run.answer_body();
    }

    /// Ends the current actor.
    pub fn end_actor(&self, ending: Ending) {
        self.state().run.end_actor(ending);
    }

    /// Returns the reason why the run can't go on, if there is one.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.state().run.problem().map(str::to_owned)
    }

    /// Ends the test with an error, because it has escaped the scheduler.
    pub fn reject(&self, problem: &str) {
        self.state().run.reject(problem);
    }

    /// Waits for a turn: with a label before an action outside the stores, and without before a look at the clock.
    pub async fn step(self, label: Option<String>) {
        _ = self
            .call(Call::local(label.map_or(Operation::Now, Operation::Step)), |_, _| Ok(()))
            .await;
    }

    /// Takes the place of [`Self::step`] before a reading of the clock that can't wait. `place` names its line.
    pub fn read_clock_without_call(&self, place: String) {
        self.state().run.read_clock_without_call(place);
    }

    /// Returns the Unix time that actors read, in microseconds.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        self.state().run.stores.now_us()
    }

    /// Waits in virtual time.
    pub async fn sleep(self, length: Duration) {
        let call = Call { wait_ms: milliseconds(length), ..Call::local(Operation::Sleep) };
        _ = self.call(call, |_, _| Ok(())).await;
    }

    /// Waits for the answer to a call, and converts it while the stores are as the call has left them.
    async fn call<T>(
        &self,
        call: Call,
        mut convert: impl FnMut(&Run, Reply) -> Result<T>,
    ) -> Result<T> {
        let (mut call, mut waiting) = (Some(call), Waiting(self, None));
        poll_fn(|context| {
            let run = &mut self.state().run;
            let Some(ticket) = waiting.1 else {
                waiting.1 = call.take().map(|call| run.submit(call, context.waker()));
                return Poll::Pending;
            };
            run.poll(ticket, context.waker()).map(|answer| {
                waiting.1 = None;
                convert(run, answer?)
            })
        })
        .await
    }
}

impl Clock for Explorer {
    fn now(&self) -> UnixMillis {
        self.state().run.stores.now()
    }
}

/// Withdraws a call whose future is dropped.
struct Waiting<'a>(&'a Explorer, Option<Ticket>);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.1 {
            self.0.state().run.cancel(ticket);
        }
    }
}

/// Rounds up, so that a wait is never short. Returns None for an endless one.
fn milliseconds(length: Duration) -> Option<u64> {
    u64::try_from(length.as_micros().div_ceil(1_000)).ok()
}
