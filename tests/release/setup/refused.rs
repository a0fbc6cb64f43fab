//! Tests the problems that `setup` rejects before it changes any server.

use postroad_test_support::datacenter::{
    Datacenter, LAPTOP,
    shop::{SETUP, UNATTENDED},
};

/// A fault on the last server, so that the other servers pass their checks first.
struct Case {
    /// The script that root runs on par-1 to cause the fault. `mend` undoes it.
    fault: &'static str,
    fix: &'static str,
    user: &'static str,
    code: &'static str,
    /// The text that the error must contain in addition to the server's name.
    mentions: &'static str,
}

const NO_FAULT: Case = Case { fault: "", fix: "", user: "root", code: "", mentions: "" };

const CASES: [Case; 6] = [
    Case {
        fault: "mkdir /etc/systemd/system/ssh.service.d
            printf '[Service]\\nExecStart=\\nExecStart=setarch linux32 /usr/sbin/sshd -D\\n' >/etc/systemd/system/ssh.service.d/32.conf
            systemctl daemon-reload; systemctl restart ssh",
        fix: "rm -r /etc/systemd/system/ssh.service.d; systemctl daemon-reload; systemctl restart ssh",
        code: "HOST_UNFIT",
        mentions: std::env::consts::ARCH,
        ..NO_FAULT
    },
    Case {
        fault: "mv /usr/bin/getconf /srv; printf '#!/bin/sh\\necho glibc 2.17\\n' >/usr/bin/getconf; chmod +x /usr/bin/getconf",
        fix: "mv /srv/getconf /usr/bin",
        code: "HOST_UNFIT",
        mentions: "2.17",
        ..NO_FAULT
    },
    Case {
        fault: "systemd-run --unit other busybox httpd -f -p 9443; until ss -ltn | grep -q :9443; do sleep 0.1; done",
        fix: "systemctl stop other",
        code: "HOST_PORT_BUSY",
        mentions: "9443",
        ..NO_FAULT
    },
    Case { user: "careful", code: "HOST_NEEDS_ROOT", mentions: "no terminal", ..NO_FAULT },
    Case {
        fault: "mv /usr/bin/sudo /srv",
        fix: "mv /srv/sudo /usr/bin",
        user: "admin",
        code: "HOST_NEEDS_ROOT",
        mentions: "sudo",
    },
    Case { user: "guest", code: "HOST_NEEDS_ROOT", mentions: "sudo", ..NO_FAULT },
];

#[track_caller]
fn assert_refused(datacenter: &Datacenter, command: &str, untouched: &[&str], words: &[&str]) {
    let written = || untouched.iter().map(|host| datacenter.written(host)).collect::<Vec<_>>().concat();
    // A connection left open by an earlier case would still reflect the server's previous state.
    datacenter.attempt(LAPTOP, "kill $(ps -C ssh -o pid=)");
    let before = written();
    let refused = datacenter.attempt(LAPTOP, command);
    let output = refused.printed();
    println!("$ {command}\n{output}");
    assert!(refused.exit == Some(3) && words.iter().all(|word| output.contains(word)), "{:?}: {words:?}", refused.exit);
    let after = written();
    let changed: Vec<&String> =
        after.iter().chain(&before).filter(|entry| before.contains(entry) != after.contains(entry)).collect();
    assert!(changed.is_empty(), "{changed:?}");
}

#[test]
fn unsuitable_server_is_rejected_before_any_server_is_changed() {
    let Some(datacenter) = Datacenter::start(3) else { return };
    let all = datacenter.servers();
    for Case { fault, fix, user, code, mentions } in CASES {
        datacenter.run("par-1", fault);
        let command = format!("postroad setup harbour root@ams-1 root@fra-1 {user}@par-1 {UNATTENDED}");
        assert_refused(&datacenter, &command, all, &[code, "par-1", mentions]);
        datacenter.run("par-1", fix);
    }
    let again = datacenter.control(&["address", "ams-1"]);
    let twice = format!("postroad setup harbour root@ams-1 root@{again} --name {again}=other {UNATTENDED}");
    assert_refused(&datacenter, &twice, all, &["HOST_NAME_TAKEN", "the same machine"]);
    assert_refused(&datacenter, SETUP, all, &["NOT_CONFIRMED"]);
    assert_eq!(
        datacenter.run(LAPTOP, "find . -path './.config/*' -type f"),
        "",
        "no context or authority should be created"
    );

    // A running node writes its own files, so compare its process and configuration instead.
    datacenter.run(LAPTOP, &format!("postroad setup other root@par-1 {UNATTENDED}"));
    let member =
        "systemctl show --property MainPID postroad; stat /etc/postroad/* /usr/local/bin/postroad -c '%n %i %y'";
    let before = datacenter.run("par-1", member);
    assert_refused(
        &datacenter,
        &format!("{SETUP} {UNATTENDED}"),
        &all[..2],
        &["HOST_OF_OTHER_CLUSTER", "par-1", "other"],
    );
    assert_eq!(datacenter.run("par-1", member), before);
    datacenter.until_complete(LAPTOP, &["par-1"]);
}
