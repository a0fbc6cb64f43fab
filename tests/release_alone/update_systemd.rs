//! Tests updating a node that runs in the sandbox of the packaged systemd unit, and which binary runs after later
//! restarts and package installations.

use std::{env::consts::ARCH, fs};

use postroad::boot::RELEASE;
use postroad_test_support::{
    archives::{Key, program_of},
    systemd::{INIT, Systemd},
};

const NEXT: &str = "0.6.1";

const MAIN: &str = "$(systemctl show --value -p MainPID postroad)";

/// Replaces the host's binary as dpkg does, and returns the output of the package's script.
fn install(host: &Systemd, program: &str) -> String {
    host.run(&format!("install {program} /usr/bin/postroad.new; mv /usr/bin/postroad.new /usr/bin/postroad"));
    host.write("/srv/postinst", 0o644, include_str!("../../.ci/packaging/postinst.sh"));
    // Container images have a policy that forbids packages from touching services.
    host.run("rm -f /usr/sbin/policy-rc.d; sh /srv/postinst configure 0.2.0")
}

#[track_caller]
fn until_status(host: &Systemd, text: &str) {
    host.until(&format!("postroad status --verbose | tee /dev/stderr | grep -F '{text}'"));
}

#[track_caller]
fn until_supervisor_runs(host: &Systemd, pattern: &str) {
    host.until(&format!("readlink /proc/{MAIN}/exe | grep -x '{pattern}'"));
}

#[test]
fn sandboxed_node_updates_and_keeps_release_until_package_catches_up() {
    let Some(host) = Systemd::boot() else { return };
    let place = tempfile::tempdir().unwrap();
    let key = Key::generate(place.path());
    let archive = key.pack(place.path(), NEXT, ARCH, &program_of(NEXT));
    host.write("/srv/next.tar.gz", 0o644, fs::read(&archive).unwrap());
    host.write("/srv/next.tar.gz.minisig", 0o644, fs::read(archive.with_added_extension("minisig")).unwrap());
    host.write("/etc/postroad/postroad.toml", 0o644, key.configuration());
    host.run(&format!(
        "rm /usr/local/bin/postroad; install -p /run/test/postroad /usr/bin/postroad; useradd --system postroad
         postroad service install --print --for-package >/usr/lib/systemd/system/postroad.service
         systemctl daemon-reload; postroad {INIT}; systemctl start postroad"
    ));
    assert_eq!(host.run("systemctl show --value -p ProtectSystem postroad"), "strict");
    let main = host.run(&format!("echo {MAIN}"));
    let installed = "/var/lib/postroad/releases/.*/postroad";

    host.until("postroad update start /srv/next.tar.gz --no-wait");
    host.until("postroad update status | tee /dev/stderr | grep -E 'has (finished|failed)'");
    until_status(&host, "because an update installed release 0.6.1");
    until_status(&host, &format!("this command is from release {RELEASE}"));
    until_supervisor_runs(&host, installed);
    assert_eq!(host.run(&format!("systemctl is-active -q postroad; echo {MAIN}")), main);
    host.until("systemctl show --value -p StatusText postroad | grep -x 'Worker [0-9]* runs release 0.6.1'");

    host.run("systemctl restart postroad");
    until_status(&host, "because an update installed release 0.6.1");
    until_supervisor_runs(&host, installed);

    install(&host, "/run/test/postroad");
    until_status(&host, &format!("release 0.6.1, and /usr/bin/postroad is the older release {RELEASE}"));
    let newer = "/var/lib/postroad/releases/*/postroad";
    host.run("echo '[half edited' >>/etc/postroad/postroad.toml");
    assert!(install(&host, newer).starts_with("Warning: postroad.service has not completed its reload"));
    host.run("sed -i '$d' /etc/postroad/postroad.toml");
    assert_eq!(install(&host, newer), "");
    host.run("postroad status --verbose | tee /dev/stderr | grep -F 'running /usr/bin/postroad, because'");
    until_supervisor_runs(&host, "/usr/bin/postroad");
    assert!(!host.run("postroad status --verbose || true").contains("this command is from release"));
    assert_eq!(host.run("systemctl show --value -p NRestarts postroad"), "0");
}
