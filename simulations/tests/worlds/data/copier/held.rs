//! Tests that a held copy is either intact or no longer listed.

use postroad_copier::{Hold, dropped_by_promotion};
use postroad_core::time::WallTime;
use postroad_simulations::{
    data::{Edit, Harm},
    owners::name,
    world::host,
};

use super::{Pair, RESERVE, Side};
use crate::support::run;

const LARGE: Edit = Edit::Write { path: "large", offset: 0, length: 500_000 };

/// Creates an owner and a standby. The standby has a held copy (one that is kept until the operator releases it), which
/// still shares a file with the standby's current data.
async fn pair_with_held_copy() -> (Pair, WallTime) {
    let paths: Vec<&'static str> = (0..200).map(|number| &*format!("upload-{number}").leak()).collect();
    let mut files = vec![LARGE];
    files.extend(paths.iter().map(|path| Edit::Write { path, offset: 0, length: 10 }));
    let mut pair = Pair::with_copy(&files).await;
    pair.edit(&paths.into_iter().map(Edit::Remove).collect::<Vec<_>>());
    pair.copy().await;
    let held = pair.kept(Side::Standby).await.earlier[0];
    assert_eq!(held.hold, Some(Hold::Deletion));
    (pair, held.taken)
}

#[test]
fn a_promotion_completes_a_held_copy_or_drops_it() {
    for has_space in [true, false] {
        run(move || async move {
            let (mut pair, held) = pair_with_held_copy().await;
            pair.data.stop(host(0), &name());
            pair.data.leave_free(host(1), (!has_space).then_some(RESERVE + 400_000));
            let files = pair.standby.port.files();
            let costs = pair.kept(Side::Standby).await.completion_costs;
            let announced = dropped_by_promotion(&files, &pair.standby.port, &costs).await.unwrap().pop();
            assert_eq!(announced, (!has_space).then_some(held));
            pair.standby.site.take_over(&files, pair.acknowledged.unwrap(), 2).await.unwrap();
            assert_eq!(pair.kept(Side::Standby).await.dropped_incomplete, announced);

            pair.data.leave_free(host(1), None);
            pair.data.start(host(1), &name());
            pair.data.edit(host(1), &[LARGE]);
            pair.restore_listed_copies().await.unwrap();
            assert_eq!(pair.listed.files(host(1), held).is_some(), has_space);
        });
    }
}

#[test]
fn a_held_copy_is_dropped_once_its_blocks_are_on_neither_host() {
    run(|| async {
        let (mut pair, held) = pair_with_held_copy().await;
        pair.data.harm(host(1), Harm::RootEmptied);
        pair.edit(&[LARGE]);
        pair.copy().await;
        assert!(pair.listed.files(host(1), held).is_none());
        assert_eq!(pair.kept(Side::Standby).await.dropped_incomplete, Some(held));
    });
}
