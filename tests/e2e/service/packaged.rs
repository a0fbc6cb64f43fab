//! Tests a host that has the package's binary, unit and user. `tests/release/package.rs` installs the actual package.

use postroad_test_support::systemd::{INIT, Systemd, advice, first_step};

const PACKAGE: &str = "rm /usr/local/bin/postroad; useradd --system postroad
touch /usr/bin/postroad; mount --bind /run/test/postroad /usr/bin/postroad
postroad service install --print --for-package >/usr/lib/systemd/system/postroad.service; systemctl daemon-reload";

const ONLY_ITS_FILES: &str = "test -z \"$(find /var/lib/postroad ! -user postroad -o ! -group postroad)\"";

const OWN_UNIT: &str = "/etc/systemd/system/postroad.service";

fn user_of_node(host: &Systemd) -> String {
    host.until("postroad node list");
    host.run("stat -c %U /proc/$(systemctl show --value -p MainPID postroad)")
}

fn stop(host: &Systemd, pid: &str) {
    host.run(&format!("kill {pid}"));
    host.until(&format!("test ! -e /proc/{pid}"));
}

#[test]
fn root_administers_a_node_that_runs_as_the_packages_user() {
    let Some(host) = Systemd::boot() else { return };
    host.write("/etc/postroad/postroad.toml", 0o644, "# Nothing is set.\n");
    host.run(PACKAGE);

    // A premature start fails once, and leaves a directory that is owned by the service's user.
    host.run("! systemctl start postroad");
    host.until("journalctl -u postroad | grep NOT_JOINED");
    assert_eq!(host.run("systemctl show --value -p NRestarts postroad; systemctl is-failed postroad"), "0\nfailed");

    // Root does not follow that user's symbolic links with root privileges.
    host.write("/srv/precious", 0o600, "precious");
    host.run("ln -sf /srv/precious /var/lib/postroad/lock; chown -h postroad: /var/lib/postroad/lock");
    assert!(host.run(&format!("! postroad --json {INIT}")).contains("DATA_UNAVAILABLE"));
    assert_eq!(host.run("test ! -e /tmp/authority; rm /var/lib/postroad/*; cat /srv/precious"), "precious");
    // Root also does not hand keys to whoever created a directory in /tmp.
    let foreign = format!("install -d -o nobody -m 700 /tmp/data; ! postroad --data /tmp/data {INIT} 2>&1");
    assert!(host.run(&foreign).contains("DATA_OTHER_OWNER"));

    let output = host.run(&format!("SUDO_USER=kim postroad {INIT}"));
    assert_eq!(first_step(&output), "sudo systemctl enable --now postroad");
    assert_eq!(host.run("stat -c %U /tmp/authority"), "root");
    assert!(host.run("! postroad status 2>&1").contains("Start it: systemctl enable --now postroad"));
    host.run(&format!("postroad console --make-token kim; {ONLY_ITS_FILES}; systemctl enable --now postroad"));
    // When root runs the check, it reads a secret with the node's permissions.
    let signed =
        "printf '[alert]\\nwebhook = \"http://127.0.0.1/\"\\nsecret_file = \"/srv/secret\"\\n' >/srv/signed.toml";
    host.run(&format!("umask 077; echo words >/srv/secret; {signed}"));
    assert!(host.run("! postroad config check /srv/signed.toml 2>&1").contains("Permission denied"));
    host.run("chown postroad /srv/secret; postroad config check /srv/signed.toml");
    assert_eq!(user_of_node(&host), "postroad");
    let as_other = "! HOME=/tmp setpriv --reuid nobody --regid nogroup --clear-groups postroad status 2>&1";
    assert!(host.run(as_other).contains("run the command with sudo"));

    // A node that is started by `join` also runs as the owner of its directory.
    let join = host.until("postroad token create --role node --name web-1 | grep -o 'POSTROAD_JOIN_TOKEN=.*'");
    let second = host.run(&format!(
        "install -d -o postroad -g postroad /srv/second
         POSTROAD_LISTEN_RELAY=127.0.0.1:0 {join} --data /srv/second --run >/tmp/log 2>&1 & echo $!"
    ));
    assert_eq!(host.until("stat -c %U /srv/second/api.sock"), "postroad");
    stop(&host, &second);

    // In the foreground, the node drops root privileges, except for the capabilities that its unit grants.
    let node = host.run("systemctl stop postroad; postroad node >/tmp/log 2>&1 & echo $!");
    host.until("postroad node list");
    let status = host.run(&format!("grep -E '^(Uid|CapPrm)' /proc/{node}/status | tr '\\t' ' '"));
    let user = host.run("id -u postroad");
    let capabilities = host.run("echo $((0x$(sed -n 's/^CapPrm:.//p' /proc/self/status) & 0x1400))");
    let capabilities: u64 = capabilities.parse().unwrap();
    assert_eq!(status, format!("Uid: {user} {user} {user} {user}\nCapPrm: {capabilities:016x}"));
    // A later worker does the same, and the programs that it starts get no capabilities.
    let worker = host.run("postroad --json node reload | grep -oP '\"worker\":\\K[0-9]+'");
    let status = host.run(&format!("grep -E '^Cap(Prm|Amb)' /proc/{worker}/status | tr '\\t' ' '"));
    assert_eq!(status, format!("CapPrm: {capabilities:016x}\nCapAmb: {:016x}", 0));
    stop(&host, &node);
    host.run(ONLY_ITS_FILES);

    // A unit in `/etc` only exists while the package's unit does not fit the configuration.
    let output = host.follow("postroad service install", "To start it");
    assert!(output.starts_with("the packaged unit already matches"), "{output}");
    assert!(host.run(&format!("test ! -e {OWN_UNIT}; ! postroad service remove --yes 2>&1")).contains("disable --now"));
    host.write("/etc/postroad/postroad.toml", 0o644, "[workload]\nrun = \"on\"\n");
    let stopped = host.run("systemctl stop postroad; ! postroad status 2>&1");
    assert!(stopped.contains("Start it: postroad service install"), "{stopped}");
    host.follow("postroad service install", "To start it");
    assert_eq!(user_of_node(&host), "postroad");
    host.run("systemctl is-active postroad-keeper.socket");
    host.follow("postroad service install --user root", "To start it");
    let output = host.follow("postroad service install", "To start it");
    assert_eq!(user_of_node(&host), "root");

    let unit = host.run(&format!("cat {OWN_UNIT}"));
    host.run(advice(&host.run("postroad service remove --yes"), "To undo"));
    assert_eq!(host.run(&format!("cat {OWN_UNIT}")), unit);
    host.write("/etc/postroad/postroad.toml", 0o644, "");
    host.run(advice(&output, "To switch back"));
    assert_eq!(user_of_node(&host), "postroad");
    host.run("postroad service install --user root; postroad service install --user postroad");
    assert_eq!(host.run("systemctl is-enabled -q postroad; find /etc/systemd/system -type f -name 'postroad*'"), "");

    host.run(&format!("systemctl stop postroad; postroad leave --forget; {ONLY_ITS_FILES}"));
}
