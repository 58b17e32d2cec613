//! Looks for a better node while requests wait.
//!
//! A node that is cut off from the leader holds a request until its deadline, as it must during an
//! election. The client can't tell the two apart, nor either from a slow write. So it sends a cheap
//! read, a *probe*, to its node and to the others. It moves only if another node answers first.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::attempts::{ConnectAttempts, Found};

/// Shortest and longest time without a response after which a search starts.
const PATIENCE_MIN: Duration = Duration::from_millis(500);
const PATIENCE_MAX: Duration = Duration::from_millis(1_500);
/// Time by which another node must be faster. After an election, all nodes answer at once.
const LEAD: Duration = Duration::from_millis(200);

pub struct Search {
    state: State,
    timer: Pin<Box<Sleep>>,
    /// Time of the last sign that the node serves.
    served_at: Instant,
    /// Time that the node has last needed for a response.
    pub latency: Duration,
}

enum State {
    /// No request needs the leader.
    Idle,
    Waiting,
    Running(Box<ConnectAttempts>),
    Found(Box<Found>),
}

impl Search {
    pub fn new(latency: Duration) -> Self {
        let timer = Box::pin(sleep(PATIENCE_MIN));
        Self { state: State::Idle, timer, served_at: Instant::now(), latency }
    }

    /// Notes that a request has been sent that needs the leader.
    pub fn handle_request(&mut self) {
        if matches!(self.state, State::Idle) {
            self.state = State::Waiting;
            self.timer.as_mut().reset(Instant::now() + PATIENCE_MIN);
        }
    }

    /// Notes that the node serves, which ends a search.
    pub fn handle_progress(&mut self) {
        self.served_at = Instant::now();
        if !matches!(self.state, State::Idle) {
            self.state = State::Waiting;
        }
    }

    /// Waits for a better node. Returns None when the caller must call [`Self::review`].
    pub async fn next(&mut self) -> Option<Found> {
        match &mut self.state {
            State::Idle => return std::future::pending().await,
            State::Running(attempts) => {
                self.state = State::Found(Box::new(attempts.next().await?));
                self.timer.as_mut().reset(Instant::now() + LEAD);
            }
            State::Waiting | State::Found(_) => {}
        }
        self.timer.as_mut().await;
        let State::Found(found) = std::mem::replace(&mut self.state, State::Waiting) else {
            return None;
        };
        Some(*found)
    }

    /// Takes the time at which the oldest waiting request was sent. Returns true if a search starts.
    pub fn review(
        &mut self,
        oldest: Option<Instant>,
        start: impl FnOnce() -> ConnectAttempts,
    ) -> bool {
        let patience = (self.latency * 3 / 2).clamp(PATIENCE_MIN, PATIENCE_MAX);
        match oldest.map(|sent_at| sent_at.max(self.served_at) + patience) {
            None => self.state = State::Idle,
            Some(_) if !matches!(self.state, State::Waiting) => {}
            Some(due) if Instant::now() < due => self.timer.as_mut().reset(due),
            Some(_) => {
                self.state = State::Running(Box::new(start()));
                return true;
            }
        }
        false
    }
}
