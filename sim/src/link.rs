//! The address of the playground, which holds a whole run after its `#`.
//!
//! | parameter | meaning |
//! |---|---|
//! | `scenario`, `seed` | the settings, as with `--scenario` and `--seed` |
//! | `nodes`, `seconds` | optional: the size of the cluster, and the time until all faults end |
//! | `random` | if present, the run has the random faults of its seed |
//! | `fault` | a line of a schedule; can repeat |
//! | `bug` | name of a deliberate bug |
//!
//! Only the playground uses this module. Its names are not part of the stable API.

use std::str::FromStr;

use plimsoll::explain::Page;

use crate::choices::Schedule;
use crate::runner::{self, Job};
use crate::scenario::Scenario;

/// A run, as an address describes it.
#[derive(Clone, Debug)]
pub struct Link {
    /// The settings, and the faults that the user has placed.
    schedule: Schedule,
    /// The seed whose random faults are added.
    random: Option<Job>,
    pub(crate) bug: Option<String>,
}

impl FromStr for Link {
    type Err = String;

    fn from_str(address: &str) -> Result<Self, String> {
        let fragment = address.split_once('#').map_or(address, |(_, fragment)| fragment);
        let all = |name: &'static str| {
            let parameters = form_urlencoded::parse(fragment.trim().as_bytes());
            parameters
                .filter(move |it| it.0 == name && !it.1.is_empty())
                .map(|it| it.1.into_owned())
        };
        let number = |name, least: u64, most: u64| {
            let parse = |text: String| {
                let number = text.parse().ok().filter(|number| (least..=most).contains(number));
                number.ok_or(format!("{name}: {text:?} is not a number from {least} to {most}"))
            };
            all(name).next().map(parse).transpose()
        };
        let name = all("scenario").next().unwrap_or_default();
        let scenario = Scenario::named(&name).ok_or(format!("no scenario {name:?}"))?;
        let (seed, nodes) = (number("seed", 0, u64::MAX)?.unwrap_or(1), number("nodes", 1, 7)?);
        let mut plan = scenario.plan(seed, nodes);
        plan.duration_ms = number("seconds", 1, 60)?.map_or(plan.duration_ms, |it| it * 1_000);

        let mut schedule = Schedule { plan, faults: Default::default() };
        all("fault").try_for_each(|line| schedule.add_line(&line))?;
        let random = all("random").next().map(|_| Job::Seed { scenario, seed, nodes });
        Ok(Self { schedule, random, bug: all("bug").next() })
    }
}

impl Link {
    /// Returns the schedule of the run. Random faults follow the leader, so drawing them takes a run.
    pub(crate) fn schedule(&self, bug: Option<&str>) -> Schedule {
        let mut schedule = self.schedule.clone();
        if let Some(job) = &self.random {
            let drawn = runner::with_world(job, bug, |world| {
                let _ = world.run_until(schedule.plan.duration_ms * 1_000);
                world.schedule().faults
            });
            schedule.faults = drawn.into_iter().chain(schedule.faults).collect();
        }
        schedule
    }

    /// Runs the simulation, and returns its page and its hash.
    ///
    /// # Errors
    /// Fails if this build lacks the deliberate bug.
    pub fn draw(&self) -> Result<(Page, u64), String> {
        let mutant = self.bug.as_deref().map(runner::find_deliberate_bug).transpose()?;
        let job = Job::Schedule(Box::new(self.schedule(mutant.as_deref())));
        let options = runner::RunOptions { mutant, ..Default::default() };
        let report = runner::run(&job, &options);
        Ok((runner::draw(&job, options.mutant.as_deref(), &report), report.hash))
    }
}
