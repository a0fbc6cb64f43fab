//! Helpers that build ordered maps and sort slices without bloating the binary.
//!
//! The standard library compiles a separate sort for each comparator, and another for each place that collects into a
//! `BTreeMap`. These helpers fill maps with a loop and share one sort across all slices.

use core::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Builds a map from `entries`. If a key occurs more than once, the last value wins.
pub fn map<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    for (key, value) in entries {
        map.insert(key, value);
    }
    map
}

/// Builds a set from `items`.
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

    /// Like [`Self::collect_map`], but stops at the first error and returns it.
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

    /// Computes each item's key only once, so the key may be expensive or may change during the sort.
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

/// Returns the current index of the item that belongs at each position of the sorted slice.
#[inline(never)]
fn sorted_order(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..length).collect();
    order.sort_by(|one, other| compare(*one, *other));
    order
}

/// Applies the permutation from [`sorted_order`] in place, one cycle at a time.
#[inline(never)]
fn rearrange(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut position = start;
        loop {
            // A position that points to itself is already done.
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
    fn stable_sort_matches_std_for_all_short_slices() {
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
    fn collect_map_and_collect_set_match_std() {
        let entries = [(2, "old"), (1, "only"), (2, "new")];
        assert_eq!(entries.into_iter().collect_map(), BTreeMap::from(entries));
        assert_eq!([2, 1, 2].into_iter().collect_set(), BTreeSet::from([1, 2]));
        assert_eq!(entries.into_iter().map(Ok::<_, ()>).try_collect_map(), Ok(BTreeMap::from(entries)));
        assert_eq!([Ok((1, 1)), Err("first"), Err("second")].into_iter().try_collect_map(), Err("first"));
    }
}
