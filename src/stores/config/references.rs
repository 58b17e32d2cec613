//! Checks the references between entries: each leads to an existing entry of the right kind, without cycles.

use std::collections::{BTreeMap, BTreeSet};

use super::entry::{EntryKind, RegistryEntry, SkippedEntry};
use super::entry_id::{EntryId, Reference, Wanted};
use super::problem::Problem;
use super::suggest::did_you_mean;

impl Wanted {
    fn accepts(self, kind: &EntryKind) -> bool {
        match self {
            #[cfg(feature = "sql")]
            Self::Database => kind.is_database(),
            Self::Store => kind.is_store(),
        }
    }

    const fn description(self) -> &'static str {
        match self {
            #[cfg(feature = "postgres")]
            Self::Database => "a database (db.sql.sqlite, db.sql.postgres)",
            #[cfg(all(feature = "sql", not(feature = "postgres")))]
            Self::Database => "a database (db.sql.sqlite)",
            Self::Store => "a store",
        }
    }
}

/// Checks the references between entries, such as from an SQL store to its database. Entry ids must be unique.
pub(super) fn check(entries: &[RegistryEntry], skipped: &[SkippedEntry]) -> Vec<Problem> {
    let by_id = entries.iter().map(|entry| (entry.id(), entry)).collect();
    let graph = Graph { by_id, skipped };

    // Report each cycle of references once, and check the targets of all other references.
    let cycles = graph.cycles(entries);
    let in_cycle: BTreeSet<_> = cycles.iter().flatten().map(|entry| entry.id()).collect();
    let mut problems: Vec<_> = cycles.iter().filter_map(|cycle| cycle_problem(cycle)).collect();
    for entry in entries.iter().filter(|entry| !in_cycle.contains(entry.id())) {
        problems.extend(entry.reference().and_then(|reference| graph.check_target(reference)));
    }
    problems
}

struct Graph<'a> {
    by_id: BTreeMap<&'a EntryId, &'a RegistryEntry>,
    skipped: &'a [SkippedEntry],
}

impl<'a> Graph<'a> {
    /// Returns a problem if the referenced entry is missing, was skipped, or has the wrong kind.
    fn check_target(&self, reference: &Reference) -> Option<Problem> {
        let Reference { target, wanted, origin } = reference;
        let expected_kind = wanted.description();
        let message = if let Some(entry) = self.by_id.get(target) {
            if wanted.accepts(entry.kind()) {
                return None;
            }
            format!("{target} is a {}; name {expected_kind}", entry.kind().name())
        } else if let Some(skipped) =
            self.skipped.iter().find(|entry| entry.id() == target.as_str())
        {
            let kind = skipped.kind();
            format!("{target} is of the foreign kind {kind} and was left out; name {expected_kind}")
        } else {
            let candidates = self.by_id.values().filter(|entry| wanted.accepts(entry.kind()));
            let suggestion =
                did_you_mean(target.as_str(), candidates.map(|entry| entry.id().as_str()));
            format!("there is no entry {target}{suggestion} (it has to be {expected_kind})")
        };
        Some(Problem::new(origin.clone(), message))
    }

    /// Returns each cycle of references once, as the list of its entries.
    fn cycles(&self, entries: &'a [RegistryEntry]) -> Vec<Vec<&'a RegistryEntry>> {
        let mut visited = BTreeSet::new();
        let mut cycles = Vec::new();
        for start in entries {
            // Follow the references until they end, or reach a visited entry.
            let mut path = Vec::new();
            let mut next = Some(start);
            while let Some(entry) = next.filter(|entry| !visited.contains(entry.id())) {
                visited.insert(entry.id());
                path.push(entry);
                next = self.referenced_by(entry);
            }

            // If the path leads back into itself, its tail is a cycle.
            if let Some(revisited) = next
                && let Some(index) = path.iter().position(|entry| entry.id() == revisited.id())
            {
                cycles.push(path.split_off(index));
            }
        }
        cycles
    }

    fn referenced_by(&self, entry: &RegistryEntry) -> Option<&'a RegistryEntry> {
        self.by_id.get(&entry.reference()?.target).copied()
    }
}

/// Returns the problem that describes a cycle of references, such as `a -> b -> a`.
fn cycle_problem(cycle: &[&RegistryEntry]) -> Option<Problem> {
    let first = cycle.first()?;
    let reference = first.reference()?;
    let ids: Vec<&str> = cycle.iter().chain([first]).map(|entry| entry.id().as_str()).collect();
    let path = ids.join(" -> ");
    let expected_kind = reference.wanted.description();
    let message = format!("{path} is a cycle of references; name {expected_kind} in one of them");
    Some(Problem::new(reference.origin.clone(), message))
}
