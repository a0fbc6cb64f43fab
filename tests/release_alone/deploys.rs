//! Updates to a version that crashes, one that turns unhealthy, one that hangs and a good one, at the default times.

use postroad_test_support::{deploys, programs};

// With and without the leader's death, a good update loses no request, and a bad one only those that its first replica
// answers wrongly.
#[test]
fn no_update_takes_the_service_down() {
    let Some(_) = programs::find(&["python3", "ip"]) else { return };
    // The benchmark waits for the default start period.
    let Some(deploys) = deploys::all("--health-start-period 30") else { return };
    for deploy in &deploys {
        let deploys::Deploy { case, requests, answered_by_new, lost, .. } = deploy;
        println!("{case}: {requests} requests, {answered_by_new} answered by the new version, {} lost", lost.len());
        println!("  rollback {:.1?} s, in all {:.1?} s", deploy.seconds_of_rollback(), deploy.seconds());
    }
    deploys.iter().for_each(deploys::Deploy::check);
}
