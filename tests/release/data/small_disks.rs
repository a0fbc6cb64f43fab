//! Tests hosts whose node directory is on a disk that is too small for the data.

use postroad_test_support::{
    backups::Storage,
    data_hosts::{DATA, DataHosts, await_restore_point, problem},
    engines::{
        EngineEnv,
        engine::{Product, Setup},
    },
};
use serde_json::Value;

const APP: &str = "#!/bin/sh\nexec sleep 1000\n";

/// The node gets 64 MiB, and `/srv` is on a large disk.
const MOUNT: &str = "mkdir -p srv; mount --bind srv /srv
node=../data-${PWD##*-}; mkdir -p $node; mount -t tmpfs -o size=64m,mode=700 node $node";

const STANDBY: &str = "--on fra-1 --on par-1 --copy-every 2 --max-pause 10";
const FRA: usize = 1;
const PAR: usize = 2;

fn start(hosts: usize) -> Option<DataHosts> {
    let setup = Setup { product: Product::None, at_boot: Some(MOUNT), ..Setup::default() };
    let mut fleet = DataHosts { bed: EngineEnv::with(&vec![setup; hosts])? };
    fleet.bed.start_fleet();
    Some(fleet)
}

fn add_workload(fleet: &DataHosts, options: &str) {
    let run = fleet.program("app", APP);
    fleet.hosts().cli(0, &format!("workload add app --run {run} --data-in {DATA} --prove-after 1 {options}")).done();
}

fn find_copy<'a>(shown: &'a Value, key: &str, value: &str) -> Option<&'a Value> {
    shown["status"]["kept_copies"].as_array()?.iter().find(|copy| copy[key] == value)
}

fn await_copy_of(fleet: &DataHosts, bytes: u64) {
    let has_bytes = |shown: &Value| find_copy(shown, "kind", "newest-copy").is_some_and(|copy| copy["bytes"] == bytes);
    fleet.hosts().until(0, "workload show app", has_bytes);
}

#[test]
fn single_host_stages_backups_and_restores_on_data_disk() {
    let Some(fleet) = start(1) else { return };
    let hosts = fleet.hosts();
    let Some(storage) = Storage::directory(hosts) else { return };
    let host = fleet.bed.engine(0);
    host.run("mkdir /srv/data; head -c 80000000 /dev/urandom | tee /srv/first >/srv/data/ledger");
    add_workload(&fleet, "--on ams-1");
    hosts.cli(0, &storage.set_line()).done();

    host.run("head -c 80000000 /dev/urandom | tee /srv/second >/srv/data/ledger");
    hosts.cli(0, "workload restore app --at latest --to /srv/restored").done();
    host.run("cmp /srv/first /srv/restored/srv/data/ledger");
    hosts.cli(0, "workload restore app --at latest --yes").done();
    host.run("cmp /srv/first /srv/data/ledger");
    await_restore_point(hosts, "app", "before-restore");
    hosts.cli(0, "workload restore app --undo --yes").done();
    host.run("cmp /srv/second /srv/data/ledger");

    hosts.cli(0, "workload data app --release --yes").done();
    fleet.bed.eventually("the staging directory is gone", || !host.run("ls -A /srv").contains(".postroad"));
}

#[test]
fn restore_stages_copy_on_data_disk_even_after_disk_was_emptied() {
    let Some(fleet) = start(3) else { return };
    let hosts = fleet.hosts();
    let owner = fleet.bed.engine(FRA);
    owner.run("mkdir /srv/data; head -c 80000000 /dev/urandom | tee /srv/first >/srv/data/ledger");
    add_workload(&fleet, STANDBY);
    await_copy_of(&fleet, 80_000_000);
    owner.run("echo more >>/srv/data/ledger");
    let earlier = await_restore_point(hosts, "app", "earlier-copy");

    hosts.cli(0, &format!("workload restore app --at {earlier} --to /srv/restored")).done();
    owner.run("cmp /srv/first /srv/restored/srv/data/ledger");
    hosts.cli(0, &format!("workload restore app --at {earlier} --yes")).done();
    owner.run("cmp /srv/first /srv/data/ledger");

    // The copy from before the restore is lost, and the next restore must not rely on its blocks.
    let lost = await_restore_point(hosts, "app", "before-restore");
    owner.run("rm -r /srv/.postroad-staging-*");
    hosts.cli(0, &format!("workload restore app --at {earlier} --yes")).done();
    owner.run("cmp /srv/first /srv/data/ledger");
    hosts.until(0, "workload show app", |shown| find_copy(shown, "id", &lost).is_none());
}

#[test]
fn without_space_on_any_disk_status_warns_and_a_restore_states_the_shortfall() {
    let Some(fleet) = start(3) else { return };
    let hosts = fleet.hosts();
    // The data is a mount point, so its disk has no location outside the data.
    let script = "mkdir /srv/data; mount --bind /srv/data /srv/data; head -c 90000000 /dev/urandom >/srv/data/ledger";
    fleet.bed.engine(FRA).run(script);
    add_workload(&fleet, STANDBY);
    await_copy_of(&fleet, 90_000_000);

    let restore = hosts.cli(0, "workload restore app --at latest --yes");
    let (_, rest) = restore.text.split_once("needs ").unwrap_or_else(|| panic!("{}", restore.text));
    let missing: u64 = rest.split_once(" MiB more").unwrap().0.parse().unwrap();
    assert!((25..45).contains(&missing), "{}", restore.text);
    hosts.until(0, "status", |status| problem(status, "WORKLOAD_RESTORE_NO_SPACE").is_some());
}

#[test]
fn a_standby_reports_that_a_promotion_would_drop_its_held_copy_and_then_drops_it() {
    let Some(mut fleet) = start(3) else { return };
    let script = "mkdir /srv/data /srv/uploads; head -c 16000000 /dev/urandom >/srv/data/ledger
        for name in a b c; do echo $name >/srv/uploads/$name; done";
    fleet.bed.engine(FRA).run(script);
    add_workload(&fleet, &format!("--data-in /srv/uploads {STANDBY}"));
    await_copy_of(&fleet, 16_000_006);
    fleet.bed.engine(FRA).run("rm /srv/uploads/*");
    let held = await_restore_point(fleet.hosts(), "app", "before-deletion");
    let is_doomed =
        |shown: &Value| find_copy(shown, "id", &held).is_some_and(|copy| copy["is_dropped_by_promotion"] == true);
    assert!(!is_doomed(&fleet.hosts().cli(0, "workload show app").done()));

    // No copy is made after the free space changes.
    fleet.kill(FRA);
    fleet.bed.engine(PAR).run(&format!("head -c 40000000 /dev/zero >../data-{PAR}/filler"));
    let hosts = fleet.hosts();
    hosts.until(0, "workload show app", is_doomed);
    hosts.until(0, "status", |status| problem(status, "NODE_SILENT").is_some());
    hosts.cli(0, "workload promote app --yes").done();

    let status = hosts.until(0, "status", |status| problem(status, "WORKLOAD_COPY_DROPPED").is_some());
    let alert = problem(&status, "WORKLOAD_COPY_DROPPED").unwrap();
    assert!(alert["message"].as_str().unwrap().contains(&held), "{alert}");
    assert!(find_copy(&hosts.cli(0, "workload show app").done(), "id", &held).is_none());
}
