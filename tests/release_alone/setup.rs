//! Goes from three empty servers to a site that survives the loss of one, and times the commands. The goals are one
//! minute for `setup`, and at most 0.3 s of overhead for running a command from another machine instead of on a server.

use std::{io::Write as _, time::Instant};

use postroad_test_support::datacenter::{
    Datacenter, LAPTOP, data,
    shop::{ADD, SETUP, UNATTENDED, until_served},
};

/// The harness hides what a passing test prints with `eprintln!`.
fn print_figure(line: &str) {
    std::io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}

/// Returns a command's median duration in milliseconds, after a warm-up run that opens its connection.
fn median_ms(datacenter: &Datacenter, at: &str, command: &str) -> u64 {
    let script = format!(
        "{command} >/dev/null
         for _ in $(seq 11); do
             began=${{EPOCHREALTIME/./}}; {command} >/dev/null; echo $(((${{EPOCHREALTIME/./}} - began) / 1000))
         done | sort -n | sed -n 6p"
    );
    datacenter.run(at, &script).parse().unwrap()
}

#[test]
fn two_commands_create_site_that_survives_server_loss() {
    let Some(datacenter) = Datacenter::start(3) else { return };
    let began = Instant::now();
    let output = datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED} 2>&1"));
    print_figure(&format!("setup of three servers: {:.1} s", began.elapsed().as_secs_f64()));
    println!("{output}");
    // `setup` waited until everything was ready, so no retries are needed here.
    println!("{}", datacenter.run(LAPTOP, &format!("{ADD} --yes 2>&1")));
    for server in datacenter.servers() {
        until_served(&datacenter, Some(server), "version 1");
    }
    datacenter.until_complete(LAPTOP, datacenter.servers());

    let [local, remote] = ["ams-1", LAPTOP].map(|at| median_ms(&datacenter, at, "postroad workload list"));
    print_figure(&format!("workload list: {local} ms on a server, {remote} ms from the laptop"));

    let again = data(&datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED} --json")));
    assert_eq!(again["changed"], false, "{again}");
    let digest = datacenter.run(LAPTOP, &format!("sha256sum <{}", again["authority"]));
    for server in datacenter.servers() {
        let files = "find /etc/postroad /var/lib/postroad/ /root /tmp /var/tmp -type f -exec sha256sum {} +";
        let digests = datacenter.attempt(server, files).output;
        assert!(digests.contains("postroad.toml") && !digests.contains(&digest[..64]), "{server}: {digests}");
    }

    // The second host to fail is the context's first host, unless that host failed first.
    let first = datacenter.server_of("shop");
    for lost in [first, if first == "ams-1" { "fra-1" } else { "ams-1" }] {
        datacenter.control(&["off", lost]);
        for server in datacenter.servers().iter().filter(|server| **server != lost) {
            until_served(&datacenter, Some(server), "version 1");
        }
        until_served(&datacenter, None, "version 1");
        datacenter.until_json(LAPTOP, "node list", |list| {
            list["nodes"].as_array().unwrap().iter().all(|node| node["alive"] == (node["name"] != lost))
        });
        assert_ne!(datacenter.server_of("shop"), lost);
        datacenter.control(&["boot", lost]);
        datacenter.until_complete(LAPTOP, datacenter.servers());
        until_served(&datacenter, Some(lost), "version 1");
    }
}
