//! Tests the errors, prompts and output of the commands for workload data.

use std::fs;

use postroad_test_support::{
    data_hosts::{DATA, DataHosts},
    hosts::Hosts,
};
use serde_json::json;

const WRITER: &str = "#!/bin/sh\nwhile :; do date >>/srv/data/log; sleep 0.2; done\n";

/// Asserts that a command succeeds, and that its human-readable output contains these parts in order.
#[track_caller]
pub(super) fn prints(hosts: &Hosts, line: &str, parts: &[&str]) {
    let output = hosts.command(0, &line.split_whitespace().collect::<Vec<_>>()).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("$ postroad {line}\n{text}");
    assert!(output.status.success(), "{line}: {text}");
    let mut rest = text.as_str();
    for part in parts {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("{line} does not print {part:?}: {text}")).1;
    }
}

#[test]
fn suggested_commands_add_standby_and_move_workload() {
    let Some(fleet) = DataHosts::start() else { return };
    let hosts = fleet.hosts();
    let run = fleet.program("app", WRITER);
    fleet.create_data(1);
    let add = format!("workload add app --run {run} --prove-after 0 --data-in");
    hosts.cli(0, &format!("{add} srv/data")).failed(2, "USAGE");
    hosts.cli(0, &format!("{add} {DATA} --max-pause 0.0001")).failed(2, "USAGE");
    hosts.cli(0, &format!("{add} {DATA} --on any")).failed(3, "AVAILABILITY_HAS_MOUNTS");
    prints(hosts, &format!("{add} {DATA}/"), &["stays on fra-1, which already has its data"]);
    prints(hosts, "workload data app", &["only on fra-1, in /srv/data\n", "workload set app --on NODE"]);
    prints(hosts, "workload check app", &["data in /srv/data: ", " in 1 file", "would pause it for about"]);
    hosts.cli(0, "workload promote app --yes").failed(3, "DATA_NO_COPY");

    let refused = hosts.cli(0, "workload move app par-1");
    let hint = refused.json["error"]["hint"].as_str().unwrap();
    assert!(hint.ends_with("postroad workload set app --on par-1"), "{hint}");
    // The console writes node lists in this form. The real change below proves that the dry run changed nothing.
    let plan =
        ["would change", "+ on par-1", "no replica has to move", "requires a promotion", "would pause it for about"];
    prints(hosts, "workload set app --on any --on par-1 --on fra-1 --dry-run", &plan);
    prints(hosts, "workload set app --env A=b --dry-run", &["a rollout starts", "no failover"]);
    prints(hosts, "workload set app --dry-run", &["nothing to change", "no failover"]);
    hosts.cli(0, "workload set app --on par-1 --mode available --dry-run").failed(3, "AVAILABILITY_HAS_MOUNTS");
    hosts.cli(0, "workload set app --image web:1 --push --dry-run").failed(2, "USAGE");
    let undo = "To undo: postroad workload set app --off par-1 --failover fast";
    prints(
        hosts,
        "workload set app --on par-1",
        &["fra-1 owns the data. The standby par-1", "even if the owner is healthy", "neither failover", undo],
    );
    let steps = ["workload app is running on par-1", "par-1 owns the data, and fra-1 is the standby", "move app fra-1"];
    prints(hosts, "workload move app par-1", &steps);
    hosts.until(0, "workload data app", |data| data["owner"] == "par-1" && data["copy"].is_object());
    prints(hosts, "workload show app", &["owner     par-1", "standby   fra-1", " old, taken at ", "pause  "]);
    hosts.cli(0, "workload promote app --yes").failed(3, "DATA_OWNER_ANSWERS");
    assert_eq!(hosts.cli(0, "workload data app --discard par1").json["error"]["code"], "NODE_UNKNOWN");
    hosts.cli(0, "workload data app --discard par-1 --yes").failed(3, "DATA_IN_THE_WAY");
    hosts.cli(0, "workload disable app --on fra-1 --yes").failed(3, "DATA_IN_THE_WAY");

    // An explicitly chosen speed survives a round trip through the files, although it is the default for other
    // workloads.
    let set = "workload set app --failover fast --copy-every 60 --max-pause 0.25 --promote-after 600 --max-loss 900";
    let spec = hosts.cli(0, set).done()["spec"].clone();
    assert_eq!((&spec["failover"], &spec["data"]["max_pause_ms"]), (&json!("fast"), &json!(250)));
    let files = hosts.path("files");
    hosts.cli(0, &format!("export {}", files.display())).done();
    hosts.cli(0, "workload set app --failover normal --copy-every= --max-pause= --promote-after=").done();
    assert_eq!(hosts.cli(0, "workload show app").done()["spec"]["data"]["max_loss_seconds"], json!(null));
    hosts.cli(0, &format!("apply {} --yes", files.display())).done();
    assert_eq!(hosts.cli(0, "workload show app").done()["spec"], spec);

    prints(hosts, "node drain par-1", &["workload app is running on fra-1", "par-1 is drained"]);
    hosts.cli(0, "node resume par-1").done();
    hosts.cli(0, "workload stop app").done();
    prints(hosts, "workload move app par-1", &["workload app is stopped", "par-1 owns the data"]);
    let places = ["Its data remains on par-1: /srv/data", "The copy on fra-1 remains", "--on par-1 --on fra-1"];
    prints(hosts, "workload remove app --yes", &places);
}

#[test]
fn failed_move_reports_reason_and_promotion_and_discard_need_confirmation() {
    let Some(mut fleet) = DataHosts::start() else { return };
    let run = fleet.program("app", WRITER);
    fleet.create_data(1);
    fs::write(fleet.create_data(0).join("foreign"), "kept").unwrap();
    let add = format!("workload add app --run {run} --data-in {DATA} --on fra-1 --on par-1 --on ams-1 --failover fast");
    fleet.hosts().cli(0, &add).done();
    let failed = fleet.hosts().cli(0, "workload move app ams-1");
    assert_eq!((failed.exit, &failed.json["data"]["outcome"]), (1, &json!("failed")), "{}", failed.text);
    assert!(failed.json["data"]["status"]["data"]["outcome"]["failure"].as_str().unwrap().contains(DATA));
    assert_eq!(fs::read_to_string(fleet.data(0).join("foreign")).unwrap(), "kept");
    fleet.hosts().until(0, "workload data app", |data| data["standby"] == "par-1" && data["copy"].is_object());

    fleet.kill(1);
    fleet.hosts().until(0, "workload data app", |data| data["unreachable"] == json!(["fra-1"]));
    let question = fleet.hosts().cli(0, "workload promote app").failed(3, "NOT_CONFIRMED");
    assert!(question.contains("loses everything written after"), "{question}");
    let steps = [
        "The copy on par-1 was taken at",
        "is running on par-1",
        "data remains untouched in /srv/data",
        "--discard fra-1",
    ];
    prints(fleet.hosts(), "workload promote app --yes", &steps);

    fleet.revive(1);
    fleet.hosts().until(0, "workload data app", |data| data["unreachable"] == json!([]));
    let question = fleet.hosts().cli(0, "workload data app --discard fra-1").failed(3, "NOT_CONFIRMED");
    assert!(question.contains(DATA) && question.contains("exists nowhere else"), "{question}");
    assert!(fleet.data(1).join("log").exists());
    fleet.hosts().cli(0, "workload set app --off fra-1").done();
    prints(fleet.hosts(), "workload data app --discard fra-1 --yes", &["deleted the data of app on fra-1"]);
    assert!(!fleet.data(1).join("log").exists());
}
