//! Tests upgrading nodes while no control node is reachable.

use postroad_test_support::{
    clients::{Flow, echo_server, until_closed},
    ports::free_address,
    releases::{Release, hosts_of, switch},
};
use rustix::process::Signal;

use crate::rolling::reports_unreadable_data;

#[test]
fn nodes_that_are_upgraded_without_a_control_plane_keep_their_links() {
    for release in [Release::First, Release::Second, Release::Third, Release::Fourth, Release::Fifth, Release::Sixth] {
        let mut hosts = hosts_of(release, 4);
        hosts.init_cluster();
        for (host, name, role) in [(1, "fra-1", "relay"), (2, "web-1", "node"), (3, "db-1", "node")] {
            hosts.join_as(host, name, role);
        }
        let link = free_address();
        hosts.cli(0, &format!("link add sql --from web-1={link} --to db-1={}", echo_server())).done();
        Flow::open(link);
        hosts.until(1, "status", |status| status["relay_service"]["registrations"] == 1);

        assert_eq!(hosts.signal(0, Signal::TERM), Some(0));
        for host in [2, 1, 3] {
            switch(&mut hosts, host, Release::This);
            Flow::open(link);
            assert!(!reports_unreadable_data(&hosts.log(host)), "{}", hosts.log(host));
        }

        hosts.programs[0] = Release::This.program();
        hosts.start(0);
        hosts.until(0, "link remove sql", |_| true);
        until_closed(link);
    }
}
