//! Fills ordered maps and sorts slices with little machine code.
//!
//! The standard library compiles a whole sort for each comparison, and another for each place that collects into a
//! `BTreeMap`. Here maps are filled by a loop, and all slices share one sort.

use core::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// A map of these entries. The last value of a key wins.
pub fn map<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    for (key, value) in entries {
        map.insert(key, value);
    }
    map
}

/// A set of these items.
pub fn set<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut set = BTreeSet::new();
    for item in items {
        set.insert(item);
    }
    set
}

/// Replaces `collect()` where the result is a `BTreeMap` or a `BTreeSet`.
pub trait Collect: Iterator + Sized {
    /// See [`map`].
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        map(self)
    }

    /// As [`Self::collect_map`], but stops at the first error and returns it.
    fn try_collect_map<K: Ord, V, E>(self) -> Result<BTreeMap<K, V>, E>
    where
        Self: Iterator<Item = Result<(K, V), E>>,
    {
        let mut map = BTreeMap::new();
        for entry in self {
            let (key, value) = entry?;
            map.insert(key, value);
        }
        Ok(map)
    }

    /// See [`set`].
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        set(self)
    }
}

impl<I: Iterator> Collect for I {}

/// Replaces the `sort` methods of slices. Equal items keep their order.
pub trait StableSort<T> {
    fn stable_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn stable_sort(&mut self)
    where
        T: Ord,
    {
        self.stable_sort_by(T::cmp);
    }

    /// Asks for the key of each item once, so the key may be costly, or may change meanwhile.
    fn stable_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> StableSort<T> for [T] {
    fn stable_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > 1 {
            let order = sorted_order(self.len(), &mut |one, other| compare(&self[one], &self[other]));
            rearrange(order, &mut |one, other| self.swap(one, other));
        }
    }

    fn stable_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        if self.len() > 1 {
            let mut keys = Vec::with_capacity(self.len());
            for item in &*self {
                keys.push(key(item));
            }
            let order = sorted_order(keys.len(), &mut |one, other| keys[one].cmp(&keys[other]));
            rearrange(order, &mut |one, other| self.swap(one, other));
        }
    }
}

/// For each position of the sorted slice, the position at which its item is now.
#[inline(never)]
fn sorted_order(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..length).collect();
    order.sort_by(|one, other| compare(*one, *other));
    order
}

/// Brings items into the order that [`sorted_order`] has found, one cycle of the permutation after the other.
#[inline(never)]
fn rearrange(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut position = start;
        loop {
            // A position that names itself is done.
            let source = core::mem::replace(&mut order[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_slice_is_sorted_as_the_standard_library_sorts_it() {
        for length in 0..=6 {
            for digits in 0..4_u32.pow(length) {
                let items: Vec<(u32, u32)> = (0..length).map(|at| (digits / 4_u32.pow(at) % 4, at)).collect();
                let mut expected = items.clone();
                expected.sort_by_key(|(key, _)| *key);

                let mut by_key = items.clone();
                by_key.stable_sort_by_key(|(key, _)| *key);
                assert_eq!(by_key, expected);

                let mut by_comparison = items.clone();
                by_comparison.stable_sort_by(|one, other| one.0.cmp(&other.0));
                assert_eq!(by_comparison, expected);

                let mut whole = items;
                whole.stable_sort();
                assert_eq!(whole, expected);
            }
        }
    }

    #[test]
    fn maps_and_sets_are_those_that_collect_gives() {
        let entries = [(2, "old"), (1, "only"), (2, "new")];
        assert_eq!(entries.into_iter().collect_map(), BTreeMap::from(entries));
        assert_eq!([2, 1, 2].into_iter().collect_set(), BTreeSet::from([1, 2]));
        assert_eq!(entries.into_iter().map(Ok::<_, ()>).try_collect_map(), Ok(BTreeMap::from(entries)));
        assert_eq!([Ok((1, 1)), Err("first"), Err("second")].into_iter().try_collect_map(), Err("first"));
    }
}
