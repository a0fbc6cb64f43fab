//! Benchmarks backups and a restore of PostgreSQL under `pgbench`, compared with plain restic.
//!
//! Plain restic backs up the standby's files right after Postroad does, under the same load, to a repository on the
//! same disk. Postroad is timed by its commands, so its times include the fresh copy and the removal of old snapshots.
//! For a restore, they include saving the current files, and stopping and starting the workload.
//!
//! Postroad's backups also include `restic check`. Its cost is measured last, on Postroad's repository and without load.

use std::{
    fs,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_cluster::workload::limits::VERIFY_DAYS_DEFAULT;
use postroad_test_support::{
    backups::Storage,
    bench::report::{Report, Table},
    data_hosts::DATA,
};
use serde_json::json;

use super::{
    MB, OWNER, Pair, STANDBY,
    database::{SCALE, endless_load, install},
};

/// How long `pgbench` changes the data before the later backup, and again before the restore.
const LOAD_DURATION: Duration = Duration::from_secs(30);

/// How many of the data subsets in the default verification cycle are timed.
const TIMED_PARTS: u32 = 5;

fn seconds<T>(work: impl FnOnce() -> T) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

pub(super) fn run(report: &mut Report, divisor: usize) {
    let pair = Pair::start();
    let hosts = pair.fleet.hosts();
    let storage = Storage::directory(hosts).expect("the backup benchmark needs restic");
    // There is no workload yet, so this backs up only the cluster state.
    hosts.cli(0, &storage.set_line()).done();
    install(&pair, SCALE / divisor);
    let _load = endless_load(&pair, "");

    let restic = format!("RESTIC_PASSWORD=alone restic --quiet --repo {}", hosts.path("alone").display());
    let back_up = || hosts.cli(0, "backups run app").done();
    let first = seconds(back_up);
    let first_restic = seconds(|| pair.shell(STANDBY, &format!("{restic} init; {restic} backup {DATA}")));
    sleep(LOAD_DURATION);
    let later = seconds(back_up);
    let later_restic = seconds(|| pair.shell(STANDBY, &format!("{restic} backup {DATA}")));
    sleep(LOAD_DURATION);

    let page = hosts.cli(0, "backups list").done();
    let id = &page["workloads"]["app"]["last"]["snapshot"].as_str().unwrap()[..8];
    // restic goes first, because Postroad's restore ends the load.
    let restore_restic =
        seconds(|| pair.shell(OWNER, &format!("{restic} restore latest --target /srv/alone; sync -f /srv")));
    let restore = seconds(|| hosts.cli(0, &format!("workload restore app --at {id} --yes")).done());

    let rows = [
        ("the first backup", first, first_restic),
        ("a later backup", later, later_restic),
        ("a restore", restore, restore_restic),
    ];
    let mut table = Table::new(["", "Postroad", "restic alone"]);
    for (what, own, alone) in rows {
        table.row([what.to_owned(), format!("{own:.1} s"), format!("{alone:.1} s")]);
    }
    let json = rows.map(|(what, own, alone)| json!({ "what": what, "seconds": own, "restic_seconds": alone }));
    report.part("backup", "\nBackups under pgbench, and a restore", &table, json!(json));
    for (what, own, alone) in rows {
        report.goal(&format!("{what}, relative to restic alone"), own / alone, 1.3, " times");
    }
    report_verification(report, &storage);
}

/// Each check reads only the pack files whose IDs fall in its part, so the nightly cost is the mean over several parts.
fn report_verification(report: &mut Report, storage: &Storage) {
    let check = |option: Option<String>| {
        seconds(|| {
            let output = storage.restic(Some("app")).args(["check", "--quiet"]).args(option).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        })
    };
    let stored = pack_megabytes(&Path::new(&storage.location).join("workload-app/data"));
    let parts = (1..=TIMED_PARTS).map(|part| check(Some(format!("--read-data-subset={part}/{VERIFY_DAYS_DEFAULT}"))));
    let nightly = parts.sum::<f64>() / f64::from(TIMED_PARTS);
    let rows = [
        (0, check(None), 0.0),
        (VERIFY_DAYS_DEFAULT, nightly, stored / f64::from(VERIFY_DAYS_DEFAULT)),
        (1, check(Some("--read-data-subset=1/1".to_owned())), stored),
    ];
    let mut table = Table::new(["--verify-days", "time per night", "data read per night"]);
    for (days, time, read) in rows {
        table.row([days.to_string(), format!("{time:.1} s"), format!("{read:.1} MB")]);
    }
    let json = rows.map(|(days, time, read)| json!({ "verify_days": days, "seconds": time, "read_mb": read }));
    report.part("verification", "\nVerification after each backup", &table, json!(json));
}

fn pack_megabytes(data: &Path) -> f64 {
    let directories = fs::read_dir(data).unwrap();
    let packs = directories.flat_map(|directory| fs::read_dir(directory.unwrap().path()).unwrap());
    packs.map(|pack| pack.unwrap().metadata().unwrap().len()).sum::<u64>() as f64 / MB
}
