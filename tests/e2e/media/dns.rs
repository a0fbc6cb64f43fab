//! Tests that a balancer follows a media relay whose DNS record changes while the old host keeps running.

use std::{fs, process::Command};

use postroad_test_support::media_peers;

use super::{
    MOQ_NET, client, peer,
    support::{MediaSite, Process},
};

/// Starts a balancer whose `/etc/hosts` is the site's file `names`.
fn start_balancer(site: &MediaSite) -> Process {
    let inner = site.balancer_command();
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", "mount --bind \"$0\" /etc/hosts && exec \"$@\""]);
    command.arg(site.file("names")).arg(inner.get_program()).args(inner.get_args());
    command.envs(inner.get_envs().filter_map(|(key, value)| Some((key, value?))));
    Process::start("balancer", command)
}

#[test]
fn clients_follow_a_changed_dns_record() {
    let Some(_) = media_peers::python() else { return };
    let site = MediaSite::new();
    let port = site.relay_ports[0];
    let mut relays = ["127.0.0.1", "127.0.0.2"].map(|host| {
        let relay = peer(MOQ_NET, &["relay", &format!("{host}:{port}"), &site.file("certificate"), &site.file("key")]);
        relay.wait_for("ready");
        relay
    });
    let table = format!("[relays.ams]\naddress = \"relay.test:{port}\"\nfingerprint = {:?}\n", site.fingerprint);
    fs::write(site.file("table.toml"), table).unwrap();
    fs::write(site.file("names"), "127.0.0.1 relay.test\n").unwrap();
    let balancer = start_balancer(&site);
    balancer.wait_for("media relay is up");
    let _publisher = client(MOQ_NET, "publish", "moqt", site.port);
    site.until(|report| report.namespaces.iter().any(|namespace| namespace.publishers == 1));
    let viewer = client(MOQ_NET, "view", "moqt", site.port);
    viewer.watch();

    fs::write(site.file("names"), "127.0.0.2 relay.test\n").unwrap();
    // A balancer that starts now would send its viewers to the new host.
    let direct = peer(MOQ_NET, &["view", &format!("moqt://127.0.0.2:{port}"), "live/final"]);
    direct.watch();
    viewer.watch();
    relays[0].kill();
    viewer.watch();
    assert!(!viewer.has_printed("ended"), "the viewer was interrupted");
}
