//! Tests mistakes and accidents that could destroy the only good copy, and the commands that restore that copy.

use std::{fs, thread::sleep, time::Duration};

use postroad_test_support::data_hosts::{DATA, DataHosts, await_restore_point, problem, texts};
use serde_json::Value;

const FRA: usize = 1;
const PAR: usize = 2;

const APP: &str = "#!/bin/sh\necho started >>/srv/starts\nexec sleep 1000\n";

fn add_line() -> String {
    let options = "--on fra-1 --on par-1 --failover fast --copy-every 2 --max-pause 10 --prove-after 1";
    format!("workload add app --run /srv/app --data-in {DATA} {options}")
}

/// The workload runs on fra-1 with four files, and par-1 has a copy of them.
fn running() -> Option<DataHosts> {
    let fleet = DataHosts::start()?;
    fleet.program("app", APP);
    let data = fleet.create_data(FRA);
    for name in ["a", "b", "c", "d"] {
        fs::write(data.join(name), name.repeat(100)).unwrap();
    }
    fleet.hosts().cli(0, &add_line()).done();
    await_copy_of(&fleet, 4);
    Some(fleet)
}

fn copies(shown: &Value) -> impl Iterator<Item = &Value> {
    shown["status"]["kept_copies"].as_array().into_iter().flatten()
}

/// Waits until the standby reports a copy with this many files.
#[track_caller]
fn await_copy_of(fleet: &DataHosts, files: u64) {
    let is_awaited = |copy: &Value| copy["kind"] == "newest-copy" && copy["files"] == files;
    fleet.hosts().until(0, "workload show app", |shown| copies(shown).any(is_awaited));
}

fn starts(fleet: &DataHosts, host: usize) -> usize {
    fs::read_to_string(fleet.data(host).with_file_name("starts")).unwrap_or_default().lines().count()
}

#[test]
fn emptied_data_raises_alert_and_one_command_restores_held_copy() {
    let Some(fleet) = running() else { return };
    let hosts = fleet.hosts();
    let data = fleet.data(FRA);
    let whole = texts(&data);
    for name in whole.keys() {
        fs::remove_file(data.join(name)).unwrap();
    }
    fs::write(data.join("fresh"), "1").unwrap();
    let emptied = texts(&data);

    let held = await_restore_point(hosts, "app", "before-deletion");
    let status = hosts.until(0, "status", |status| problem(status, "WORKLOAD_DATA_DELETED").is_some());
    let hint = problem(&status, "WORKLOAD_DATA_DELETED").unwrap()["hint"].as_str().unwrap();
    let restore = format!("workload restore app --at {held}");
    assert!(hint.contains(&restore), "{hint}");
    hosts.cli(0, &restore).failed(3, "NOT_CONFIRMED");
    assert_eq!((&texts(&data), starts(&fleet, FRA)), (&emptied, 1));

    hosts.cli(0, &format!("{restore} --yes")).done();
    assert_eq!(texts(&data), whole);
    fleet.bed.eventually("the workload starts again", || starts(&fleet, FRA) == 2);
    hosts.cli(0, "workload restore app --undo --yes").done();
    assert_eq!(texts(&data), emptied);
    hosts.cli(0, &format!("{restore} --yes")).done();
    assert_eq!(texts(&data), whole);

    // The standby may have held another copy during the undo. It will have reported that copy once it has this one.
    fs::write(data.join("later"), "2").unwrap();
    await_copy_of(&fleet, 5);
    hosts.cli(0, "workload data app --release").failed(3, "NOT_CONFIRMED");
    hosts.cli(0, "workload data app --release --yes").done();
    hosts.until(0, "status", |status| problem(status, "WORKLOAD_DATA_DELETED").is_none());
    let is_held = |copy: &Value| copy["kind"].as_str().unwrap().starts_with("before-");
    hosts.until(0, "workload show app", |shown| !copies(shown).any(is_held));
    fleet.bed.eventually("the owner has freed the disk space", || {
        let mut entries = fs::read_dir(hosts.path("data-1/copies/app")).unwrap().flatten();
        !entries.any(|entry| entry.file_name().to_string_lossy().starts_with("earlier-"))
    });
}

#[test]
fn an_earlier_copy_is_restored_while_the_owner_is_off() {
    let Some(mut fleet) = running() else { return };
    let data = fleet.data(FRA);
    let intact = texts(&data);
    fs::write(data.join("a"), "a table was dropped").unwrap();
    fs::write(data.join("later"), "1").unwrap();
    await_copy_of(&fleet, 5);
    let earlier = await_restore_point(fleet.hosts(), "app", "earlier-copy");
    fleet.hosts().until(0, "workload show app", |shown| shown["status"]["reason"].is_null());
    fleet.kill(FRA);

    let hosts = fleet.hosts();
    hosts.until(0, "workload data app", |data| data["unreachable"][0] == "fra-1");
    let restore = format!("workload restore app --at {earlier}");
    hosts.cli(0, &restore).failed(3, "NOT_CONFIRMED");
    hosts.cli(0, &format!("{restore} --yes")).done();
    assert_eq!((texts(&fleet.data(PAR)), starts(&fleet, PAR) <= 1), (intact, true));
    hosts.until(0, "workload data app", |data| data["owner"] == "par-1" && data["replaced"][0]["node"] == "fra-1");

    hosts.cli(0, "workload restore app --undo --yes").done();
    assert_eq!(texts(&fleet.data(PAR))["a"], "a table was dropped");
}

#[test]
fn reverted_owner_overwrites_nothing_until_operator_chooses() {
    let Some(mut fleet) = running() else { return };
    let copier = fleet.hosts().path("data-1/copies/app");
    fleet.bed.eventually("the owner has stored its index", || copier.join("index").exists());
    let snapshot = ["record", "index"].map(|name| (copier.join(name), fs::read(copier.join(name)).unwrap()));
    fs::write(fleet.data(FRA).join("newer"), "written after the snapshot").unwrap();
    let newest = texts(&fleet.data(FRA));
    await_copy_of(&fleet, 5);

    // The directory keeps its inode, as it would in a snapshot of the whole disk.
    fleet.kill(FRA);
    fs::remove_file(fleet.data(FRA).join("newer")).unwrap();
    for (path, bytes) in snapshot {
        fs::write(path, bytes).unwrap();
    }
    fleet.revive(FRA);
    let hosts = fleet.hosts();
    hosts.until(0, "status", |status| problem(status, "WORKLOAD_DATA_LOST").is_some());
    // The owner retries in the meantime.
    sleep(Duration::from_secs(5));
    assert_eq!(texts(&fleet.data(PAR)), newest);

    hosts.cli(0, "workload promote app fra-1 --yes").done();
    let held = await_restore_point(hosts, "app", "before-set-back");
    await_copy_of(&fleet, 4);
    hosts.cli(0, &format!("workload restore app --at {held} --yes")).done();
    assert_eq!(texts(&fleet.data(FRA)), newest);
    hosts.until(0, "status", |status| problem(status, "WORKLOAD_DATA_LOST").is_none());
}

#[test]
fn a_workload_that_is_added_again_after_a_move_starts_on_its_newest_data() {
    let Some(fleet) = running() else { return };
    let hosts = fleet.hosts();
    hosts.cli(0, "workload move app par-1").done();
    fleet.bed.eventually("the workload starts on the new owner", || starts(&fleet, PAR) == 1);
    hosts.cli(0, "workload stop app").done();
    hosts.cli(0, "workload remove app --yes").done();
    fs::write(fleet.data(PAR).join("newest"), "in no copy").unwrap();
    let newest = texts(&fleet.data(PAR));

    hosts.cli(0, &format!("workload add app --run /srv/app --data-in {DATA} --on fra-1")).failed(3, "DATA_IN_THE_WAY");
    hosts.cli(0, &add_line()).done();
    hosts.until(0, "workload data app", |data| data["owner"] == "par-1" && data["standby"] == "fra-1");
    fleet.bed.eventually("the outdated copy is brought up to date", || texts(&fleet.data(FRA)) == newest);
    fleet.bed.eventually("the workload starts on the last owner", || starts(&fleet, PAR) == 2);
    assert_eq!((texts(&fleet.data(PAR)), starts(&fleet, FRA)), (newest, 1));
}
