//! Checks a history by the times at which calls observed each version. It needs no log positions.
//!
//! A version is never reused, so a key has each version during one uninterrupted period. All calls
//! that wrote or observed the version took effect in this period. If the first of these calls
//! returned before the last one started, the key certainly had the version between these two times,
//! which are the *zone* of the version.
//!
//! For example, a put creates v1 and returns at 10, and a get that starts at 40 returns v1. The key
//! had v1 from 10 to 40. A get from 20 to 30 that returns v2 is therefore a contradiction.
//!
//! A write with the condition `if_version` replaces the required version directly. Versions that
//! replaced each other in this way form a *chain*, which has a zone as a whole.
//!
//! The checker looks for contradictions in four steps:
//! 1. `facts` collects the calls of each version. A version has one writer and one value, and at
//!    most one conditional write can replace it.
//! 2. `chains` checks that the calls along a chain are in order, that zones of a key do not
//!    overlap, and that no call found the key absent within a zone.
//! 3. `presence` checks that a key disappears only after a delete or an expiry, and exists only
//!    after a write.
//! 4. `cycle` checks calls that use several keys. The orders that their keys require must not
//!    contradict each other. `graph` finds the cycles.
//!
//! **Each contradiction proves a violation.** If a time to live or an unknown outcome allows
//! several explanations, the checker assumes a valid one. The absence of contradictions proves
//! nothing: this takes a [certificate](super::certificate).
//!
//! The method follows Gibbons and Korach, "Testing Shared Memories", 1997. It takes O(n log n)
//! time, except for large pages over many keys. A history starts with empty keyspaces.

mod chains;
mod cycle;
mod facts;
mod graph;
mod key_facts;
mod presence;

use super::history::History;
use super::violation::Violation;
use facts::Facts;

/// Looks for results that are impossible given the start and end times of the calls.
///
/// # Errors
/// The first contradiction.
pub fn check(history: &History) -> Result<(), Violation> {
    // Group the calls by the key and the version that they wrote or observed.
    let facts = Facts::collect(history)?;
    let mut chains_by_key = Vec::with_capacity(facts.keys.len());
    for key in &facts.keys {
        // A key has one version at a time, so the periods of its versions must not overlap.
        let chains = chains::find_version_chains(key)?;
        chains::check_no_overlap(key, &chains)?;

        // The key exists only after a write, and disappears only after a delete or an expiry.
        presence::check(key)?;
        chains_by_key.push(chains);
    }

    // The orders that different keys require of a `list` or a transaction must agree.
    if facts.has_multi_key_calls {
        cycle::check(&facts, &chains_by_key)?;
    }
    Ok(())
}
