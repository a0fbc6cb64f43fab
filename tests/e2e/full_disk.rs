//! Tests the warnings about disks that fill up, and moves to a node whose data directory is on a full disk. Also
//! tests a database balancer on a full disk.

use std::fs;

use postroad_test_support::{
    balancer::Balancer,
    data_hosts::{DATA, DataHosts, problem},
    engines::{EngineEnv, engine::compose_tool, image::Image},
    mysql_node::{CUSTOM, MysqlNode},
    servers::until,
    skip::skip,
    workloads::{NAMES, node_of},
};
use serde_json::Value;

const FRA: usize = 1;
const PAR: usize = 2;

const PLACES: &str = "--on fra-1 --on par-1 --prove-after 1";
const SLEEPER: &str = "#!/bin/sh\nexec sleep 600\n";

/// Three hosts. The node directory of par-1 is on a small disk.
fn fleet() -> Option<DataHosts> {
    let mut fleet = DataHosts::without_nodes(NAMES.len())?;
    let directory = small_disk(&fleet);
    fleet.bed.engine(PAR).run(&format!("mkdir {directory}; mount -t tmpfs -o size=32m,mode=700 small {directory}"));
    fleet.bed.start_fleet();
    Some(fleet)
}

fn small_disk(fleet: &DataHosts) -> String {
    fleet.hosts().path(&format!("data-{PAR}")).display().to_string()
}

/// Fills the disk, and waits until the cluster has noticed.
fn fill_disk(fleet: &DataHosts) {
    fleet.bed.engine(PAR).run(&format!("cat /dev/zero >{}/ballast || true", small_disk(fleet)));
    // The store can keep working within its allocated pages, so keep giving the node more to store.
    let mut port = 5_000;
    fleet.bed.eventually("par-1 cannot write", || {
        port += 1;
        let ends = format!("--from par-1=127.0.0.1:{port} --to fra-1=127.0.0.1:{port}");
        fleet.hosts().cli(0, &format!("link add link-{port} {ends}")).done();
        // `status` also asks par-1 directly, under another subject, before the leader has received its report.
        let status = fleet.hosts().cli(0, "status").json;
        problem(&status["data"], "STORE_UNWRITABLE").is_some_and(|problem| problem["subject"] == "node par-1")
    });
}

/// The node and the epoch of the replica. A new replica would have another epoch.
fn replica(workload: &Value) -> (&str, u64) {
    (node_of(workload), workload["status"]["copies"][0]["epoch"].as_u64().unwrap())
}

#[test]
fn a_replica_is_not_stopped_for_a_move_to_a_node_that_cannot_write() {
    let Some(fleet) = fleet() else { return };
    let hosts = fleet.hosts();
    let run = fleet.program("app", SLEEPER);
    let added = hosts.cli(0, &format!("workload add app --run {run} {PLACES}")).done();
    fill_disk(&fleet);

    let refused = hosts.cli(0, "workload move app par-1");
    assert!(refused.text.contains("it cannot write to its disk"), "{}", refused.text);
    refused.failed(3, "AVAILABILITY_NODE_UNFIT");
    assert_eq!(replica(&hosts.cli(0, "workload show app").done()), replica(&added));
    let checked = hosts.cli(0, "workload check app").text;
    assert!(checked.contains("Find out why par-1 is not voting"), "{checked}");

    fleet.bed.engine(PAR).run(&format!("rm {}/ballast", small_disk(&fleet)));
    hosts.until(0, "workload show app", |workload| workload["status"]["next"] == "par-1");
    assert_eq!(node_of(&hosts.cli(0, "workload move app par-1").done()), "par-1");
}

#[test]
fn data_move_to_full_disk_aborts_before_replica_stops() {
    let Some(fleet) = fleet() else { return };
    let hosts = fleet.hosts();
    let run = fleet.program("app", SLEEPER);
    fs::write(fleet.create_data(FRA).join("orders"), "three").unwrap();
    let added = hosts.cli(0, &format!("workload add app --run {run} --data-in {DATA} {PLACES}")).done();
    hosts.until(0, "workload data app", |data| data["standby"] == "par-1" && data["copy"].is_object());
    fill_disk(&fleet);

    let moved = hosts.cli(0, "workload move app par-1");
    assert_eq!(moved.exit, 1, "{}", moved.text);
    assert!(moved.text.contains("more on the disk"), "{}", moved.text);
    assert_eq!(replica(&hosts.cli(0, "workload show app").done()), replica(&added));
    assert_eq!(hosts.cli(0, "workload data app").done()["owner"], "fra-1");
    for host in [FRA, PAR] {
        assert_eq!(fs::read_to_string(fleet.data(host).join("orders")).unwrap(), "three");
    }
}

#[test]
fn engine_and_volume_are_watched_for_free_bytes_and_inodes() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.start_fleet();
    let hosts = &env.hosts;
    let engine = env.engine(0);
    let disk = engine.path("small").display().to_string();
    engine.load(&Image::web("web:1", "one"));
    engine.run(&format!(
        "mkdir {disk}; mount -t tmpfs -o size=100m,nr_inodes=200 small {disk}
         docker volume create --opt type=none --opt o=bind --opt device={disk} uploads"
    ));
    let compose = hosts.path("compose.yaml");
    let text =
        "services: {web: {image: 'web:1', volumes: ['uploads:/uploads']}}\nvolumes: {uploads: {external: true}}\n";
    fs::write(&compose, text).unwrap();
    hosts.cli(0, &format!("workload add shop --compose {} --on ams-1 --prove-after 1", compose.display())).done();
    let has_role = |status: &Value, role: &str| {
        status["disks"].as_array().unwrap().iter().any(|disk| disk["roles"].as_array().unwrap().contains(&role.into()))
    };
    hosts.until(0, "status", |status| ["node", "engine", "data"].iter().all(|role| has_role(status, role)));

    let warning = |status: &Value| {
        let found = problem(status, "DISK_SPACE_LOW").filter(|found| found["message"].to_string().contains(&disk));
        found.map(|found| found["severity"].clone())
    };
    engine.run(&format!("fallocate --length 98m {disk}/ballast"));
    hosts.until(0, "status", |status| warning(status) == Some("at-risk".into()));
    assert_eq!(hosts.cli(0, "status").exit, 0);

    engine.run(&format!("rm {disk}/ballast; for name in $(seq 200); do touch {disk}/empty-$name || break; done"));
    let status = hosts.until(0, "status", |status| warning(status) == Some("degraded".into()));
    let volume = status["disks"].as_array().unwrap().iter().find(|found| found["path"] == disk.as_str()).unwrap();
    assert_eq!(volume["workloads"][0], "shop");
    assert_eq!(volume["free_inodes"], 0);

    engine.run(&format!("rm {disk}/empty-*"));
    hosts.until(0, "status", |status| warning(status).is_none());
}

#[test]
fn balancer_stores_the_epoch_of_a_failover_once_its_disk_has_space_again() {
    if !rustix::process::geteuid().is_root() {
        return skip("mounts need root");
    }
    let directory = tempfile::tempdir().unwrap();
    let disk = directory.path().to_str().unwrap();
    let mounted = ["unshare", "--mount", "sh", "-c", r#"mount -t tmpfs -o size=8m small "$0" && exec "$@""#, disk];
    let node = MysqlNode::start("n1", "PRIMARY", "");
    let proxy = format!("engine = \"custom\"\ndata = \"{disk}/data\"");
    let monitor = "user = \"monitor\"\npassword = \"watching\"\ntls = \"disabled\"\nperiod_ms = 300";
    let routing = format!("proxy_protocol = true\nmax_lag_seconds = 0\n{CUSTOM}");
    let balancer = Balancer::start_under(&mounted, &proxy, &node.line(), monitor, &routing);
    balancer.settle("n1", &[]);

    let filler = format!("/proc/{}/root{disk}/filler", balancer.supervisor());
    fs::write(&filler, vec![1; 8 << 20]).unwrap_err();
    node.says.lock().unwrap().epoch = 2;
    until("the epoch cannot be stored", || balancer.log().find("the disk is full"));
    fs::remove_file(filler).unwrap();
    until("the epoch is stored", || balancer.log().find("all queued writes are stored"));
}
