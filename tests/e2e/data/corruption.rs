//! Tests that silent disk corruption never replaces intact data.

use std::{fs, thread::sleep, time::Duration};

use postroad_test_support::{
    backups::Storage,
    data_hosts::{DATA, DataHosts},
    engines::{
        EngineEnv,
        engine::{Product, Setup},
    },
    programs,
};

const FRA: usize = 1;
const PAR: usize = 2;

const APP: &str = "#!/bin/sh\nexec sleep 1000\n";

/// Puts `/srv` on a disk image, so that a test can change a file without changing its timestamps.
const MOUNT: &str = "truncate --size 256M disk.image; mkfs.ext4 -q -b 4096 disk.image; mount -o loop disk.image /srv";

/// Overwrites the start of the ledger in the image, and drops the file from the page cache.
const CORRUPT: &str = "sync -f /srv
block=$(filefrag -v /srv/data/ledger | awk '$1 == \"0:\" { print $4 + 0 }')
printf rotten | dd of=disk.image bs=4096 seek=$block conv=notrunc status=none
dd if=/srv/data/ledger iflag=nocache count=0 status=none
grep -q rotten /srv/data/ledger";

/// The workload runs on fra-1, and its ledger is corrupt on the standby.
fn with_corrupt_standby() -> Option<DataHosts> {
    programs::find(&["mkfs.ext4", "filefrag"])?;
    let setup = Setup { product: Product::None, at_boot: Some(MOUNT), ..Setup::default() };
    let mut fleet = DataHosts { bed: EngineEnv::with(&vec![setup; 3])? };
    fleet.bed.start_fleet();
    for host in [FRA, PAR] {
        fleet.bed.engine(host).run(&format!("printf '{APP}' >/srv/app; chmod +x /srv/app"));
    }
    fleet.bed.engine(FRA).run("mkdir /srv/data; printf intact >/srv/data/ledger");
    // The owner must trust the ledger's timestamps.
    sleep(Duration::from_secs(3));
    let options = "--on fra-1 --on par-1 --failover fast --copy-every 3600 --max-pause 10";
    fleet.hosts().cli(0, &format!("workload add app --run /srv/app --data-in {DATA} {options}")).done();
    fleet.hosts().until(0, "workload data app", |data| data["copy"].is_object());
    fleet.bed.engine(PAR).run(CORRUPT);
    Some(fleet)
}

#[test]
fn move_repairs_the_standby_before_it_becomes_the_owner() {
    let Some(fleet) = with_corrupt_standby() else { return };
    fleet.hosts().cli(0, "workload move app par-1").done();
    assert_eq!(fleet.bed.engine(PAR).run("cat /srv/data/ledger"), "intact");
}

#[test]
fn backup_repairs_the_standby_before_it_reads_the_files() {
    let Some(fleet) = with_corrupt_standby() else { return };
    let Some(storage) = Storage::directory(fleet.hosts()) else { return };
    let page = fleet.hosts().cli(0, &storage.set_line()).done();
    assert_eq!(page["workloads"]["app"]["last"]["node"], "par-1");
    let dump = storage.restic(Some("app")).args(["dump", "latest", "/srv/data/ledger"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&dump.stdout), "intact");
}

#[test]
fn restore_can_be_undone_although_an_earlier_held_copy_is_corrupt() {
    let Some(fleet) = DataHosts::start_with(1) else { return };
    let hosts = fleet.hosts();
    let Some(storage) = Storage::directory(hosts) else { return };
    let ledger = fleet.create_data(0).join("ledger");
    fs::write(&ledger, "backed up").unwrap();
    let run = fleet.program("app", APP);
    let options = "--on ams-1 --max-pause 10 --prove-after 1";
    hosts.cli(0, &format!("workload add app --run {run} --data-in {DATA} {options}")).done();
    hosts.cli(0, &storage.set_line()).done();

    fs::write(&ledger, "newer").unwrap();
    hosts.cli(0, "workload restore app --at latest --yes").done();
    let pack = hosts.path("data-0/copies/app/earlier-blocks-0");
    fs::write(&pack, vec![0xff; fs::read(&pack).unwrap().len()]).unwrap();

    fs::write(&ledger, "newer").unwrap();
    hosts.cli(0, "workload restore app --at latest --yes").done();
    hosts.cli(0, "workload restore app --undo --yes").done();
    assert_eq!(fs::read_to_string(&ledger).unwrap(), "newer");
}
