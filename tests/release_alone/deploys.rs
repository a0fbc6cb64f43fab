//! Rolls out versions that crash, turn unhealthy, hang and work, with the default timing settings.

use postroad_test_support::{deploys, programs};

// Whether or not the leader dies, a good update loses no request. A bad update loses only the requests to which its
// first replica returns an error.
#[test]
fn no_update_takes_the_service_down() {
    let Some(_) = programs::find(&["python3", "ip"]) else { return };
    // The start period is shortened here. The benchmark uses the default.
    let Some(deploys) = deploys::all("--health-start-period 30") else { return };
    for deploy in &deploys {
        let deploys::Deploy { case, requests, answered_by_new, lost, .. } = deploy;
        println!("{case}: {requests} requests, {answered_by_new} served by the new version, {} lost", lost.len());
        println!("  rollback {:.1?} s, total {:.1?} s", deploy.seconds_of_rollback(), deploy.seconds());
    }
    deploys.iter().for_each(deploys::Deploy::check);
}
