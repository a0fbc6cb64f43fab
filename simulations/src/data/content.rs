//! The contents of a simulated file. Versions share their pages, so keeping every past state is cheap.

use std::{collections::BTreeMap, fmt, sync::Arc};

use rand::{RngExt as _, rngs::StdRng};

pub(super) const PAGE: u64 = 4_096;

static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) size: u64,
    /// A page of zeros is stored as a hole, so files with equal bytes compare equal.
    pages: BTreeMap<u64, Arc<Vec<u8>>>,
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum = |page: &[u8]| page.iter().fold(0_u16, |sum, byte| sum.wrapping_mul(31).wrapping_add((*byte).into()));
        let sums: Vec<_> = self.pages.iter().map(|(number, page)| (number, sum(page))).collect();
        write!(f, "{} bytes {sums:?}", self.size)
    }
}

/// Splits a byte range into pages. Yields the page number, the offset within the page, the number of preceding bytes in
/// the range, and the length.
pub(super) fn pieces(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, usize, usize)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = offset + done as u64;
        let inside = (at % PAGE) as usize;
        let before = done;
        let count = (PAGE as usize - inside).min(length - done);
        done += count;
        (count > 0).then_some((at / PAGE, inside, before, count))
    })
}

impl Content {
    /// Returns the disk space used.
    pub(super) fn used(&self) -> u64 {
        self.pages.len() as u64 * PAGE
    }

    pub(super) fn has_page(&self, number: u64) -> bool {
        self.pages.contains_key(&number)
    }

    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> usize {
        let length = self.size.saturating_sub(offset).min(buffer.len() as u64) as usize;
        for (number, inside, before, count) in pieces(offset, length) {
            let page = self.pages.get(&number).map_or(&ZEROS[..], |page| &page[..]);
            buffer[before..before + count].copy_from_slice(&page[inside..inside + count]);
        }
        length
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.size as usize];
        self.read(0, &mut bytes);
        bytes
    }

    pub(super) fn next_data(&self, offset: u64) -> Option<u64> {
        let next = self.pages.range(offset / PAGE..).next().map(|(number, _)| offset.max(number * PAGE));
        next.filter(|next| *next < self.size)
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        for (number, inside, before, count) in pieces(offset, bytes.len()) {
            let mut page = self.pages.remove(&number).map_or_else(|| ZEROS.to_vec(), Arc::unwrap_or_clone);
            page[inside..inside + count].copy_from_slice(&bytes[before..before + count]);
            if page[..] != ZEROS[..] {
                self.pages.insert(number, Arc::new(page));
            }
            self.size = self.size.max(offset + bytes.len() as u64);
        }
    }

    pub(super) fn punch(&mut self, offset: u64, length: u64) {
        let length = length.min(self.size.saturating_sub(offset));
        self.write(offset, &vec![0; length as usize]);
    }

    pub(super) fn resize(&mut self, size: u64) {
        self.pages.retain(|number, _| number * PAGE < size);
        self.punch(size, size.next_multiple_of(PAGE) - size);
        self.size = size;
    }

    /// Returns the contents after a power cut. The size and each page independently have either the synced or the new
    /// value.
    pub(super) fn torn(&self, saved: &Self, rng: &mut StdRng) -> Self {
        let mut torn = Self { size: self.size.max(saved.size), pages: BTreeMap::new() };
        for number in 0..torn.size.div_ceil(PAGE) {
            let from = if rng.random_bool(0.5) { self } else { saved };
            torn.pages.extend(from.pages.get(&number).map(|page| (number, Arc::clone(page))));
        }
        torn.resize(if rng.random_bool(0.5) { self.size } else { saved.size });
        torn
    }
}
