//! Tests the database balancer in front of three MariaDB nodes with Galera, which share one `server_id`.

use std::path::Path;

use postroad_test_support::{
    balancer::Balancer,
    mariadb::{BALANCER, Mariadb, client},
    ports::free_ports,
    programs,
    servers::{APPLICATION_PASSWORD, MONITOR_PASSWORD, until},
    skip::skip,
};

const PROVIDER: &str = "/usr/lib/galera/libgalera_smm.so";

/// Starts a node and waits until it is synced. Each node uses three of `ports`: one for group communication, and one
/// each for incremental and snapshot state transfers.
fn join(cluster: &mut Mariadb, ports: &[u16], node: usize) {
    let [group, increments, snapshots] = [0, 1, 2].map(|which| ports[3 * node + which]);
    let first = if node == 0 { String::new() } else { format!("127.0.0.1:{}", ports[0]) };
    let options = [
        format!("--wsrep-provider={PROVIDER}"),
        format!("--wsrep-cluster-address=gcomm://{first}"),
        format!("--wsrep-node-name=node-{node}"),
        format!("--wsrep-node-address=127.0.0.1:{group}"),
        format!("--wsrep-sst-receive-address=127.0.0.1:{snapshots}"),
        format!(
            "--wsrep-provider-options=gmcast.listen_addr=tcp://127.0.0.1:{group};\
             ist.recv_addr=127.0.0.1:{increments};gcache.size=8M"
        ),
    ];
    let usual =
        ["--wsrep-on=1", "--binlog-format=ROW", "--skip-log-bin", "--server-id=1", "--read-only=0", "--skip-ssl"];
    // With causal reads, every SELECT fails on a node that is cut off.
    let causal_reads = ["--wsrep-sync-wait=1"];
    cluster.launch(node, &options.iter().map(String::as_str).chain(usual).chain(causal_reads).collect::<Vec<_>>());
    let state = "SHOW STATUS LIKE 'wsrep_local_state_comment'";
    until("a node is synced", || cluster.ask(node, state).ends_with("Synced").then_some(()));
}

#[test]
fn all_balancers_send_writes_to_same_synced_galera_node() {
    if !Path::new(PROVIDER).exists() {
        return skip("galera-4 is not installed");
    }
    let Some(mut cluster) = programs::find(&["rsync"]).and_then(|_| Mariadb::installed(3)) else { return };
    let ports = free_ports(9);
    for node in 0..3 {
        join(&mut cluster, &ports, node);
    }
    cluster.accounts();
    let proxy = format!("engine = \"mariadb\"\nsource = \"{BALANCER}\"");
    let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\nperiod_ms = 300");
    let balancers = [(); 2].map(|()| Balancer::start(&proxy, &cluster.lines(), &monitor, ""));
    let writes_go_to = |node: usize, readers: &[&str]| {
        for balancer in &balancers {
            balancer.settle(&(node + 1).to_string(), readers);
            let query = "CREATE TABLE IF NOT EXISTS shop.orders (id SERIAL); INSERT INTO shop.orders VALUES (); \
                         SELECT @@wsrep_node_name";
            let output = client(balancer.rw, "application", APPLICATION_PASSWORD, &[], query);
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("node-{node}\n"), "{output:?}");
        }
    };
    writes_go_to(0, &["2", "3"]);
    cluster.ask(0, "SET GLOBAL wsrep_desync = ON");
    writes_go_to(1, &["3"]);
    balancers[0].reported("1", "no_reads", "Donor/Desynced");
    cluster.ask(0, "SET GLOBAL wsrep_desync = OFF");
    writes_go_to(0, &["2", "3"]);
    cluster.ask(0, "SET GLOBAL wsrep_reject_queries = ALL");
    writes_go_to(1, &["3"]);
    balancers[0].reported("1", "no_reads", "wsrep_reject_queries");
    cluster.ask(0, "SET GLOBAL wsrep_reject_queries = NONE");
    writes_go_to(0, &["2", "3"]);
    cluster.stop(0);
    writes_go_to(1, &["3"]);
    // The weight ensures that the node that is cut off loses quorum.
    cluster.ask(2, "SET GLOBAL wsrep_provider_options = 'pc.weight=2'");
    cluster.ask(1, "SET GLOBAL wsrep_provider_options = 'gmcast.isolate=1'");
    until("the cluster size is 1", || {
        cluster.ask(2, "SHOW STATUS LIKE 'wsrep_cluster_size'").ends_with('1').then_some(())
    });
    writes_go_to(2, &[]);
    // A donor keeps receiving the writes if no synced node is left.
    cluster.ask(2, "SET GLOBAL wsrep_desync = ON");
    for balancer in &balancers {
        balancer.reported("3", "no_reads", "Donor/Desynced");
    }
    writes_go_to(2, &[]);
}
