//! Tests what the commands report about a spare, or a standby with a fresh copy, that could not start the workload.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
};

use postroad_api::{endpoint, types::WorkloadDataOrder};
use postroad_client::Client;
use postroad_cluster::id::Name;
use postroad_test_support::data_hosts::{DATA, DataHosts};
use serde_json::{Value, json};

use super::commands::prints;

const IDLE: &str = "#!/bin/sh\nwhile :; do sleep 1; done\n";

/// Adds a workload on fra-1, and waits until par-1 has a copy.
fn add_app(fleet: &DataHosts) {
    let run = fleet.program("app", IDLE);
    let flags = format!("--data-in {DATA} --on fra-1 --on par-1 --failover fast --copy-every 2 --max-pause 20");
    let tradeoff = ["can reach 2 of the relays ", "If 2 of them are down, it stops even if the owner is healthy"];
    prints(fleet.hosts(), &format!("workload add app --run {run} {flags}"), &tradeoff);
    fleet.hosts().until(0, "workload data app", |data| data["copy"].is_object());
}

#[test]
fn check_and_status_report_symlink_pointing_outside_data() {
    let Some(fleet) = DataHosts::start() else { return };
    let data = fleet.create_data(1);
    symlink("/srv/wal", data.join("pg_wal")).unwrap();
    symlink("/srv/data/pg_wal", data.join("inward")).unwrap();
    let run = fleet.program("app", IDLE);
    fleet.hosts().cli(0, &format!("workload add app --run {run} --data-in {DATA} --on fra-1")).done();
    let set = "workload set app --on par-1 --failover fast --copy-every 2 --max-pause 20";
    let set = fleet.hosts().command(0, &set.split(' ').collect::<Vec<_>>()).output().unwrap();
    let output = String::from_utf8_lossy(&[set.stdout, set.stderr].concat()).into_owned();
    assert!(set.status.success() && output.contains("app cannot rely on a standby if fra-1 is lost"), "{output}");
    assert!(!output.contains("is lost, promote the standby"), "{output}");
    fleet.hosts().until(0, "workload data app", |data| data["copy"].is_object());

    let words = "pg_wal in /srv/data is a symbolic link to /srv/wal";
    let checked = fleet.hosts().cli(0, "workload check app");
    assert!(checked.exit != 0 && checked.text.contains(words), "{}", checked.text);
    assert!(!checked.text.contains("inward"), "{}", checked.text);
    let names_link = |problem: &Value| {
        problem["code"] == "WORKLOAD_COPY_INCOMPLETE" && problem["message"].as_str().unwrap().contains(words)
    };
    fleet.hosts().until(0, "status", |status| status["problems"].as_array().unwrap().iter().any(names_link));

    fs::remove_file(data.join("pg_wal")).unwrap();
    fleet.hosts().until(0, "workload data app", |data| data["stray_links"] == json!([]));
}

#[test]
fn promotion_warns_about_directory_missing_on_standby_and_continues_without_it() {
    let Some(mut fleet) = DataHosts::start() else { return };
    fs::write(fleet.create_data(1).join("rows"), "kept").unwrap();
    add_app(&fleet);
    fleet.kill(1);
    fleet.hosts().until(0, "workload data app", |data| data["unreachable"] == json!(["fra-1"]));

    fs::remove_file(fleet.bed.engine(2).path("srv/app")).unwrap();
    fleet.hosts().cli(0, "workload set app --data-in /srv/more --detach").done();
    let lacks_both = |data: &Value| data["uncopied"] == json!(["/srv/more"]) && data["start_obstacle"].is_string();
    fleet.hosts().until(0, "workload data app", lacks_both);
    let question = fleet.hosts().cli(0, "workload promote app").failed(3, "NOT_CONFIRMED");
    assert!(question.contains("no data in /srv/more") && question.contains("stay down until par-1"), "{question}");

    // The CLI of an earlier release sends this order without mentioning the directory.
    let client = Client::new(fleet.hosts().path("data-0/api.sock"), String::new());
    let name: Name = "app".parse().unwrap();
    let order = WorkloadDataOrder::Promote { node: None };
    let refused = client.send(endpoint::WORKLOAD_DATA_ORDER.with(&name, &order)).unwrap_err();
    assert!(refused.code == "DATA_NO_COPY" && refused.message.contains("is missing /srv/more"), "{}", refused.message);

    fleet.program("app", IDLE);
    fleet.hosts().until(0, "workload data app", |data| data["start_obstacle"].is_null());
    prints(fleet.hosts(), "workload promote app --yes", &["the copy is missing /srv/more", "is running on par-1"]);
    assert_eq!(fs::read_to_string(fleet.data(2).join("rows")).unwrap(), "kept");
}

#[test]
fn spare_reports_missing_health_command_and_paths_that_its_user_cannot_open() {
    let Some(fleet) = DataHosts::start() else { return };
    let run = fleet.program("app", IDLE);
    let check = fleet.program("check", "#!/bin/sh\n");
    for host in [1, 2] {
        fleet.bed.engine(host).run("mkdir /srv/work; touch /srv/app.env; chmod 755 /srv /srv/work /srv/app.env");
    }
    let settings = format!("--user nobody --workdir /srv/work --env-file /srv/app.env --health-command {check}");
    fleet.hosts().cli(0, &format!("workload add app --run {run} {settings} --on fra-1 --on par-1")).done();
    // Each change is found before the earlier changes, so none has to be undone.
    for (change, expected) in [
        ("rm /srv/check", "its health command could not run: the program /srv/check does not exist"),
        ("chmod 600 /srv/app.env", "cannot read the environment file /srv/app.env"),
        ("chmod 700 /srv/work", "cannot enter the working directory /srv/work"),
    ] {
        fleet.bed.engine(2).run(change);
        let is_reported = |shown: &Value| shown["status"]["candidates"][1]["obstacle"].to_string().contains(expected);
        fleet.hosts().until(0, "workload show app", is_reported);
    }
}

/// A project's relative directories are in the node's data directory, which has the same path on every real host.
#[test]
fn node_restarts_after_receiving_copy_in_its_data_directory() {
    let Some(fleet) = DataHosts::start() else { return };
    let hosts = fleet.hosts();
    let mounts = hosts.path("data-2/mounts");
    let files = mounts.join("app/project/files");
    let standby_path = hosts.path("data-2");
    fleet.bed.engine(1).run(&format!("mount --bind /srv {}; mkdir -p {}", standby_path.display(), files.display()));
    let flags = format!("--data-in {} --on fra-1 --on par-1 --max-pause 20", files.display());
    hosts.cli(0, &format!("workload add app --run {} {flags}", fleet.program("app", IDLE))).done();
    hosts.until(0, "workload data app", |data| data["copy"].is_object());
    hosts.cli(2, "node reload").done();
    assert_eq!(fs::metadata(&mounts).unwrap().mode() & 0o777, 0o700);

    // Release 0.3.0 leaves the directory with this mode.
    fs::set_permissions(&mounts, Permissions::from_mode(0o755)).unwrap();
    hosts.cli(2, "node reload").done();
}
