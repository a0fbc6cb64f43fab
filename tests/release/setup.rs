//! From empty servers to a site, from a laptop that runs no node: with a real sshd, systemd and Docker, and Pebble.

mod deploy_key;
mod interrupted;
mod refused;
mod tutorial;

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
    let add = format!("postroad node add admin@fra-1 root@par-1 {UNATTENDED}");
    let closed = datacenter.attempt(LAPTOP, &add);
    let said = closed.said();
    println!("{said}");
    assert!(closed.exit == Some(3) && said.contains("HOST_PORT_CLOSED"), "{said}");
    let hint = said.split_once("HOST_PORT_CLOSED").unwrap().1;
    let advised = hint.lines().find_map(|line| line.find("ufw allow").map(|at| &line[at..]));
    assert!(hint.contains("fra-1"), "{said}");
    datacenter.run("fra-1", advised.unwrap_or_else(|| panic!("no command for ufw: {said}")));

    let added = datacenter.attempt(LAPTOP, &format!("{add} --json"));
    println!("{}", added.said());
    assert_eq!(added.exit, Some(0), "{}", datacenter.logs());
    let report = data(&added.output);
    let node = |name: &str| report["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap();
    assert_eq!([&node("fra-1")["ingress"], &node("par-1")["ingress"]], [true, false], "{report}");
    assert_eq!(datacenter.run(LAPTOP, "curl --silent par-1"), "old");
    datacenter.until_complete(LAPTOP, datacenter.servers());
    assert_eq!(datacenter.run("ams-1", containers), before);
    until_served(&datacenter, None, "version 1");

    // The new servers have votes, and the context has them: a change is made without the first one.
    datacenter.control(&["off", "ams-1"]);
    datacenter.until(LAPTOP, "echo hush | postroad secret set token", |_| true);
}

#[test]
fn a_server_sets_itself_up_and_another() {
    let Some(datacenter) = Datacenter::start(2) else { return };
    datacenter.run(LAPTOP, "scp -rp /usr/local/bin/postroad passphrase .ssh admin@ams-1:");
    let at = "admin@ams-1";
    println!("{}", datacenter.run(at, &format!("./postroad setup harbour localhost root@fra-1 {UNATTENDED} 2>&1")));
    let list = datacenter.until_json(at, "node list", |list| {
        let nodes = list["nodes"].as_array().unwrap();
        nodes.len() == 2 && nodes.iter().all(|node| node["alive"] == true)
    });
    // Its own name leads to the loopback there, which the other server could not use.
    let address = format!("{}:9443", datacenter.control(&["address", "ams-1"]));
    assert!(list["nodes"].as_array().unwrap().iter().any(|node| node["advertised"] == address), "{list}");
}
