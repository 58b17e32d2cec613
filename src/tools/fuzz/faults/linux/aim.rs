//! Chooses the sync at which the power fails, and how. Each kind of sync meets each crash state in turn,
//! so that a compaction is hit as often as an append.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::content::Gap;
use crate::tools::fuzz::faults::{CrashState, Moment};

/// With more kinds of syncs, the names of the files count as random.
const KINDS_MAX: usize = 48;

/// What tells one kind of sync from another.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Occasion {
    /// The file or folder, if it belongs to the store's folder.
    pub path: Option<PathBuf>,
    /// The kinds of the changes that the sync would commit.
    pub changes: BTreeSet<&'static str>,
    /// Number of pages that the new data touches. A plain append counts up to 3, anything else up to 2.
    pub pages: u64,
}

impl Occasion {
    /// Returns the states of the first failures here. Those with a random part come several times.
    fn states(&self) -> Vec<(CrashState, Option<Gap>)> {
        use CrashState::*;
        let names = self.changes.iter().map(|_| LostNames);
        let names = (!self.changes.is_empty())
            .then_some([LostData, LostNames])
            .into_iter()
            .flatten()
            .chain(names.skip(1));
        let gaps: &[_] = match (self.changes.is_empty(), self.pages) {
            (false, 1) => &[],
            (false, _) | (true, 1) => &[None],
            (true, 2) => &[Some(Gap::Last), Some(Gap::First)],
            (true, _) => &[Some(Gap::Inner), Some(Gap::Last)],
        };
        let tears = gaps.iter().flat_map(|gap| [(Zeros, *gap), (TornWrites, None)]);
        names.map(|state| (state, None)).chain(tears).collect()
    }
}

#[derive(Default)]
pub struct Aim {
    /// The kinds of syncs during writes, and during recovery.
    kinds: [BTreeMap<Occasion, Kind>; 2],
    pub is_recovering: bool,
    ignores_names: bool,
    /// The awaited moment. A kind fits if its progress is at most this.
    wanted: Option<(Moment, usize)>,
    /// Number of syncs that still pass, once such a kind has occurred.
    countdown: Option<u8>,
    /// The sync at which the disk hangs.
    hit: Option<Occasion>,
}

struct Kind {
    states: Vec<(CrashState, Option<Gap>)>,
    cuts: usize,
    /// True if it was awaited in vain.
    is_rare: bool,
}

impl Kind {
    /// Returns its failures as a percentage of its states.
    const fn progress(&self) -> usize {
        100 * self.cuts / self.states.len()
    }
}

impl Aim {
    pub fn take(&mut self, moment: Moment) {
        let kinds = &mut self.kinds[usize::from(self.is_recovering)];
        if let (Some((_, most)), None) = (self.wanted, self.countdown.take()) {
            kinds.values_mut().for_each(|kind| kind.is_rare |= kind.progress() <= most);
        }
        let least = kinds.values().filter(|kind| !kind.is_rare).map(Kind::progress).min();
        let most = match moment {
            Moment::Next => usize::MAX,
            Moment::InTurn => least.unwrap_or(usize::MAX),
            Moment::Rare => 0,
        };
        self.wanted = Some((moment, most));
    }

    /// Counts the failure at the sync that hangs, and returns the state whose turn it is, if any.
    pub fn next_state(&mut self) -> Option<(CrashState, Option<Gap>)> {
        let kind = self.kinds[usize::from(self.is_recovering)].get_mut(self.hit.as_ref()?)?;
        kind.cuts += 1;
        kind.states.get(kind.cuts - 1).copied()
    }

    /// Returns how many kinds of syncs have met all their states, and how many there are.
    pub fn coverage(&self) -> (usize, usize) {
        let kinds = || self.kinds.iter().flat_map(BTreeMap::values);
        (kinds().filter(|kind| kind.progress() >= 100).count(), kinds().count())
    }

    pub fn begin_recovery(&mut self) {
        (self.wanted, self.countdown, self.hit, self.is_recovering) = (None, None, None, true);
    }

    /// Returns true if the power fails at a sync.
    pub fn hits(&mut self, mut occasion: Occasion) -> bool {
        if !self.ignores_names && self.kinds[0].len() > KINDS_MAX {
            (self.ignores_names, self.kinds) = (true, Default::default());
        }
        occasion.path = occasion.path.map(|path| self.pattern(&path).into());
        let kind = self.kinds[usize::from(self.is_recovering)].entry(occasion.clone());
        let kind =
            kind.or_insert_with(|| Kind { states: occasion.states(), cuts: 0, is_rare: false });
        if let Some(left) = &mut self.countdown {
            *left = left.saturating_sub(1);
        } else if let Some((moment, most)) = self.wanted
            && (kind.progress() <= most
                || moment == Moment::Rare && kind.is_rare && fastrand::bool())
        {
            // The syncs just after a rare one may look like any other.
            let may_pass = moment != Moment::Next && kind.progress() >= 100;
            let later = if may_pass { fastrand::u8(..4).saturating_sub(1) } else { 0 };
            kind.cuts += usize::from(later > 0);
            self.countdown = Some(later);
        }
        self.hit = (self.countdown == Some(0)).then_some(occasion);
        self.hit.is_some()
    }

    /// Returns what the paths of one kind of files have in common.
    fn pattern(&self, path: &Path) -> String {
        if self.ignores_names {
            let ending = path.extension().filter(|ending| ending.len() <= 4).unwrap_or_default();
            let ending = ending.to_string_lossy().replace(char::is_numeric, "");
            return format!("{} {ending}", path.components().count());
        }
        let path = path.to_string_lossy();
        let words = path.split(|it: char| !it.is_alphanumeric());
        Vec::from_iter(words.map(|it| if it.contains(char::is_numeric) { "#" } else { it }))
            .join(" ")
    }
}
