//! Tests that nodes immediately leave a relay whose host returns ICMP "port unreachable", and that forged errors are
//! harmless.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use postroad_simulations::network::{Datagram, PathCondition};
use postroad_transport::packet::{self, Header, PacketType};

use crate::support::{Fleet, ms, run, seconds, until_slowly};

// With four crashes among three relays, one relay crashes again after it has returned.
#[test]
fn icmp_errors_speed_up_failover_from_killed_relay() {
    for (icmp, expected) in [(true, ms(0)..ms(25)), (false, ms(45)..ms(100))] {
        run(move || async move {
            let mut fleet = Fleet::new(220, PathCondition { icmp, ..PathCondition::default() }, 2).await;
            let mut flow = fleet.open().await;
            for _ in 0..4 {
                flow.busy(seconds(5)).await;
                let relay = fleet.current_relay();
                fleet.crash(relay);
                let stall = flow.busy(seconds(1)).await;
                tokio::time::sleep(seconds(4)).await;
                assert!(expected.contains(&stall), "ICMP {icmp}: {stall:?}");
                fleet.start(relay).await;
                let is_back = || [fleet.web, fleet.db].iter().all(|end| fleet.session_is_up(*end, relay));
                until_slowly("the node has recovered", seconds(30), is_back).await;
            }
        });
    }
}

#[test]
fn a_forged_error_needs_a_token_and_works_once() {
    run(|| async {
        let mut fleet = Fleet::new(221, PathCondition { icmp: true, ..PathCondition::default() }, 1).await;
        let mut flow = fleet.open().await;
        let seen = Arc::new(Mutex::new(Vec::new()));
        let web = fleet.world.hosts[fleet.web].host.ip();
        let wiretap = Arc::clone(&seen);
        fleet.world.fabric.tamper(Some(Box::new(move |datagram: Datagram| {
            let is_probe = Header::parse(&datagram.bytes).is_some_and(|header| header.packet_type == PacketType::Probe);
            if is_probe && datagram.from.ip() == web {
                wiretap.lock().unwrap().push(datagram.clone());
            }
            vec![datagram]
        })));
        flow.busy(seconds(2)).await;
        let seen = seen.lock().unwrap().clone();
        let moves = || fleet.circuits(fleet.web).iter().map(|circuit| circuit.moves).sum::<u64>();
        for (name, is_guessed, moves_it) in [("guessed", true, false), ("seen", false, true), ("again", false, false)] {
            let before = moves();
            for mut datagram in seen.clone() {
                if is_guessed {
                    packet::replace_token(&mut datagram.bytes, 7);
                }
                // Make a closed port send the error on the attacker's behalf.
                fleet.world.fabric.inject(Datagram { to: SocketAddr::new(datagram.to.ip(), 9), ..datagram });
                assert!(flow.busy(ms(200)).await < ms(25), "{name}");
            }
            assert_eq!(moves() > before, moves_it, "{name}");
        }
    });
}
