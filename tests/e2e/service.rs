//! Tests `postroad service` and its units under a real systemd.

mod packaged;
mod reload;
mod setup;
mod workloads;

use std::{fs, os::unix::fs::PermissionsExt as _};

use data_encoding::BASE64;
use postroad_test_support::{
    hosts::Hosts,
    programs,
    systemd::{INIT, Systemd, advice},
};

/// A name that contains everything that a unit file or a shell could interpret as special.
const ODD: &str = "a b %n $(touch injected) $HOME 'q' \"d\" \\ [1]*";

fn quoted(text: &str) -> String {
    shlex::try_quote(text).unwrap().into_owned()
}

/// Returns a new certificate and its key in PEM format.
fn certificate() -> (String, String) {
    let certified_key = rcgen::generate_simple_self_signed(["example.org".to_owned()]).unwrap();
    let pem = |label: &str, bytes: &[u8]| {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(bytes))
    };
    (pem("CERTIFICATE", certified_key.cert.der()), pem("PRIVATE KEY", &certified_key.signing_key.serialize_der()))
}

#[test]
fn a_service_is_installed_and_removed() {
    let hosts = Hosts::new(1);
    let units = hosts.path("units");
    let line = |verb: &str| format!("service {verb} --units {}", units.display());
    let installed = || {
        let mut names: Vec<_> = fs::read_dir(&units).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    hosts.cli(0, &line("install")).failed(1, "SERVICE_FAILED");
    fs::create_dir(&units).unwrap();

    // The command reports what the configuration needs, and what would prevent it from working.
    hosts.configure(0, "[workload]\nrun = \"on\"\n[alert]\nsecret_file = \"secret\"\n");
    fs::set_permissions(hosts.path("postroad-0.toml"), fs::Permissions::from_mode(0o600)).unwrap();
    let printed =
        hosts.cli(0, &format!("POSTROAD_ALERT_WEBHOOK=https://example.org/hidden {} --user daemon", line("install")));
    let warnings = printed.json["warnings"].to_string();
    for expected in [
        "daemon cannot read",
        "the unit overrides alert.secret_file",
        "POSTROAD_ALERT_WEBHOOK was not written",
        "Create or join",
        "anyone with write access to",
    ] {
        assert!(warnings.contains(expected), "{expected}: {warnings}");
    }
    let text = fs::read_to_string(units.join("postroad.service")).unwrap();
    assert_eq!(printed.done()["text"], text.as_str());
    assert!(
        text.contains(&format!("POSTROAD_LISTEN_RELAY={}", hosts.address(0))) && !text.contains("hidden"),
        "{text}"
    );
    assert_eq!(installed(), ["postroad-keeper.socket", "postroad-keeper@.service", "postroad.service"]);
    hosts.cli(0, &format!("{} --database-balancer /etc/postroad/proxy.toml", line("install"))).done();
    if programs::find(&["systemd-analyze"]).is_some() {
        let mut verify = std::process::Command::new("systemd-analyze");
        let output = verify.arg("verify").args(installed().iter().map(|name| units.join(name))).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()), "");
    }

    let changed = hosts.cli(0, &format!("POSTROAD_RELAY_RUN_USER=nobody {}", line("install"))).done();
    assert!(changed["text"].as_str().unwrap().contains("\nUser=nobody\n"), "{changed}");

    hosts.configure(0, &format!("[workload]\nrun = \"on\"\nengine = \"{}\"\n", hosts.path("engine.sock").display()));
    for (user, is_warned) in [("daemon", true), ("root", false)] {
        let printed = hosts.cli(0, &format!("{} --user {user}", line("install")));
        assert_eq!(printed.json["warnings"].to_string().contains("Add --user root"), is_warned, "{}", printed.text);
        assert!(printed.done()["other_units"][1]["text"].to_string().contains("remote-fs.target docker.service"));
        assert!(units.join("postroad.slice").exists() && units.join("postroad-.slice.d/10-postroad.conf").exists());
    }

    // A directory that systemd created for the unit exists at the next install, but is gone again after a reboot.
    fs::write(units.join("postroad.service"), "[Service]\nRuntimeDirectory=lock\n").unwrap();
    hosts.configure(0, "[api]\nsocket = \"/run/lock/api.sock\"\n");
    assert!(hosts.cli(0, &line("install")).done()["text"].to_string().contains("RuntimeDirectory=lock"));

    hosts.configure(0, "");
    let text = hosts.cli(0, &line("install")).done()["text"].to_string();
    assert!(text.contains("ProtectSystem=strict") && text.contains("RestartPreventExitStatus=3"), "{text}");
    assert_eq!(installed(), ["postroad-database-balancer.service", "postroad.service"]);
    hosts.cli(0, &line("remove")).failed(3, "NOT_CONFIRMED");
    hosts.cli(0, &format!("{} --yes --database-balancer /etc/other.toml", line("remove"))).failed(3, "SERVICE_UNKNOWN");
    hosts.cli(0, &format!("{} --yes", line("remove"))).done();
    assert_eq!(installed(), ["postroad-database-balancer.service"]);
    hosts.cli(0, &format!("{} --yes", line("remove"))).failed(3, "SERVICE_UNKNOWN");
}

#[test]
fn node_runs_as_configured_and_restarts_automatically() {
    let Some(host) = Systemd::boot() else { return };
    // The binary is a symbolic link in a home directory, the key belongs to another user, and nothing is in its default
    // location.
    let folder = format!("/srv/{ODD}\nUser=nobody");
    let (certificate, key) = certificate();
    let config = format!(
        "[node]\ndata = {:?}\n[api]\nsocket = \"/run/postroad/api.sock\"\n\
         [http]\nlisten_tls = \"127.0.0.1:443\"\ncertificate = \"/tmp/http.pem\"\nkey = \"http.key\"\n",
        format!("/srv/{ODD}/data")
    );
    host.write(&format!("{folder}/postroad.toml"), 0o644, &config);
    host.write("/tmp/http.pem", 0o644, certificate);
    host.write("/home/kim/http.key", 0o600, key);
    let postroad = format!("cd /home/kim; './my bin' --config {}", quoted(&format!("{folder}/postroad.toml")));
    host.run(&format!(
        "cd /home/kim; touch 1 2; mount --bind /run/test/postroad 1; mount --bind /run/test/postroad 2; ln -s 1 'my bin'
         chown nobody . http.key; chmod 700 .; mkdir -p {}; {postroad} {INIT}",
        quoted(&format!("/srv/{ODD}"))
    ));
    let output = host.follow(&format!("{postroad} service install"), "To start it");
    let main = "$(systemctl show --value -p MainPID postroad)";
    let serves = format!("{postroad} node list; curl -sk https://127.0.0.1/");
    host.until(&serves);
    host.run(&format!("grep -q '^NoNewPrivs:.1' /proc/{main}/status; ! nsenter -m -t {main} touch /srv/elsewhere"));

    // A reload keeps the process.
    let before = host.run(&format!("echo {main}"));
    host.run("systemctl reload postroad");
    host.until("journalctl -u postroad | grep 'configuration reloaded'");
    assert_eq!(host.until(&format!("systemctl is-active -q postroad; echo {main}")), before);

    // The supervisor replaces a worker inside the sandbox, and systemd notices neither a replacement nor a crash.
    host.run(&format!("{postroad} node reload; kill -KILL $(cat /proc/{main}/task/{main}/children)"));
    host.until(&format!("{postroad} --json status | grep '\"restarts\":1,'"));
    host.until(&serves);
    assert_eq!(host.run(&format!("systemctl is-active -q postroad; echo {main}")), before);

    // The node's port is busy for more restarts than systemd allows by default, and then its directory is locked.
    let port = "import socket, time; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('', 9443)); print(flush=True); time.sleep(300)";
    let lock = quoted(&format!("/srv/{ODD}/data/lock"));
    for (holder, restarts) in
        [(format!("python3 -c \"{port}\""), 6), (format!("flock -F {lock} sh -c 'echo; exec sleep 300'"), 1)]
    {
        host.run("systemctl stop postroad; rm -f /tmp/held");
        let holder = host.run(&format!("{holder} >/tmp/held 2>&1 & echo $!"));
        host.until("test -s /tmp/held");
        host.run("! systemctl start postroad");
        host.until(&format!("test $(systemctl show --value -p NRestarts postroad) -ge {restarts}"));
        host.run(&format!("kill {holder}"));
        host.until(&serves);
    }

    // An update changes the symbolic link. The alert command does things that the node itself is not allowed to do.
    let notify = "#!/usr/bin/python3\nimport mmap\nmmap.mmap(-1, 1, prot=7)\nopen('/srv/notified', 'w')\n";
    host.write("/srv/notify", 0o755, notify);
    host.write(&format!("{folder}/postroad.toml"), 0o644, format!("{config}[alert]\ncommand = \"/srv/notify\"\n"));
    host.run("ln -sf 2 '/home/kim/my bin'; systemctl restart postroad");
    assert_eq!(host.run(&format!("readlink /proc/{main}/exe")), "/home/kim/2");
    host.follow(&format!("{postroad} service install"), "To start it");
    host.until(&format!("{postroad} alert test; test -e /srv/notified"));

    // Each command undoes the other.
    let unit = host.run("cat /etc/systemd/system/postroad.service");
    let removed = host.run(advice(&output, "To undo"));
    host.run("test ! -e /etc/systemd/system/postroad.service; ! systemctl is-active postroad");
    host.run(advice(&removed, "To undo"));
    assert_eq!(host.run("cat /etc/systemd/system/postroad.service"), unit);
    host.run("test ! -e /injected; test ! -e /home/kim/injected");
}

// DB-48 is covered by two tests: the service (here); two side by side.
#[test]
fn each_balancer_has_a_unit_of_its_own() {
    let Some(host) = Systemd::boot() else { return };
    host.run("useradd --system postroad; postroad service install");
    let folders = [format!("/srv/{ODD}"), "/srv/line\nbreak".to_owned(), "/srv/third".to_owned()];
    let names = ["", "-proxy", "-proxy-2"].map(|name| format!("postroad-database-balancer{name}"));
    let mut undo = Vec::new();
    for (index, (folder, name)) in folders.iter().zip(&names).enumerate() {
        let data = if index == 0 { "data = \"/srv/epochs/first\"" } else { "" };
        let (log, home) = if index == 2 { ("~/balancer.log", "HOME=$PWD") } else { ("balancer.log", "") };
        let config = format!(
            "[proxy]\nrw = \"127.0.0.1:{}\"\nadmin = \"127.0.0.1:{}\"\nlog_file = \"{log}\"\n{data}\n\
             [monitor]\nuser = \"monitor\"\n[nodes]\ndb-1 = \"127.0.0.1:1\"\n",
            600 + index,
            9_000 + index
        );
        host.write(&format!("{folder}/proxy.toml"), 0o644, config);
        host.write(&format!("{folder}/proxy.env"), 0o600, format!("POSTROAD_PROXY_PASSWORD=word-{index}\n"));
        let folder = quoted(folder);
        let user = ["postroad", "root", "root"][index];
        let install = format!(
            "cd {folder}; chown {user} .; {home} postroad service install --database-balancer proxy.toml --user {user}"
        );
        undo.push(advice(&host.follow(&install, "To start it"), "To undo").to_owned());
        assert!(host.run(&install).starts_with(&format!("already up to date: /etc/systemd/system/{name}.service")));
        host.run(&format!(
            "grep -q 'database balancer started' {folder}/balancer.log
             systemctl is-enabled {name}
             grep -qz PASSWORD=word-{index} /proc/$(systemctl show --value -p MainPID {name})/environ"
        ));
    }
    host.run("test -n \"$(ls /srv/epochs/first)\"; ls /var/lib/postroad-balancer-proxy/lock /var/lib/postroad-balancer-proxy-2/lock");

    let units = || host.run("cd /etc/systemd/system; grep '' postroad*.service");
    let before = units();
    let removed: Vec<String> = undo[..2].iter().map(|line| host.run(line)).collect();
    assert_eq!(host.run("cd /etc/systemd/system; echo postroad*"), format!("{}.service postroad.service", names[2]));
    host.run(&format!("systemctl is-active {}; ! systemctl is-active {} {}", names[2], names[0], names[1]));
    for output in removed.iter().rev() {
        host.run(advice(output, "To undo"));
    }
    assert_eq!(units(), before);
}
