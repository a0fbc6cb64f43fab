//! Tests tunnels that relays admit in advance. A busy link rarely has to request admission, and an idle link never
//! does.

use postroad_cluster::limits::ADMISSION_BATCH_MAX;
use postroad_simulations::network::PathCondition;

use crate::support::{Fleet, half_close, ms, run, seconds};

/// The number of flows, which are opened sequentially.
const FLOWS: u64 = 200;

/// How many requests the consumer has sent to its relays.
fn asked(fleet: &Fleet) -> u64 {
    let relays = fleet.node(fleet.web).relays();
    let sessions = fleet.relays.iter().filter_map(|relay| relays.session(fleet.id(*relay)));
    sessions.map(|session| session.connection.counts().calls).sum()
}

#[test]
fn busy_link_requests_tunnel_admissions_in_batches() {
    run(|| async {
        let mut fleet = Fleet::new(150, PathCondition::default(), 1).await;
        let before = asked(&fleet);
        for _ in 0..FLOWS {
            // This is too little data to open a lane, which would be an additional request.
            fleet.open().await.echo().await;
        }
        let asked = asked(&fleet) - before;
        assert!(asked < FLOWS / 2, "{asked} requests for {FLOWS} flows");
        // An idle link requests nothing, and then starts again with a single tunnel.
        tokio::time::sleep(seconds(5)).await;
        let admitted = |fleet: &Fleet| fleet.relays.iter().map(|relay| fleet.service(*relay).counters.admitted).sum();
        let before: u64 = admitted(&fleet);
        half_close(fleet.open().await, true).await;
        // A relay's published state may be up to 100 ms old.
        tokio::time::sleep(ms(200)).await;
        let after: u64 = admitted(&fleet);
        assert_eq!(after, before + 1);
        assert!(before <= FLOWS + 4 * ADMISSION_BATCH_MAX as u64, "{before} tunnels were admitted");
    });
}
