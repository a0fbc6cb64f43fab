//! Tests what commands report about the capacity of real hosts.

use postroad_test_support::workloads::{cluster, join_relays};

#[test]
fn capacity_shortage_is_reported_with_figures_but_rejects_nothing() {
    let mut hosts = cluster("#!/bin/sh\nexec /bin/sleep 600\n");
    join_relays(&mut hosts);
    let add = format!("--run {} --on fra-1 --on par-1 --unordered on --prove-after 0", hosts.path("api").display());
    hosts.cli(0, &format!("workload add api {add} --failback 60")).failed(3, "WORKLOAD_INVALID");
    let added = hosts.cli(0, &format!("workload add api {add} --memory 90000G"));
    assert!(added.json["warnings"].to_string().contains("cores are available"), "{}", added.text);
    assert_eq!(added.done()["spec"]["unordered"], true);

    hosts.until(0, "workload show api", |shown| shown["status"]["next"].is_string());
    // The exit status depends on whether this machine has cgroups that can enforce the limit.
    let check = || hosts.cli(0, "workload check api").json["data"].clone();
    let notes = &check()["notes"];
    assert_eq!([&notes[0]["code"], &notes[1]["code"]], ["AVAILABILITY_NO_ROOM", "AVAILABILITY_NO_SPARE_ROOM"]);
    let explained = hosts.command(0, &["workload", "explain", "api"]).output().unwrap().stdout;
    let explained = String::from_utf8_lossy(&explained);
    assert_eq!(explained.matches("cores are available, which is not enough").count(), 2, "{explained}");

    hosts.cli(0, "workload set api --memory 32M").done();
    hosts.until(0, "workload show api", |_| {
        check()["promises"].to_string().contains("there is enough capacity for a failover")
    });
    hosts.cli(0, "workload stop api").done();
}
