//! Host names and their IP addresses.
//!
//! A lookup can take many seconds, for example if the first name server is silent. So it runs in a
//! task of its own, and its answer counts however late it comes. Each connection asks again, but
//! uses the previous answer if the new one is slow or an error.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::error::TransportError;

/// Time for which a connection waits for a newer answer, and shortest pause between two lookups.
const QUICK_LOOKUP: Duration = Duration::from_millis(200);
/// Number of names after which all are forgotten.
const NAMES_MAX: usize = 1_024;

/// The last answer for each `host:port`. Its channel is open while a lookup runs.
#[derive(Clone, Default)]
pub(crate) struct Names(Arc<Mutex<BTreeMap<String, watch::Receiver<Answer>>>>);

#[derive(Clone, Default)]
struct Answer {
    found: Vec<SocketAddr>,
    error: Option<String>,
    next_lookup: Option<Instant>,
}

impl Names {
    /// Returns the IP addresses of `host:port`. The first call for a name has no time limit.
    pub async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, TransportError> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let mut answers = self.look_up(address);
        if answers.borrow().found.is_empty() {
            _ = answers.changed().await;
        } else {
            _ = timeout(QUICK_LOOKUP, answers.changed()).await;
        }
        let Answer { found, error, .. } = answers.borrow().clone();
        if found.is_empty() {
            let why = error.unwrap_or_else(|| "the name has no IP address".to_owned());
            return Err(TransportError::Address { address: address.to_owned(), why });
        }
        Ok(found)
    }

    /// Returns an address for each node if the name is known to stand for several, or else the name.
    pub fn nodes_at(&self, address: &str) -> Vec<String> {
        if address.parse::<SocketAddr>().is_err() {
            let found = self.look_up(address).borrow().found.clone();
            // One node may have an address for IPv4 and another for IPv6.
            let ipv4_count = found.iter().filter(|it| it.is_ipv4()).count();
            if ipv4_count.max(found.len() - ipv4_count) > 1 {
                return found.iter().map(ToString::to_string).collect();
            }
        }
        vec![address.to_owned()]
    }

    /// Starts a lookup, unless one runs or has just ended.
    fn look_up(&self, address: &str) -> watch::Receiver<Answer> {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut answer = Answer::default();
        if let Some(last) = names.get(address) {
            let is_running = last.has_changed().is_ok();
            answer = last.borrow().clone();
            if is_running || answer.next_lookup.is_some_and(|it| Instant::now() < it) {
                return last.clone();
            }
        } else if names.len() >= NAMES_MAX {
            names.clear();
        }
        let (sender, answers) = watch::channel(answer.clone());
        let address = address.to_owned();
        names.insert(address.clone(), answers.clone());
        tokio::spawn(async move {
            let started = Instant::now();
            match tokio::net::lookup_host(address.as_str()).await {
                // A server may rotate its answers, but a client needs one order to try them all.
                Ok(found) => {
                    let found = Vec::from_iter(found);
                    answer.found.retain(|known| found.contains(known));
                    for new in found {
                        answer.found.extend((!answer.found.contains(&new)).then_some(new));
                    }
                }
                Err(error) => answer.error = Some(error.to_string()),
            }
            answer.next_lookup = Some(Instant::now() + started.elapsed().max(QUICK_LOOKUP));
            sender.send_replace(answer);
        });
        answers
    }
}
