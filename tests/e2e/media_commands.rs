//! Tests the table of a standalone media balancer. `tests/capabilities/media.rs` tests the commands in a cluster.

mod table;

use postroad_test_support::{
    console::request,
    hosts::Hosts,
    media_commands::{ALONE, assert_has, file, printed, start_alone},
    ports,
};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn standalone_balancer_keeps_last_valid_table() {
    let mut hosts = Hosts::new(4);
    let admin = ports::free_address().to_string();
    start_alone(&mut hosts, &admin);
    let status = format!("balancer status --admin {admin}");
    let reload = |text| {
        let path = file(&hosts, "alone.toml", text);
        kill_process(Pid::from_child(hosts.nodes[ALONE].as_ref().unwrap()), Signal::HUP).unwrap();
        hosts.cli(ALONE, &format!("balancer check {path}"))
    };
    assert_has(&reload("[relays.a]\naddress = 'nowhere'\n").failed(1, "CONFIG_INVALID"), &["alone.toml:2:11"]);
    hosts.until(ALONE, &status, |report| report["refused_snapshot"].is_string());
    assert_has(&printed(&hosts, ALONE, &status), &["table v1", "rejected an update", "alone.toml:2:11"]);
    let (_, _, metrics) = request(&admin, "GET", "/metrics", "");
    assert_has(&metrics, &["\npostroad_media_table_version 1\n", "\npostroad_media_table_refused 1\n"]);
    reload("[relays.b]\naddress = '127.0.0.1:2'\n").done();
    hosts.until(ALONE, &status, |report| report["version"] == 2 && report["refused_snapshot"].is_null());
    assert_eq!(hosts.signal(ALONE, Signal::TERM), Some(0));
    assert_has(&hosts.log(ALONE), &["max_age_seconds has no effect"]);
}
