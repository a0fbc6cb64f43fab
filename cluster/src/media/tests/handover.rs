//! Tests a moving subscription, during which two media relays send the same track.

use std::collections::VecDeque;

use proptest::{collection::vec, prelude::*};

use crate::media::handover::{Handover, Subgroup, Verdict};

const OLD: u32 = 0;
const NEW: u32 = 1;

/// Eight groups of two subgroups.
fn track() -> impl Iterator<Item = Subgroup> {
    (0..16).map(|number| Subgroup { group: number / 2, id: number % 2 })
}

/// A relay whose streams start in order and end in any order.
#[derive(Default)]
struct Relay {
    unsent: VecDeque<Subgroup>,
    open: Vec<(Subgroup, Verdict)>,
    delivered: Vec<Subgroup>,
}

impl Relay {
    /// Advances an open stream, or starts the next stream if `stream` is not open.
    fn step(&mut self, handover: &mut Handover, generation: u32, stream: usize) {
        let open = (stream < self.open.len()).then(|| self.open.remove(stream));
        match open.or_else(|| Some((self.unsent.pop_front()?, Verdict::Wait))) {
            Some((subgroup, Verdict::Wait)) => self.open.push((subgroup, handover.begin(generation, subgroup))),
            Some((subgroup, Verdict::Forward)) => {
                handover.end(generation, subgroup, true);
                self.delivered.push(subgroup);
            }
            _ => {}
        }
    }
}

proptest! {
    // This holds whichever relay is ahead. The new relay's first group may be missing its start, so it does not count.
    #[test]
    fn a_move_loses_no_subgroup(skipped in 0..12_usize, steps in vec((any::<bool>(), 0..4_usize), 0..60)) {
        let mut handover = Handover::default();
        let [mut old, mut new] =
            [0, skipped].map(|skip| Relay { unsent: track().skip(skip).collect(), ..Relay::default() });
        let first_group = new.unsent[0].group;
        for (is_new, stream) in steps.into_iter().chain([(true, 0), (false, 0)].repeat(100)) {
            if is_new {
                new.step(&mut handover, NEW, stream);
            } else if !handover.is_done(OLD) {
                old.step(&mut handover, OLD, stream);
            }
        }
        for subgroup in track() {
            let is_from_new = subgroup.group > first_group && new.delivered.contains(&subgroup);
            prop_assert_ne!(old.delivered.contains(&subgroup), is_from_new, "{:?} comes once", subgroup);
        }
    }
}

#[test]
fn new_relay_resends_only_subgroups_that_the_old_one_left_incomplete() {
    let [first, next] = [5, 6].map(|group| Subgroup { group, id: 0 });
    for (is_complete, verdict) in [(true, Verdict::Discard), (false, Verdict::Forward)] {
        let mut handover = Handover::default();
        let begun =
            [(OLD, first), (NEW, first), (OLD, next), (NEW, next)].map(|(by, object)| handover.begin(by, object));
        assert_eq!(begun, [Verdict::Forward, Verdict::Wait, Verdict::Discard, Verdict::Forward]);
        assert!(!handover.is_done(OLD));
        handover.end(OLD, first, is_complete);
        assert_eq!((handover.begin(NEW, first), handover.is_done(OLD), handover.is_done(NEW)), (verdict, true, false));
    }
}
