//! Health checks by real nodes, with each host in its own network namespace. A firewall blocks a server from one zone,
//! the verdict reports that zone, and a real HAProxy and a real `dig` follow the verdict.

use std::{
    fs,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    networks::Networks,
    programs,
};
use serde_json::Value;

/// The cluster has three hosts in each zone. The last two hosts are the servers.
const HOSTS: usize = 8;
const SERVERS: [usize; 2] = [6, 7];

/// A child process that is killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start(command: &mut Command) -> Process {
    Process(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

fn eventually(what: &str, limit: Duration, mut is: impl FnMut() -> bool) -> Duration {
    let began = Instant::now();
    while !is() {
        assert!(began.elapsed() < limit, "timed out after {limit:?} waiting until {what}");
        std::thread::sleep(Duration::from_millis(250));
    }
    began.elapsed()
}

/// Starts a web server that responds with its name.
fn web_server(hosts: &Hosts, host: usize) -> Process {
    let config = hosts.path(&format!("server-{host}.cfg"));
    let address = format!("{}:80", Networks::address(host));
    let text = format!(
        "defaults\n  mode http\n  timeout client 5s\n  timeout server 5s\n  timeout connect 5s\n\
         frontend web\n  bind {address}\n  \
         http-request return status 200 content-type text/plain string server-{host}\n"
    );
    fs::write(&config, text).unwrap();
    start(hosts.networks().command(host, "haproxy").arg("-db").arg("-f").arg(&config))
}

/// Starts HAProxy on the first host to balance across the servers of the route `web`. Postroad keeps its configuration
/// file up to date.
fn balancer(hosts: &Hosts) -> [Process; 2] {
    let path = |name: &str| hosts.path(name).display().to_string();
    let base = path("base.cfg");
    let config = path("web.cfg");
    let pid = path("haproxy.pid");
    let text = "global\n  master-worker\ndefaults\n  mode http\n  timeout client 5s\n  timeout server 5s\n  \
                timeout connect 5s\nfrontend shop\n  bind 127.0.0.1:8080\n  default_backend web\nbackend web\n";
    fs::write(&base, text).unwrap();
    let reload = format!("cat {base} - > {config}; ! [ -s {pid} ] || kill -USR2 $(cat {pid})");
    let mut watch = hosts.command(0, &["health", "route", "watch", "web"]);
    let watching = start(watch.args(["--template", "  server {name} {address}", "--exec", &reload]));
    eventually("the balancer has its configuration", WAIT_TIMEOUT, || {
        // HAProxy would miss a change that arrives while it is starting.
        fs::read_to_string(&config)
            .is_ok_and(|text| SERVERS.iter().all(|host| text.contains(&format!("server-{host}"))))
    });
    let balancing = start(hosts.networks().command(0, "haproxy").args(["-W", "-db", "-f", &config, "-p", &pid]));
    [watching, balancing]
}

/// Sends a few requests to the balancer and returns the distinct responses.
fn answers(networks: Networks) -> Vec<String> {
    let get = || {
        let output = networks.command(0, "curl").args(["-s", "-m", "5", "http://127.0.0.1:8080/"]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let mut responses: Vec<String> = (0..4).map(|_| get()).collect();
    responses.sort();
    responses.dedup();
    responses
}

fn resolved(networks: Networks) -> Vec<String> {
    let question = ["+short", "+tries=1", "+time=2", "-p", "5353", "@127.0.0.1", "web.servers.test", "A"];
    let output = networks.command(0, "dig").args(question).output().unwrap();
    let mut addresses: Vec<String> = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
    addresses.sort();
    addresses
}

// MH-13: a firewall in front of one server blocks a zone.
#[test]
fn server_unreachable_from_one_zone_leaves_its_route_until_it_recovers() {
    let Some(_) = programs::find(&["haproxy", "dig", "nft", "ip", "curl"]) else { return };
    let Some(mut hosts) = Hosts::in_namespaces(HOSTS) else { return };
    let networks = hosts.networks();
    for host in 0..SERVERS[0] {
        let zone = if host < 3 { "de" } else { "us" };
        let dns = "[health]\ndns_listen = \"127.0.0.1:5353\"\ndns_zone = \"servers.test\"\n";
        hosts.configure(host, &format!("[domain]\nzone = \"{zone}\"\n{}", if host == 0 { dns } else { "" }));
    }
    hosts.init_cluster();
    for host in 1..SERVERS[0] {
        hosts.cli(host, &Hosts::join(&hosts.token("node"), &format!("node-{host}"))).done();
        hosts.start(host);
    }
    let _servers = SERVERS.map(|host| web_server(&hosts, host));
    hosts.cli(0, "setting set health_probe_seconds 10").done();
    for host in SERVERS {
        let address = Networks::address(host);
        let line = format!("health server add server-{host} --address {address}:80 --probe http --route web");
        hosts.cli(0, &line).done();
    }
    let _balancing = balancer(&hosts);
    let both = SERVERS.map(|host| format!("server-{host}"));
    eventually("both servers respond", WAIT_TIMEOUT, || answers(networks) == both);
    let server = |mesh: &Value, name: &str| {
        let servers = mesh["servers"].as_array().cloned().unwrap_or_default();
        servers.into_iter().find(|server| server["name"] == name).unwrap_or_default()
    };
    let seen = |mesh: &Value| server(mesh, "server-7")["witnesses"].as_object().map_or(0, serde_json::Map::len);
    hosts.until(0, "health", |mesh| seen(mesh) == SERVERS[0]);

    networks.block(7, &[3, 4, 5]);
    let limit = Duration::from_secs(90);
    eventually("clients reach only the other server", limit, || answers(networks) == ["server-6"]);
    let mesh = hosts.cli(5, "health").done();
    let blocked = server(&mesh, "server-7");
    assert_eq!(blocked["state"], "unreachable", "{blocked:#}");
    let evidence = blocked["evidence"].as_str().unwrap_or_default();
    assert!(evidence.contains("in us do not reach it") && evidence.contains("reached by"), "{evidence}");
    assert_eq!(server(&mesh, "server-6")["state"], "ok");
    eventually("DNS returns only the other server", WAIT_TIMEOUT, || {
        resolved(networks) == [Networks::address(6).to_string()]
    });

    networks.block(7, &[]);
    eventually("both servers respond again", limit, || answers(networks) == both);
    eventually("both names resolve again", WAIT_TIMEOUT, || {
        resolved(networks) == SERVERS.map(|host| Networks::address(host).to_string())
    });
}
