//! A copy of the bytes of a file, and the ways in which a power failure tears them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use rustix::fs::{Advice, SeekFrom, fadvise, seek};

/// The unit that reaches a disk whole or not at all.
pub const PAGE: u64 = 4 << 10;
const CHUNK: u64 = 16 * PAGE;
pub const WHOLE: Range<u64> = 0..u64::MAX;
/// Limit for the copies of one folder. Zeros need no room.
pub const COPIED_BYTES_MAX: usize = 1 << 30;
static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];

/// The only page of an append that is lost. A record's header, body and end need different checks.
#[derive(Clone, Copy)]
pub enum Gap {
    First,
    Inner,
    Last,
}

/// Clones share their bytes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Content {
    pub length: u64,
    /// The chunks by their offsets, each without the pages of zeros at its end.
    chunks: BTreeMap<u64, Arc<[u8]>>,
    /// Size of all chunks.
    pub bytes: usize,
}

impl Content {
    /// Takes over a range of a file. With [`WHOLE`], the copy may also shrink.
    pub fn copy_from(
        &mut self,
        file: &File,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<()> {
        // Reading ahead would turn preallocated space into data, which each later sync has to read.
        _ = fadvise(file, 0, None, Advice::Random);
        let end = range.end.min(file.metadata()?.len());
        if range == WHOLE || end > self.length.max(range.start) {
            self.resize(end);
        }
        let (mut from, mut chunk) = (range.start, vec![0; CHUNK as usize]);
        while from < end {
            let offset = from / CHUNK * CHUNK;
            let part = (from - offset) as usize..CHUNK.min(end - offset) as usize;
            if part.len() < chunk.len() {
                chunk = self.chunk(offset);
            }
            let length = file.read_at(&mut chunk[part.clone()], from)?;
            chunk[part][length..].fill(0);
            self.set_chunk(offset, &chunk);
            if self.bytes > bytes_max {
                return Err(io::Error::other("the folder has more than 1 GiB of data"));
            }

            let next = offset + CHUNK;
            from = match self.chunks.range(next..).next().map_or(end, |(known, _)| *known) {
                known if known <= next => next,
                known => match seek(file, SeekFrom::Data(next)) {
                    Err(rustix::io::Errno::NXIO) => known,
                    data => known.min(data?),
                },
            };
        }
        Ok(())
    }

    pub fn resize(&mut self, length: u64) {
        if length < self.length {
            let offset = length / CHUNK * CHUNK;
            let mut last = self.chunk(offset);
            last[(length - offset) as usize..].fill(0);
            self.bytes -= self.chunks.split_off(&offset).values().map(|it| it.len()).sum::<usize>();
            self.set_chunk(offset, &last);
        }
        self.length = length;
    }

    /// Returns a random state between this content and a newer one.
    ///
    /// Each overwritten page is old or new, and an append survives up to the end of a page. With
    /// `has_zeros`, pages within that part may be missing too: the `gap`, or else any.
    pub fn torn_towards(&self, newer: &Self, has_zeros: bool, gap: Option<Gap>) -> Self {
        let lost_page = gap.map(|gap| match gap {
            Gap::First => self.length / PAGE,
            Gap::Inner => self.length / PAGE + 1,
            Gap::Last => newer.length.saturating_sub(1) / PAGE,
        });
        let mut torn = Self { length: self.length.max(newer.length), ..self.clone() };
        for &offset in BTreeSet::from_iter(self.chunks.keys().chain(newer.chunks.keys())) {
            if self.chunks.get(&offset) == newer.chunks.get(&offset) {
                continue;
            }
            let (mut chunk, new_chunk) = (self.chunk(offset), newer.chunk(offset));
            for start in (0..CHUNK).step_by(PAGE as usize) {
                let is_appended = newer.length > self.length && offset + start + PAGE > self.length;
                let survives = match lost_page {
                    _ if is_appended && !has_zeros => true,
                    Some(lost) if is_appended => (offset + start) / PAGE != lost,
                    _ => fastrand::bool(),
                };
                if survives {
                    let page = start as usize..(start + PAGE) as usize;
                    chunk[page.clone()].copy_from_slice(&new_chunk[page]);
                }
            }
            torn.set_chunk(offset, &chunk);
        }
        let boundaries = self.length / PAGE + 1..newer.length.div_ceil(PAGE);
        torn.resize(match fastrand::u8(..8) {
            _ if has_zeros => newer.length,
            2.. if !boundaries.is_empty() => fastrand::u64(boundaries) * PAGE,
            dice if dice % 2 == 0 => newer.length,
            _ => newer.length.min(self.length),
        });
        torn
    }

    pub fn write(&self, empty: &File) -> io::Result<()> {
        self.chunks.iter().try_for_each(|(offset, chunk)| empty.write_all_at(chunk, *offset))?;
        empty.set_len(self.length)
    }

    fn chunk(&self, offset: u64) -> Vec<u8> {
        let mut chunk = vec![0; CHUNK as usize];
        if let Some(start) = self.chunks.get(&offset) {
            chunk[..start.len()].copy_from_slice(start);
        }
        chunk
    }

    fn set_chunk(&mut self, offset: u64, mut chunk: &[u8]) {
        while let Some(start) = chunk.strip_suffix(&ZEROS) {
            chunk = start;
        }
        let old = self.chunks.get(&offset).map_or(&[][..], |old| old);
        if old != chunk {
            self.bytes = self.bytes - old.len() + chunk.len();
            match chunk {
                [] => self.chunks.remove(&offset),
                _ => self.chunks.insert(offset, chunk.into()),
            };
        }
    }
}
