//! Measures the console pages of a cluster of real nodes that runs many workloads.

use std::time::{Duration, Instant};

use postroad_test_support::{
    console::{reader_url, request},
    hosts::Hosts,
    ports::free_address,
    streams::Processes,
    wait::eventually,
};

use super::pages;

const WORKLOADS: usize = 200;

/// The first is the control node, whose console is measured. The others run the workloads.
const NODES: [&str; 5] = ["ams-1", "web-1", "web-2", "web-3", "web-4"];

const ADDRESSES: [&str; 4] = ["/", "/workloads", "/workloads/app-77", "/hosts/web-1"];

/// The slowest response time for each page.
pub(crate) fn measure() -> Vec<(&'static str, Duration)> {
    let console = free_address().to_string();
    let cluster = cluster(&console);
    let console = reader_url(&cluster.0, 0, console);
    for number in 0..WORKLOADS {
        let first = NODES[1 + number % (NODES.len() - 1)];
        let second = NODES[1 + (number + 1) % (NODES.len() - 1)];
        let flags = format!("--mode available --on {first} --on {second} --detach");
        cluster.add(&format!("app-{number}"), "/bin/sleep 3600", &flags);
    }
    eventually("all workloads run", || {
        let list = cluster.0.until(0, "workload list", |_| true);
        let workloads = list["workloads"].as_array().expect("the response should list the workloads");
        workloads.iter().filter(|workload| workload["state"] == "running").count() == WORKLOADS
    });
    pages(&format!("{WORKLOADS} workloads"), &ADDRESSES, |address| {
        let began = Instant::now();
        let (status, _, page) = request(&console, "GET", address, "Accept: text/html\r\n");
        let took = began.elapsed();
        assert!(status == 200 && page.contains("app-") && page.contains("</html>"), "{address}: {page}");
        took
    })
}

fn cluster(console: &str) -> Processes {
    let mut hosts = Hosts::new(NODES.len());
    hosts.configure(0, &format!("[console]\nlisten = \"{console}\"\n"));
    hosts.init_cluster();
    for (host, name) in NODES.iter().enumerate().skip(1) {
        hosts.configure(host, "[workload]\nrun = \"on\"\n[console]\nserve = \"off\"\n");
        hosts.join_as(host, name, "node");
    }
    Processes(hosts)
}
