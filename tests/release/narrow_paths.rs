//! Tests nodes of release 0.3.0 on a network with an MTU of 1,280 that drops ICMP.

use postroad_test_support::{
    narrow::{DB, NarrowFleet, Path, WEB},
    releases::{Release, switch},
};

const PATH: Path = Path { is_ipv6: false, has_icmp: false };

// That release sends larger packets unless its peer forbids them in the handshake.
#[test]
fn fourth_release_node_interoperates_with_current_node_at_either_end() {
    for earlier in [WEB, DB] {
        let Some(mut fleet) = NarrowFleet::new(PATH) else { return };
        // The cluster must start at a format level that the earlier node can read.
        fleet.hosts.programs[0] = Release::Fourth.program();
        fleet.hosts.programs[earlier] = Release::Fourth.program();
        fleet.start();
        switch(&mut fleet.hosts, 0, Release::This);
        fleet.hosts.until(0, "token create --role node", |_| true);
        fleet.assert_link_survives_its_relay();
    }
}
