//! Tests that after any failure, the standby keeps a generation that can be promoted, and can restore what it lists.

use postroad_copier::{Ending, Error};
use postroad_simulations::{data::SimData, owners::name, world::host};

use super::{CHANGES, CopyFault, FILES, Pair, Side};
use crate::support::{cases, run};

/// Injects a fault into one call of a copy, in another run into a later call, and so on until the copy finishes first.
/// Without `POSTROAD_ALL_CASES`, it tries only some of the calls.
fn inject_at_each_call(first_call: usize, mishap_at: impl Fn(u64) -> CopyFault) {
    let mut call = cases(first_call, 1) as u64;
    loop {
        let copy_fault = mishap_at(call);
        let fault_fired = run(move || async move {
            let mut pair = Pair::with_copy(&FILES).await;
            pair.edit(&CHANGES);
            let fault_fired = pair.attempt(false, copy_fault).await?;
            pair.attempt(false, CopyFault::None).await.map(|_| fault_fired)
        });
        if !fault_fired.unwrap_or_else(|finding| panic!("{copy_fault:?}: {finding:?}")) {
            break;
        }
        call += cases(17, 1) as u64;
    }
    assert!(call > 100, "finished after only {call} calls");
}

#[test]
fn survives_transient_standby_error_at_each_call() {
    for (number, kind) in SimData::ERRORS.into_iter().enumerate() {
        inject_at_each_call(1 + 6 * number, |call| CopyFault::Failure { call, kind, lasts: false });
    }
}

#[test]
fn survives_persistent_standby_error_from_each_call() {
    for (number, kind) in SimData::ERRORS.into_iter().enumerate() {
        inject_at_each_call(4 + 6 * number, |call| CopyFault::Failure { call, kind, lasts: true });
    }
}

#[test]
fn survives_standby_power_loss_at_each_call_with_every_kind_of_change() {
    inject_at_each_call(1, |call| CopyFault::PowerCut(Side::Standby, call));
}

#[test]
fn a_standby_that_runs_out_of_inodes_keeps_its_files_as_they_were() {
    run(|| async {
        let mut pair = Pair::with_copy(&FILES).await;
        pair.edit(&CHANGES);
        pair.data.stop(host(0), &name());
        let old_files = pair.data.image(host(1));
        let mut inodes = 0;
        loop {
            pair.data.leave_inodes(host(1), inodes);
            let (sent, _) = pair.transfer(Ending::Freeze, CopyFault::None).await;
            if matches!(sent, Some(Ok(_))) {
                break;
            }
            assert!(matches!(sent, Some(Err(Error::NoRoom(_)))) && inodes < 50, "{inodes} inodes: {sent:?}");
            assert_eq!(pair.data.image(host(1)).difference(&old_files), "", "{inodes} inodes");
            inodes += 1;
        }
        assert!(inodes > 4, "{inodes} inodes were enough for four new names and the journal");
        assert_eq!(pair.data.image(host(1)).difference(&pair.data.image(host(0))), "");
    });
}
