//! Tests the database balancer in front of Patroni, whose REST API uses TLS with a private CA.

use postroad_test_support::{
    balancer::{Balancer, make_manual_certificates},
    patroni::Patroni,
    servers::{MONITOR_PASSWORD, until},
};

#[test]
fn patroni_is_queried_over_tls_and_its_tag_excludes_node_from_reads() {
    let Some(cluster) = Patroni::start_with(true) else { return };
    cluster.make_accounts();
    make_manual_certificates(&cluster.path(""));
    let nodes = format!("db-1 = \"{}\"\ndb-2 = \"{}\"\n", cluster.address(0), cluster.address(1));
    let start = |more: &str| {
        let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\npatroni_port = {}", cluster.rest);
        Balancer::start("engine = \"postgres\"", &nodes, &format!("{monitor}\n{more}"), "")
    };
    let trusting = |file: &str| start(&format!("tls_ca_patroni = \"{}\"", cluster.path(file).display()));
    for balancer in [start(""), trusting("ca.pem")] {
        balancer.reported("db-2", "no_reads", "noloadbalance");
        balancer.settle("db-1", &[]);
    }
    let wrong_ca = trusting("own.crt");
    until("the certificate is rejected", || {
        wrong_ca.status()["no_primary"].as_str()?.contains("not issued by any of the configured CAs").then_some(())
    });
}
