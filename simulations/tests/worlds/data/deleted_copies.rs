//! Tests that a standby detects that its copy was deleted.

use postroad_cluster::workload::data::DataRole;
use postroad_simulations::{data::Harm, world::host};

use super::{A, B, Shop};
use crate::support::run;

#[test]
fn standby_stops_reporting_deleted_copy_even_while_owner_is_down() {
    for harm in [Harm::RootRemoved, Harm::RootReplaced, Harm::RootEmptied] {
        run(move || async move {
            println!("{harm:?}");
            let mut shop = Shop::new(5_040).await;
            shop.world.crash(A);
            shop.stays("the standby reports its copy", 100, |shop| shop.report(B).copy.is_some()).await;

            shop.harm(B, harm);
            let has_no_copy = |shop: &Shop| {
                let report = shop.report(B);
                report.role == Some(DataRole::Standby) && report.copy.is_none()
            };
            shop.until("the standby reports no copy", 60, has_no_copy).await;
            let calls_before = shop.world.data.calls(host(B));
            shop.stays("the standby still reports no copy", 100, has_no_copy).await;
            let calls = shop.world.data.calls(host(B)) - calls_before;
            assert!(calls < 1_000, "the standby kept scanning its files: {calls} calls");

            shop.world.start(A).await.unwrap();
            shop.settles(A, B).await;
        });
    }
}
