//! The scheduler of explored tests, for `_explore.py`.

use std::path::PathBuf;

use plimsoll::engine::ExploredEngine;
use plimsoll::error::Error;
use plimsoll::store::explorer::{self, Ending, Options, Verdict};
use plimsoll_bindings::{Owned, duration};
use pyo3::prelude::*;

use crate::call::{Call, set_driver};
use crate::engine::Config;
use crate::results::OrRaise;
use crate::store::Store;

#[pyclass(frozen, module = "plimsoll._native")]
pub struct Explorer {
    explorer: explorer::Explorer,
    /// Belongs to an engine without stores, whose runtime marks the calls of this test.
    owner: Owned<explorer::Explorer>,
}

impl Explorer {
    fn engine(&self, config: &Config, name: String) -> ExploredEngine {
        ExploredEngine::new(
            self.explorer.clone(),
            config.0.clone(),
            plimsoll::Actor::anonymous(),
            name,
        )
    }
}

#[pymethods]
impl Explorer {
    #[new]
    fn new(
        faults: f64,
        preemptions: f64,
        without: Vec<String>,
        latency: f64,
        longest_pause: f64,
        seconds: f64,
        replay: Option<&str>,
    ) -> PyResult<Self> {
        let start = || {
            let explorer = explorer::Explorer::default();
            let options = Options::new(faults, preemptions, &without, replay)?;
            explorer.start_test(options.with_times(latency, longest_pause)?, seconds)?;
            let owner = plimsoll_bindings::open(plimsoll::Config::builder().build()?)?
                .adopt(explorer.clone())?;
            plimsoll::Result::Ok(Self { explorer, owner })
        };
        start().or_raise()
    }

    /// Passes each call for which Python waits to `driver`, or ends that with None.
    fn take_calls(&self, driver: Option<Py<PyAny>>) {
        set_driver(driver.map(|driver| (driver, self.explorer.clone())));
    }

    /// Returns true if a call reaches only this test's stores.
    fn owns(&self, call: &Call) -> bool {
        call.belongs_to(&self.owner)
    }

    fn store(&self, config: &Config, engine: String, id: &str) -> PyResult<Store> {
        self.engine(config, engine)
            .store(id)
            .and_then(|store| self.owner.adopt(store))
            .map(|store| Store(store, None))
            .or_raise()
    }

    fn is_open(&self, config: &Config, engine: String, id: &str) -> bool {
        self.engine(config, engine).is_open(id)
    }

    #[staticmethod]
    fn is_injected(message: &str) -> bool {
        explorer::is_injected(message)
    }

    fn step(&self, label: Option<String>) -> PyResult<Call> {
        Call::new(&self.owner, |explorer| explorer.step(label), |py, ()| Ok(py.None()))
    }

    fn sleep(&self, seconds: f64) -> PyResult<Call> {
        let length = duration("sleep", seconds).or_raise()?;
        Call::new(&self.owner, |explorer| explorer.sleep(length), |py, ()| Ok(py.None()))
    }

    fn read_clock_without_call(&self, place: String) {
        self.explorer.read_clock_without_call(place);
    }

    fn now_us(&self) -> u64 {
        self.explorer.now_us()
    }

    fn add_actor(&self, name: String) {
        self.explorer.add_actor(name);
    }

    fn start_actors(&self) {
        self.explorer.start_actors();
    }

    fn next_actor(&self) -> Option<usize> {
        self.explorer.next_actor()
    }

    fn locate(&self, stack: i64) -> bool {
        self.explorer.locate(|| stack.cast_unsigned())
    }

    fn name_site(&self, line: String, method: String, is_in_library: bool) {
        self.explorer.name_site_with_origin(line, method, is_in_library);
    }

    fn answer_body(&self) {
        self.explorer.answer_body();
    }

    fn end_actor(&self, error: Option<String>, is_from_store: bool) {
        self.explorer.end_actor(
            error.map_or(
                Ending::Done,
                if is_from_store { Ending::StoreError } else { Ending::Error },
            ),
        );
    }

    fn problem(&self) -> Option<String> {
        self.explorer.problem()
    }

    fn reject(&self, problem: &str) {
        self.explorer.reject(problem);
    }

    /// Ends a run. After the last one, writes the page, and returns the verdict and its text.
    ///
    /// `ending` follows the schedule in the text of a replay.
    fn end_run(
        &self,
        failure: Option<String>,
        test: &str,
        page: Option<PathBuf>,
        ending: &str,
    ) -> PyResult<Option<(String, String)>> {
        if crate::intercept::is_displaced() {
            self.explorer.reject(
                "a library such as time_machine has replaced the clock; leave it out, and let the \
                 virtual time pass with time.sleep",
            );
        }
        let Some(report) = self.explorer.end_run(failure) else { return Ok(None) };
        let (mut lines, replay) =
            (report.lines(test), format!("@explore(replay=\"{}{ending}\")", report.schedule));
        if report.verdict == Verdict::Failed {
            lines.push(format!("  replay: {replay}"));
        }
        if let Some(path) = page {
            plimsoll::explain::save(&path, &[report.page(test, replay)])
                .map_err(Error::invalid)
                .or_raise()?;
        }
        Ok(Some((format!("{:?}", report.verdict), lines.join("\n"))))
    }
}
