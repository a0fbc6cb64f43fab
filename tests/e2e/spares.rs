//! Tests a spare on real nodes. It replaces a replica whose host was the only control node.

use postroad_test_support::{
    hosts::Hosts,
    programs,
    wait::eventually,
    workloads::{NAMES, SERVER, ask, cluster_on, join_relays, node_of},
};

// AV-50
#[test]
fn av50_the_ingress_follows_a_spare_while_the_control_plane_is_down() {
    let Some(_) = programs::find(&["python3", "ip"]) else { return };
    let Some(hosts) = Hosts::in_namespaces(NAMES.len()) else { return };
    let networks = hosts.networks();
    let mut hosts = cluster_on(hosts, SERVER);
    hosts.configure(2, "[http]\nlisten = \"127.0.0.1:8000\"\n");
    join_relays(&mut hosts);
    let add = format!(
        "workload add api --run {} --env PORT=8080 --port 8080 --on ams-1 --on fra-1 --mode available --from par-1=http://*",
        hosts.path("api").display()
    );
    assert_eq!(node_of(&hosts.cli(0, &add).done()), "ams-1");
    hosts.until(0, "workload show api", |workload| workload["status"]["would_step_in"][0] == "fra-1");
    let epoch = || networks.on(2, || ask(8_000));
    eventually("the replica should respond", || epoch().is_some());
    let first = epoch().unwrap();

    networks.plug(0, false);
    eventually("the spare responds", || epoch() > Some(first));
}
