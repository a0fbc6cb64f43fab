//! With default settings, everything that nodes send fits through a hop with an MTU of 1,280: sessions, circuits,
//! probes, lanes, and packets over TCP.

use postroad_test_support::narrow::{NarrowFleet, Path, WEB};

fn assert_works(mut fleet: NarrowFleet) {
    fleet.start();
    fleet.assert_link_survives_its_relay();
    fleet.assert_every_packet_has_fitted();
}

#[test]
fn packets_fit_over_ipv4_with_icmp() {
    let Some(fleet) = NarrowFleet::new(Path { is_ipv6: false, has_icmp: true }) else { return };
    assert_works(fleet);
}

#[test]
fn packets_fit_over_ipv6_without_icmp() {
    let Some(fleet) = NarrowFleet::new(Path { is_ipv6: true, has_icmp: false }) else { return };
    assert_works(fleet);
}

#[test]
fn packets_fit_without_udp_and_without_icmp() {
    let Some(fleet) = NarrowFleet::new(Path { is_ipv6: false, has_icmp: false }) else { return };
    fleet.hosts.networks().block_udp(WEB, true);
    assert_works(fleet);
}
