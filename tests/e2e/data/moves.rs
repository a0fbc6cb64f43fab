//! Tests copying, moving and promoting the data of a process between real nodes.

use std::fs;

use postroad_test_support::data_hosts::{DATA, DataHosts};
use serde_json::Value;

const FRA: usize = 1;
const PAR: usize = 2;

/// Writes a counter to its data, and logs each number outside the data, where it is not copied. It does not stop while
/// /srv/hold exists.
const COUNTER: &str = "#!/bin/sh
trap 'while [ -e /srv/hold ]; do sleep 0.1; done; exit 0' TERM
count=$(cat /srv/data/log 2>/dev/null | wc -l)
while :; do
    count=$((count + 1))
    echo $count >>/srv/data/log
    echo $count >>/srv/written/log
    sleep 0.05
done
";

/// Exits once /srv/go exists.
const MIGRATION: &str = "#!/bin/sh
touch /srv/data/begun
until [ -e /srv/go ]; do sleep 0.1; done
touch /srv/data/ended
";

fn numbers(fleet: &DataHosts, host: usize, directory: &str) -> Vec<usize> {
    let text = fs::read_to_string(fleet.data(host).with_file_name(directory).join("log")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn await_writes(fleet: &DataHosts, host: usize) {
    let before = numbers(fleet, host, "written").len();
    fleet.bed.eventually("the replica writes", || numbers(fleet, host, "written").len() > before + 2);
}

fn data(fleet: &DataHosts, wanted: impl Fn(&Value) -> bool) -> Value {
    fleet.hosts().until(0, "workload data app", wanted)
}

/// The counter runs on fra-1, and par-1 has a copy with some of its writes.
fn counting() -> Option<DataHosts> {
    let fleet = DataHosts::start()?;
    let run = fleet.program("app", COUNTER);
    for host in [FRA, PAR] {
        fleet.bed.engine(host).run("mkdir -m 777 /srv/written");
    }
    fleet.create_data(FRA);
    let options = "--on fra-1 --on par-1 --failover fast --copy-every 2 --max-pause 10 --stop-timeout 120";
    fleet.hosts().cli(0, &format!("workload add app --run {run} --data-in {DATA} {options}")).done();
    fleet.bed.eventually("the standby has a copy", || !numbers(&fleet, PAR, "data").is_empty());
    data(&fleet, |data| data["standby"] == "par-1" && data["copy"].is_object());
    Some(fleet)
}

#[test]
fn move_keeps_every_write_and_cancelled_move_leaves_workload_in_place() {
    let Some(fleet) = counting() else { return };

    let hold = fleet.data(FRA).with_file_name("hold");
    fs::write(&hold, "").unwrap();
    fleet.hosts().cli(0, "workload move app par-1 --detach").done();
    data(&fleet, |data| data["change"]["step"] == "stopping");
    fleet.hosts().cli(0, "workload move app --cancel").done();
    fs::remove_file(hold).unwrap();
    await_writes(&fleet, FRA);
    assert_eq!(data(&fleet, |data| data["change"].is_null())["owner"], "fra-1");
    assert!(numbers(&fleet, PAR, "written").is_empty());

    // A one-off command is frozen for copies. A move waits for it, and survives a reload of the other node.
    let migrate = fleet.program("migrate", MIGRATION);
    let migrating = fleet.hosts().begin(0, &format!("workload run app -- {migrate}"));
    fleet.bed.eventually("a copy is made while the one-off command runs", || fleet.data(PAR).join("begun").exists());
    let moving = fleet.hosts().begin(0, "workload move app par-1");
    data(&fleet, |data| data["change"]["step"] == "copying");
    fleet.hosts().cli(PAR, "node reload").done();
    fs::write(fleet.data(FRA).with_file_name("go"), "").unwrap();
    assert_eq!(migrating.end().exit, 0);
    moving.end().done();
    assert!(fleet.data(PAR).join("ended").exists());
    await_writes(&fleet, PAR);

    // With this much data, the move back starts with an ordinary copy.
    fs::File::create(fleet.data(PAR).join("sparse")).unwrap().set_len(300 << 20).unwrap();
    data(&fleet, |data| data["copy"]["bytes"].as_u64() > Some(300 << 20));
    fleet.hosts().cli(PAR, "node reload").done();
    fleet.hosts().cli(0, "workload move app fra-1").done();
    await_writes(&fleet, FRA);
    // A lost write, or two concurrent replicas, would have used a number twice.
    let mut written = [numbers(&fleet, FRA, "written"), numbers(&fleet, PAR, "written")].concat();
    let count = written.len();
    let kept = numbers(&fleet, FRA, "data");
    written.sort_unstable();
    written.dedup();
    assert_eq!(written.len(), count);
    assert!(kept.len() >= count && kept.iter().copied().eq(1..=kept.len()), "{kept:?}");

    // If the directory is replaced while the node is running, no replica starts on it and it is never copied.
    fleet.hosts().cli(0, "workload stop app").done();
    let live = fleet.data(FRA);
    let aside = fleet.data(FRA).with_file_name("aside");
    fs::rename(&live, &aside).unwrap();
    fleet.create_data(FRA);
    let starting = fleet.hosts().begin(0, "workload start app");
    data(&fleet, |data| data["troubles"][0]["kind"] == "lost");
    assert!(numbers(&fleet, FRA, "data").is_empty() && !numbers(&fleet, PAR, "data").is_empty());
    fs::rename(aside, live).unwrap();
    await_writes(&fleet, FRA);
    starting.end();
}

#[test]
fn promoted_standby_resumes_from_copy_and_old_owner_keeps_data_until_discard() {
    let Some(mut fleet) = counting() else { return };

    fleet.kill(FRA);
    let left = (numbers(&fleet, FRA, "data"), numbers(&fleet, FRA, "written"));
    data(&fleet, |data| data["unreachable"][0] == "fra-1");
    let copied = numbers(&fleet, PAR, "data").len();
    fleet.hosts().cli(0, "workload promote app --yes").done();
    await_writes(&fleet, PAR);
    assert_eq!(numbers(&fleet, PAR, "written")[0], copied + 1);

    fleet.revive(FRA);
    fleet.bed.eventually("the old owner steps down", || fleet.hosts().log(FRA).contains("StepDown"));
    let status = data(&fleet, |data| data["unreachable"][0].is_null());
    assert!(status["owner"] == "par-1" && status["replaced"][0]["node"] == "fra-1", "{status}");
    assert_eq!((numbers(&fleet, FRA, "data"), numbers(&fleet, FRA, "written")), left);

    fleet.hosts().cli(0, "workload data app --discard fra-1 --yes").done();
    data(&fleet, |data| data["standby"] == "fra-1" && data["copy"].is_object());
    fleet.bed.eventually("the old owner receives the new owner's data", || {
        numbers(&fleet, FRA, "data").len() > left.0.len()
    });
    assert_eq!(numbers(&fleet, FRA, "written"), left.1);

    // An owner that returns with an empty directory neither starts the workload nor empties its standby.
    fleet.kill(PAR);
    fleet.wipe(PAR);
    fleet.create_data(PAR);
    fleet.revive(PAR);
    data(&fleet, |data| data["troubles"][0]["kind"] == "lost");
    assert!(numbers(&fleet, PAR, "data").is_empty() && numbers(&fleet, FRA, "data").len() > left.0.len());
}
