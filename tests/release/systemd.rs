//! Tests an upgrade under a real systemd, starting from the unit file of the second release.

use std::fs;

use postroad_test_support::{
    releases::Release,
    systemd::{INIT, Systemd},
};

const RUNS: &str = "postroad --json workload show api | grep -q '\"state\":\"running\"'";

#[test]
fn second_release_replica_keeps_running_and_next_replica_gets_unit() {
    let Some(host) = Systemd::boot() else { return };
    host.write("/srv/previous", 0o755, fs::read(Release::Second.program()).unwrap());
    host.write("/etc/postroad/postroad.toml", 0o644, "[workload]\nrun = \"on\"\n");
    host.write("/srv/api", 0o755, "#!/bin/sh\ngrep ^0:: /proc/self/cgroup >>/srv/started\nexec sleep 600\n");
    host.run(&format!("mv /srv/previous /usr/local/bin/postroad; postroad {INIT}"));
    host.follow("postroad service install", "To start it");
    host.until("postroad workload list");
    host.run("postroad workload add api --run /srv/api --on ams-1 --mode available");
    let started = host.until("grep ^0::/postroad-api- /srv/started");

    // Restart with the old unit first, and then with the new units.
    host.run("ln -sf /run/test/postroad /usr/local/bin/postroad; systemctl restart postroad");
    host.until(RUNS);
    host.until("journalctl -u postroad | grep 'installed without workload support'");
    host.follow("postroad service install", "To start it");
    host.until(RUNS);
    assert_eq!(host.run("cat /srv/started"), started);

    host.run("postroad workload stop api");
    host.until("! ls -d /sys/fs/cgroup/postroad-api-*");
    host.run("postroad workload start api");
    host.until("sed -n 2p /srv/started | grep /postroad-keeper@");
}
