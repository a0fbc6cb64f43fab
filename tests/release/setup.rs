//! Tests going from empty servers to a running site, from a laptop without a node. Uses real sshd, systemd and Docker,
//! and Pebble as the CA.

mod deploy_key;
mod django;
mod first_day;
mod interrupted;
mod ipv6;
mod recover;
mod refused;
mod tutorial;
mod unconfirmed;
mod uninstall;
mod upgrade;

use postroad_test_support::datacenter::{
    Datacenter, LAPTOP, data,
    shop::{ADD, SETUP, UNATTENDED, until_served},
};

#[test]
fn a_lost_server_is_replaced_by_one_at_another_address() {
    let Some(datacenter) = Datacenter::start(4) else { return };
    datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED}"));
    datacenter.control(&["off", "fra-1"]);
    datacenter.until_json(LAPTOP, "node list", |list| {
        list["nodes"].as_array().unwrap().iter().all(|node| node["alive"] == (node["name"] != "fra-1"))
    });
    let invited = datacenter.until(LAPTOP, "postroad node re-enroll fra-1 --from any", |_| true);
    let join = invited.lines().find(|line| line.contains("postroad join")).unwrap();
    datacenter.run(
        LAPTOP,
        r#"ssh root@lon-1 'cd /usr/local/bin; cat >postroad; chmod +x postroad' <"$(command -v postroad)""#,
    );
    datacenter.run("lon-1", join);
    println!("{}", datacenter.run(LAPTOP, &format!("postroad node add root@lon-1 {UNATTENDED} 2>&1")));
    datacenter.until_complete(LAPTOP, &["ams-1", "fra-1", "par-1"]);
}

#[test]
fn one_server_grows_to_three_without_a_restart_of_its_workload() {
    let Some(datacenter) = Datacenter::start(3) else { return };
    datacenter.control(&["dns", "shop.example.org", "ams-1"]);
    datacenter.run(LAPTOP, &format!("postroad setup harbour admin@ams-1 {UNATTENDED}"));
    datacenter.run(LAPTOP, &format!("{ADD} --yes"));
    until_served(&datacenter, None, "version 1");
    let containers = "docker inspect --format '{{.Id}} {{.State.StartedAt}}' $(docker ps --quiet)";
    let before = datacenter.run("ams-1", containers);

    datacenter.run("fra-1", "ufw allow 22/tcp; ufw allow 80/tcp; ufw allow 443/tcp; ufw --force enable");
    datacenter.run("par-1", "mkdir /srv/old; echo old >/srv/old/index.html; systemd-run busybox httpd -f -h /srv/old");
    datacenter.until(LAPTOP, "curl --silent par-1", |page| page == "old");
    datacenter.run("par-1", "for protocol in tcp udp; do iptables -A INPUT -p $protocol --dport 9443 -j DROP; done");
    let add = format!("postroad node add admin@fra-1 root@par-1 {UNATTENDED}");
    let closed = datacenter.attempt(LAPTOP, &add);
    let output = closed.printed();
    println!("{output}");
    assert!(closed.exit == Some(3) && output.contains("HOST_PORT_CLOSED"), "{output}");
    let hint = output.split_once("HOST_PORT_CLOSED").unwrap().1;
    for (server, tool) in [("fra-1", "ufw allow"), ("par-1", "iptables -I")] {
        let advised = hint.lines().find_map(|line| line.split_once(&format!("On {server}, run: ")));
        let (_, command) = advised.unwrap_or_else(|| panic!("no command for {server}: {output}"));
        assert!(command.starts_with(tool), "{output}");
        datacenter.run(server, command);
    }

    let added = datacenter.attempt(LAPTOP, &format!("{add} --json"));
    println!("{}", added.printed());
    assert_eq!(added.exit, Some(0), "{}", datacenter.logs());
    let report = data(&added.output);
    let node = |name: &str| report["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap();
    assert_eq!([&node("fra-1")["ingress"], &node("par-1")["ingress"]], [true, false], "{report}");
    assert_eq!(datacenter.run(LAPTOP, "curl --silent par-1"), "old");
    datacenter.until_complete(LAPTOP, datacenter.servers());
    assert_eq!(datacenter.run("ams-1", containers), before);
    until_served(&datacenter, None, "version 1");

    // The new servers are voters and are in the context, so a change succeeds without the first server.
    datacenter.control(&["off", "ams-1"]);
    datacenter.until(LAPTOP, "echo hush | postroad secret set token", |_| true);
}

#[test]
fn setup_runs_from_server_for_itself_and_another() {
    let Some(datacenter) = Datacenter::start(2) else { return };
    datacenter.run(LAPTOP, "scp -rp /usr/local/bin/postroad passphrase .ssh admin@ams-1:");
    let at = "admin@ams-1";
    println!("{}", datacenter.run(at, &format!("./postroad setup harbour localhost root@fra-1 {UNATTENDED} 2>&1")));
    let list = datacenter.until_json(at, "node list", |list| {
        let nodes = list["nodes"].as_array().unwrap();
        nodes.len() == 2 && nodes.iter().all(|node| node["alive"] == true)
    });
    // On that server, its own name resolves to loopback, which the other server could not use.
    let address = format!("{}:9443", datacenter.control(&["address", "ams-1"]));
    assert!(list["nodes"].as_array().unwrap().iter().any(|node| node["advertised"] == address), "{list}");
}

/// Runs a command on a terminal, and types these passwords. The command must prompt for each. Returns the screen.
#[track_caller]
fn run_with_passwords(datacenter: &Datacenter, command: &str, passwords: &[&str]) -> String {
    const PROMPT: &str = "sudo password for careful on ";
    let mut terminal = datacenter.terminal(command);
    for (earlier, password) in passwords.iter().enumerate() {
        let asked =
            terminal.watch(|text| (text.matches(PROMPT).count() > earlier && text.ends_with(": ")).then_some(()));
        assert!(asked.is_some(), "{}", terminal.text());
        terminal.press(&format!("{password}\n"));
    }
    let ended = terminal.finish();
    println!("$ {command}\n{}", ended.output);
    assert_eq!(ended.exit, Some(0), "{}", datacenter.logs());
    assert_eq!(ended.output.matches(PROMPT).count(), passwords.len());
    assert!(passwords.iter().all(|password| !ended.output.contains(password)));
    ended.output
}

#[test]
fn setup_supports_sudo_password_and_slow_jump_host() {
    const PASSWORD: &str = "tulip $HOME \\ kettle";
    let Some(datacenter) = Datacenter::start(2) else { return };
    for server in datacenter.servers() {
        datacenter.run(server, &format!("usermod --password \"$(openssl passwd -6 '{PASSWORD}')\" careful"));
    }
    let setup = format!("postroad setup harbour careful@ams-1 careful@fra-1 {UNATTENDED}");
    let screen = run_with_passwords(&datacenter, &setup, &["mistyped", PASSWORD]);
    assert!(screen.contains("later commands will also need a terminal"));
    run_with_passwords(&datacenter, "echo hush | postroad secret set token", &[PASSWORD]);
    run_with_passwords(&datacenter, "postroad --node fra-1 config show", &[PASSWORD]);
    // sudo logs each command line.
    assert!(!datacenter.run("ams-1", "journalctl --output cat").contains("tulip"));
    assert_eq!(datacenter.attempt(LAPTOP, "grep -r tulip .config").exit, Some(1));

    let refused = datacenter.attempt(LAPTOP, "postroad --node ams-1 node list");
    let output = refused.printed();
    assert!(refused.exit == Some(4) && output.contains("no terminal"), "{output}");
    let (rule, rest) = output.split_once("add \"").unwrap().1.split_once("\" to ").unwrap();
    let file = rest.split_whitespace().next().unwrap();
    datacenter.run("ams-1", &format!("echo '{rule}' >{file}"));
    datacenter.run(LAPTOP, "postroad --node ams-1 node list");

    let slow = "Host ams-1\nProxyCommand sh -c \"sleep 7; exec ssh -W %h:%p root@fra-1\"";
    datacenter.run(LAPTOP, &format!("echo '{slow}\nHost dead\nProxyCommand sleep 600' >.ssh/config"));
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 root@fra-1 {UNATTENDED}"));
    // A different user gets a separate connection.
    let listed = datacenter.attempt(LAPTOP, "postroad --context dead,admin@ams-1 node list");
    let output = listed.printed();
    assert!(listed.exit == Some(0) && output.contains("dead was slower to respond than admin@ams-1"), "{output}");
}
