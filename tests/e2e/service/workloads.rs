//! Tests replicas under a real systemd.

use std::{fs::File, io::read_to_string};

use postroad_test_support::systemd::{INIT, Systemd};

/// A program that takes a second to stop, and records when it has stopped.
const PROGRAM: &str = "#!/bin/sh
trap 'sleep 1; echo replica >>/srv/stopped; exit' TERM
echo $POSTROAD_EPOCH $(ulimit -Sn) $(id -un) $(sed -n 's/^0:://p' /proc/self/cgroup) >>/srv/started
sleep 600 & wait
";

/// A service that the node is ordered after.
const DATABASE: &str = "[Unit]
Before=postroad.service
[Service]
ExecStart=/bin/sleep 600
ExecStop=/bin/sh -c 'echo database >>/srv/stopped'
";

const RUNS: &str = "postroad --json workload show api | grep -q '\"state\":\"running\"'";

#[test]
fn replicas_have_delegated_cgroups_outlive_node_and_stop_before_other_services() {
    let Some(host) = Systemd::boot() else { return };
    host.write("/etc/postroad/postroad.toml", 0o644, "[workload]\nrun = \"on\"\n");
    host.write("/etc/systemd/system/database.service", 0o644, DATABASE);
    host.write("/srv/api", 0o755, PROGRAM);
    host.write("/srv/stopped", 0o666, "");
    host.run(&format!("useradd --system postroad; postroad {INIT}"));
    let mut last = String::new();
    for user in ["root", "postroad"] {
        host.write("/srv/started", 0o666, "");
        host.follow(&format!("postroad service install --user {user}"), "To start it");
        host.until("postroad workload list");
        let start = if user == "root" {
            "add api --run /srv/api --user root --on ams-1 --mode available"
        } else {
            host.run("postroad workload set api --user=");
            "start api"
        };
        host.run(&format!("postroad workload {start}"));
        let started = host.until("grep . /srv/started");
        let [_, open_files, runs_as, group] = started.split(' ').collect::<Vec<_>>()[..] else { panic!("{started}") };
        assert_eq!((open_files, runs_as), ("1024", user));
        let unit = group.rsplit('/').nth(1).unwrap();
        assert!(unit.starts_with("postroad-keeper@"), "{group}");
        assert_eq!(host.run(&format!("systemctl show --value -p Delegate '{unit}'")), "yes");
        assert_eq!(host.run("find /sys/fs/cgroup -maxdepth 1 -name 'postroad*'"), "");
        assert_eq!(host.run("stat -c %U /run/postroad-secrets"), user);

        // Only units that run as root can run a replica as another user.
        let other = format!("workload add as-{user} --run /usr/bin/whoami --user nobody --on ams-1 --mode available");
        let (verb, expected) = if user == "root" { ("logs", "^nobody") } else { ("show", "is not running as root") };
        host.run(&format!("postroad {other} || true"));
        host.until(&format!("postroad workload {verb} as-{user} | grep '{expected}'"));
        host.run(&format!("postroad workload stop as-{user}"));

        for event in ["daemon-reload", "restart postroad", "kill --kill-who=main --signal=KILL postroad"] {
            host.run(&format!("systemctl {event}"));
            host.until(RUNS);
            assert_eq!(host.run(&format!("systemctl is-active -q '{unit}'; cat /srv/started")), started, "{event}");
        }

        // The node detects a keeper's death even though the keeper is not its child.
        host.run(&format!("systemctl kill --kill-who=main --signal=KILL '{unit}'"));
        last = host.until("sed -n 2p /srv/started | grep .");
        host.until(RUNS);
        if user == "root" {
            host.run("postroad workload stop api");
            host.until("test -z \"$(systemctl list-units --all --no-legend 'postroad-keeper@*')\"");
        }
    }

    // Without root, the kernel refuses to mount a new /proc if the current one is partly covered by other mounts.
    host.run("umount /run/whole-proc");
    host.until(
        "postroad workload add second --run /bin/true --on ams-1 --mode available || true
                postroad workload show second | grep 'while /proc/sys is covered'",
    );
    host.run("postroad workload stop second; systemctl start database; : >/srv/stopped");
    assert_eq!(host.run("tail -n 1 /srv/started"), last);

    let stopped = File::open(host.path("/srv/stopped")).unwrap();
    host.shut_down();
    assert_eq!(read_to_string(stopped).unwrap(), "replica\ndatabase\n");
}

#[test]
fn restart_repairs_the_data_directory_without_changing_the_owners_of_workload_files() {
    let Some(host) = Systemd::boot() else { return };
    host.write("/etc/postroad/postroad.toml", 0o644, "[workload]\nrun = \"on\"\n");
    host.run(&format!("postroad {INIT}"));
    host.follow("postroad service install", "To start it");
    let owners = host.run(
        "cd /var/lib/postroad; install -d -o 999 -g 999 mounts/shop/project/data
         chown nobody:nogroup .; chmod g+rx .; systemctl restart postroad
         stat -c %u:%g:%a . mounts/shop/project/data",
    );
    assert_eq!(owners, "0:0:700\n999:999:755");
    host.until("postroad node list");
    let stopped = host.run("systemctl stop postroad; ! postroad status 2>&1");
    assert!(stopped.contains("Start it: systemctl enable --now postroad"), "{stopped}");
}

#[test]
fn node_starts_replicas_after_repeated_failed_starts() {
    let Some(host) = Systemd::boot() else { return };
    host.write("/etc/postroad/postroad.toml", 0o644, "[workload]\nrun = \"on\"\n");
    host.write("/srv/api", 0o755, "#!/bin/sh\nexec sleep 600\n");
    // The first six starts fail, which is one more than systemd's default limit allows within 10 s.
    host.write("/srv/count", 0o755, "#!/bin/sh\necho >>/srv/starts\ntest $(wc -l </srv/starts) -gt 6\n");
    let failing_starts = "[Service]\nExecStartPre=/srv/count\nRestartSec=100ms\n";
    host.write("/etc/systemd/system/postroad.service.d/test.conf", 0o644, failing_starts);
    host.run(&format!("postroad {INIT}; postroad service install"));
    host.run("systemctl daemon-reload; systemctl start --no-block postroad");
    host.until("postroad workload list");
    host.run("systemctl is-active postroad-keeper.socket");
    host.run("postroad workload add api --run /srv/api --user root --on ams-1 --mode available");
    host.until(RUNS);

    // The node reports a socket that was stopped for any other reason, and its hint fixes the problem.
    host.run("systemctl stop postroad-keeper.socket; postroad workload stop api");
    host.run("timeout 5 postroad workload start api || true");
    host.until("postroad --json workload show api | grep 'systemctl restart postroad-keeper.socket'");
    host.run("systemctl restart postroad-keeper.socket");
    host.until(RUNS);
}
