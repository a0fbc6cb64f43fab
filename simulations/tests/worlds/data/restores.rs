//! Tests restoring the control plane from a backup that records an earlier owner.

use postroad_actors::recovery::backup::Backup;
use postroad_cluster::id::Role;
use postroad_simulations::{
    owners,
    world::{HostPlan, host},
};

use super::{A, B, C, Shop};
use crate::{support::run, workload::AMS};

impl Shop {
    async fn restore(&mut self, backup: Backup) {
        self.world.crash(AMS);
        let again = self.world.add(HostPlan { name: "ams", role: Role::Control });
        self.world.restore(again, backup).await.unwrap();
    }
}

/// The old owner never learned of the promotion, and its record agrees with the backup. Only the absent host knows
/// about the promotion.
#[test]
fn after_a_restore_from_before_a_promotion_the_old_owner_does_not_start() {
    run(|| async {
        let mut shop = Shop::new(5_301).await;
        let backup = shop.world.backup().await.unwrap();
        shop.world.crash(A);
        shop.promote(B).await;
        shop.world.crash(B);
        shop.restore(backup).await;
        shop.world.start(A).await.unwrap();
        let kept = shop.world.data.image(host(A));
        shop.stays("nothing starts", 70, |shop| shop.starts() == 2).await;
        shop.world.start(B).await.unwrap();
        shop.settles(B, C).await;
        shop.steps_down(A).await;
        assert_eq!((shop.losses(), shop.world.data.image(host(A)).difference(&kept)), (1, String::new()));
    });
}

#[test]
fn after_a_restore_from_before_a_move_the_new_owner_keeps_the_data() {
    for to in [B, C] {
        run(move || async move {
            let mut shop = Shop::new(5_302).await;
            let backup = shop.world.backup().await.unwrap();
            shop.begin_move(to).await;
            shop.settles(to, A).await;
            shop.restore(backup).await;
            shop.until("the owner is no longer in doubt", 120, |shop| !shop.ownership().is_doubted).await;
            shop.settles_anywhere().await;
            assert!(shop.runs_on(to) && shop.losses() == 0, "{}", shop.describe());
        });
    }
}

#[test]
fn old_owner_does_not_start_after_restore_from_before_standby_was_added() {
    run(|| async {
        let mut shop = Shop::empty(5_303, Role::Relay).await;
        let spec = owners::spec(&shop.world, &[A], false);
        owners::add(&shop.world, spec).await.unwrap();
        shop.until("the workload runs", 20, |shop| shop.runs_on(A)).await;
        let backup = shop.world.backup().await.unwrap();
        let on = vec![shop.id(A), shop.id(B)];
        shop.set(|spec| spec.on = on).await;
        shop.settles(A, B).await;
        shop.begin_move(B).await;
        shop.settles(B, A).await;
        shop.restore(backup).await;
        shop.stays("the workload does not run on the old owner", 90, |shop| !shop.runs_on(A)).await;
    });
}
