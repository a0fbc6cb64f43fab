//! Tests which earlier copies a standby keeps, and what it does when disk space is low or its owner was rolled back.

use postroad_copier::{EarlierCopy, Ending, Error, Hold};
use postroad_core::time::WallTime;
use postroad_simulations::{data::Edit, owners::name, world::host};
use tokio::time::sleep;

use super::{CHANGES, CopyFault, FILES, Node, Pair, RESERVE, Side, WORKLOAD};
use crate::support::{run, seconds};

const BULK: Edit = Edit::Write { path: "bulk", offset: 0, length: 1_000_000 };

impl Pair {
    async fn newest(&mut self) -> WallTime {
        self.kept(Side::Standby).await.newest.expect("the standby has a copy").taken
    }

    async fn has_earlier(&mut self, side: Side, taken: WallTime) -> bool {
        self.kept(side).await.earlier.iter().any(|copy| copy.taken == taken)
    }

    async fn held(&mut self, hold: Hold) -> EarlierCopy {
        let earlier = self.kept(Side::Standby).await.earlier;
        *earlier.iter().find(|copy| copy.hold == Some(hold)).unwrap_or_else(|| panic!("no {hold:?} in {earlier:?}"))
    }

    /// Sends a copy that the standby must reject without changing its files, and returns the error.
    async fn refusal(&mut self) -> Error {
        let before = self.data.image(host(self.standby.index));
        let (sent, _) = self.transfer(Ending::Freeze, CopyFault::None).await;
        assert_eq!(self.data.image(host(self.standby.index)).difference(&before), "");
        sent.expect("the owner is running").expect_err("the copy should be rejected")
    }
}

#[test]
fn keeps_a_restorable_copy_for_each_age() {
    run(|| async {
        let mut pair = Pair::with_copy(&FILES).await;
        pair.ages = vec![seconds(20), seconds(90)];
        let first = pair.newest().await;
        for _ in 0..30 {
            sleep(seconds(10)).await;
            pair.copy().await;
            let newest = pair.newest().await;
            let earlier = pair.kept(Side::Standby).await.earlier;
            assert!(earlier.iter().filter(|copy| copy.hold.is_none()).count() <= 4, "{earlier:?}");
            for age in pair.ages.iter().copied().filter(|age| newest.since(first) >= *age) {
                let fits = |copy: &EarlierCopy| (age..=2 * age + seconds(15)).contains(&newest.since(copy.taken));
                assert!(earlier.iter().any(fits), "no copy of {age:?} at {newest:?} in {earlier:?}");
            }
        }
    });
}

#[test]
fn earlier_copy_is_dropped_to_free_space_for_the_newest() {
    run(|| async {
        let mut pair = Pair::with_copy(&[BULK]).await;
        let first = pair.newest().await;
        pair.edit(&[BULK]);
        pair.copy().await;
        assert!(pair.has_earlier(Side::Standby, first).await);

        // The journal and the new file need two megabytes, and the first copy has one.
        pair.edit(&[Edit::Write { path: "more", offset: 0, length: 1_000_000 }]);
        pair.data.leave_free(host(1), Some(RESERVE + 1_600_000));
        pair.copy().await;
        assert!(!pair.has_earlier(Side::Standby, first).await);
    });
}

#[test]
fn dropping_last_earlier_copy_for_disk_space_is_reported_until_one_is_kept() {
    run(|| async {
        let mut pair = Pair::with_copy(&[BULK]).await;
        pair.ages = vec![seconds(20)];
        let first = pair.newest().await;
        assert_eq!(pair.kept(Side::Standby).await.dropped_for_space, None);

        // Every block is overwritten, and the journal leaves no space for the previous blocks.
        pair.edit(&[BULK]);
        pair.data.leave_free(host(1), Some(RESERVE + 1_600_000));
        pair.copy().await;
        let kept = pair.kept(Side::Standby).await;
        assert!(kept.earlier.is_empty(), "{kept:?}");
        assert_eq!(kept.dropped_for_space, Some(first));

        pair.data.leave_free(host(1), None);
        pair.copy().await;
        assert_eq!(pair.kept(Side::Standby).await.dropped_for_space, Some(first));
        sleep(seconds(20)).await;
        pair.copy().await;
        assert_eq!(pair.kept(Side::Standby).await.dropped_for_space, None);
    });
}

#[test]
fn a_copy_from_before_routine_shrinking_is_kept_without_a_hold_until_it_expires() {
    run(|| async {
        let mut pair = Pair::with_copy(&[BULK]).await;
        pair.ages = vec![seconds(600)];
        let mut before_shrinking = Vec::new();
        for _ in 0..10 {
            pair.edit(&[Edit::Write { path: "bulk", offset: 1_100_000, length: 1 }]);
            pair.copy().await;
            before_shrinking.push(pair.newest().await);
            pair.edit(&[Edit::Resize { path: "bulk", size: 100 }]);
            pair.copy().await;
        }
        let earlier = pair.kept(Side::Standby).await.earlier;
        assert!(earlier.len() <= 5 && earlier.iter().all(|copy| copy.hold.is_none()), "{earlier:?}");
        for taken in &before_shrinking[7..] {
            assert!(pair.listed.files(host(1), *taken).is_some(), "{taken:?} is not in {earlier:?}");
        }

        for _ in 0..3 {
            sleep(seconds(600)).await;
            pair.copy().await;
        }
        assert!(!pair.has_earlier(Side::Standby, before_shrinking[9]).await);
    });
}

#[test]
fn held_copy_limit_does_not_block_copies_and_dropped_copy_is_reported() {
    run(|| async {
        let mut pair = Pair::with_copy(&FILES).await;
        let mut before_deletions = Vec::new();
        for _ in 0..10 {
            before_deletions.push(pair.newest().await);
            pair.edit(&[Edit::RemoveAll]);
            pair.copy().await;
            pair.edit(&FILES);
            pair.copy().await;
        }
        let kept = pair.kept(Side::Standby).await;
        let held: Vec<_> = kept.earlier.iter().filter(|copy| copy.hold.is_some()).map(|copy| copy.taken).collect();
        assert_eq!(held, [&before_deletions[..1], &before_deletions[3..]].concat());
        assert_eq!(kept.dropped_at_limit, Some(before_deletions[2]));

        pair.standby.site.tidy(&pair.standby.port.files(), held).await.unwrap();
        assert_eq!(pair.kept(Side::Standby).await.dropped_at_limit, None);
    });
}

#[test]
fn held_copy_blocks_new_copies_until_space_is_freed_or_it_is_released() {
    for is_released in [false, true] {
        run(move || async move {
            let mut pair = Pair::with_copy(&[BULK]).await;
            let before_deletion = pair.data.image(host(1));
            pair.edit(&[Edit::RemoveAll]);
            pair.data.leave_free(host(1), Some(RESERVE + 400_000));
            let refusal = pair.refusal().await;
            assert!(matches!(&refusal, Error::NoRoom(why) if why.contains("release")), "{refusal}");
            // The operator can release only what is listed.
            let held = pair.held(Hold::Deletion).await;

            if is_released {
                pair.standby.site.tidy(&pair.standby.port.files(), vec![held.taken]).await.unwrap();
            } else {
                pair.data.leave_free(host(1), None);
            }
            pair.copy().await;
            let expected = if is_released { None } else { Some(&before_deletion) };
            assert_eq!(pair.listed.files(host(1), held.taken), expected);
        });
    }
}

#[test]
fn rename_needs_no_extra_disk_space() {
    run(|| async {
        let large = Edit::Write { path: "folder/large", offset: 0, length: 2_000_000 };
        let mut pair = Pair::with_copy(&[Edit::Directory("folder"), large]).await;
        let first = pair.newest().await;
        pair.edit(&[Edit::Rename { from: "folder", to: "moved" }]);
        pair.data.leave_free(host(1), Some(RESERVE + 600_000));
        pair.copy().await;
        assert!(pair.has_earlier(Side::Standby, first).await);
    });
}

#[test]
fn earlier_copies_survive_move_and_writes_by_new_owner() {
    run(|| async {
        let mut pair = Pair::with_copy(&FILES).await;
        let first = pair.newest().await;
        let first_files = pair.data.image(host(1));
        pair.copy().await;
        pair.attempt(true, CopyFault::None).await.unwrap();
        assert_eq!(pair.owner.index, 1);

        pair.edit(&CHANGES);
        pair.owner.site.tidy(&pair.owner.port.files(), Vec::new()).await.unwrap();
        pair.copy().await;
        assert_eq!(pair.listed.files(host(1), first), Some(&first_files));
    });
}

#[test]
fn rolled_back_owner_is_rejected_until_accepted_and_newer_copy_is_then_held() {
    run(|| async {
        let mut pair = Pair::with_copy(&FILES).await;
        pair.data.take_snapshot(host(0));
        pair.edit(&CHANGES);
        pair.copy().await;
        let newer_files = pair.data.image(host(1));
        pair.data.cut_power(host(0));
        pair.data.set_back(host(0));
        pair.owner = Node::start(&pair.data, &pair.clocks, 0);
        pair.data.start(host(0), &name());
        // From the second attempt on, the owner's counter is higher than the standby's.
        for _ in 0..4 {
            let refusal = pair.refusal().await;
            assert!(matches!(&refusal, Error::Unsound(why) if why.contains("rolled back")), "{refusal}");
        }

        pair.term += 1;
        pair.owner.site.found(&pair.owner.port.files(), WORKLOAD, pair.term).await.unwrap();
        pair.standby.site.stand_by(&pair.standby.port.files(), WORKLOAD, pair.term, None).await.unwrap();
        pair.copy().await;
        let held = pair.held(Hold::SetBack).await;
        assert_eq!(pair.listed.files(host(1), held.taken), Some(&newer_files));
    });
}
