//! Tests that a restore yields exactly its restore point, can be undone, and never leaves a mix of old and new files.

use std::io::ErrorKind;

use postroad_copier::{Error, Hold, Restore, Source, undo_restore};
use postroad_core::time::WallTime;
use postroad_simulations::{
    data::{Image, SimData},
    owners::name,
    world::host,
};
use tokio::{io::duplex, time::sleep};

use super::{CHANGES, FILES, Node, PLATFORM, Pair, Side, WORKLOAD};
use crate::support::{cases, run, seconds};

/// The fault that is injected into a call on the owner.
#[derive(Clone, Copy, Debug)]
enum CallFault {
    PowerCut,
    Failure { kind: ErrorKind, lasts: bool },
}

/// Returns a pair whose standby has an earlier copy, and the time and files of that copy.
async fn pair_with_earlier_copy() -> (Pair, WallTime, Image) {
    let mut pair = Pair::with_copy(&FILES).await;
    let files = pair.data.image(host(1));
    pair.edit(&CHANGES);
    pair.copy().await;
    sleep(seconds(3)).await;
    let taken = pair.kept(Side::Standby).await.earlier[0].taken;
    (pair, taken, files)
}

impl Pair {
    /// Performs the archivist's steps for a restore, and returns the files that the restore replaced.
    async fn restore(&mut self, from: Side, taken: WallTime) -> Result<Image, Error> {
        let Self { data, owner, standby, term, .. } = self;
        let files = owner.port.files();
        let mut restore = Restore::begin(&mut owner.site, &files).await?;
        restore.save_present(&files).await?;
        if from == Side::Owner {
            restore.fetch(&files, Source::Own { taken }).await?;
        } else {
            let (mut near, mut far) = duplex(16 << 10);
            let source = Source::Standby { stream: &mut near, workload: WORKLOAD, term: *term, taken };
            let standby_files = standby.port.files();
            let serving = standby.site.receive(&standby_files, &mut far, PLATFORM);
            let (fetched, _) = tokio::join!(biased; restore.fetch(&files, source), serving);
            fetched?;
        }
        restore.check_room(&files).await?;
        data.stop(host(owner.index), &name());
        let replaced = data.image(host(owner.index));
        restore.write(&files, 1).await?;
        Ok(replaced)
    }

    fn start_without_findings(&self) {
        self.data.start(host(self.owner.index), &name());
        let findings = self.data.take_findings();
        assert!(findings.is_empty(), "{findings:?}");
    }
}

#[test]
fn restore_yields_the_restore_point_and_undo_yields_the_replaced_files() {
    run(|| async {
        let (mut pair, taken, image) = pair_with_earlier_copy().await;
        pair.data.allow_restore(host(0), image.clone());
        let replaced = pair.restore(Side::Standby, taken).await.unwrap();
        assert_eq!(pair.data.image(host(0)).difference(&image), "");
        pair.start_without_findings();
        sleep(seconds(3)).await;
        pair.copy().await;

        let undo = pair.kept(Side::Owner).await.earlier[0];
        assert_eq!(undo.hold, Some(Hold::Restore));
        pair.data.allow_restore(host(0), replaced.clone());
        pair.restore(Side::Owner, undo.taken).await.unwrap();
        assert_eq!(pair.data.image(host(0)).difference(&replaced), "");
        pair.start_without_findings();
    });
}

/// Injects the fault into this call of a restore. Returns whether the restore reached that call.
async fn restore_with(call_fault: CallFault, call: u64) -> bool {
    println!("{call_fault:?} at call {call}");
    let (mut pair, taken, image) = pair_with_earlier_copy().await;
    let data = pair.data.clone();
    let faulty_call = data.calls(host(0)) + call;
    match call_fault {
        CallFault::PowerCut => _ = data.cut_power_at(host(0), call),
        CallFault::Failure { kind, lasts } => data.fail_at(host(0), call, kind, lasts),
    }
    data.allow_restore(host(0), image.clone());
    let restored = pair.restore(Side::Standby, taken).await;
    let fault_fired = data.calls(host(0)) >= faulty_call;
    assert!(fault_fired || restored.is_ok(), "{restored:?}");

    data.mend(host(0));
    if matches!(call_fault, CallFault::PowerCut) {
        data.cut_power(host(0));
        pair.owner = Node::start(&data, &pair.clocks, 0);
    }
    undo_restore(&mut pair.owner.site, &pair.owner.port.files()).await.unwrap();
    if restored.is_ok() {
        assert_eq!(data.image(host(0)).difference(&image), "");
    }
    pair.restore_listed_copies().await.unwrap();
    pair.start_without_findings();
    fault_fired
}

/// Without `POSTROAD_ALL_CASES`, it tries only some of the calls.
fn inject_at_each_call(call_fault: CallFault, first_call: usize) {
    let mut call = cases(first_call, 1) as u64;
    while run(move || restore_with(call_fault, call)) {
        call += cases(23, 1) as u64;
    }
    assert!(call > 100, "finished after only {call} calls");
}

#[test]
fn restore_is_atomic_under_power_loss_at_any_call() {
    inject_at_each_call(CallFault::PowerCut, 1);
}

#[test]
fn restore_is_atomic_under_failure_of_any_call() {
    for (number, kind) in SimData::ERRORS.into_iter().enumerate() {
        // A restore stops at its first error, so it hardly matters whether the failure lasts.
        inject_at_each_call(CallFault::Failure { kind, lasts: number == 0 }, 1 + 8 * number);
    }
}

#[test]
fn held_copy_limit_does_not_block_restores() {
    run(|| async {
        let (mut pair, taken, _) = pair_with_earlier_copy().await;
        let first_replaced = pair.restore(Side::Standby, taken).await.unwrap();
        for _ in 0..9 {
            sleep(seconds(3)).await;
            pair.restore(Side::Standby, taken).await.unwrap();
        }
        let kept = pair.kept(Side::Owner).await;
        assert!(kept.earlier.len() == 8 && kept.dropped_at_limit.is_some(), "{kept:?}");
        pair.restore(Side::Owner, kept.earlier[0].taken).await.unwrap();
        assert_eq!(pair.data.image(host(pair.owner.index)).difference(&first_replaced), "");
    });
}
