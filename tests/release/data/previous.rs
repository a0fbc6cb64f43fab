//! Tests that nodes of this release keep working with the data and copies of the previous release.

use std::{fs, os::unix::fs::MetadataExt as _};

use postroad_test_support::{
    backups::Storage,
    data_hosts::{DATA, DataHosts, await_restore_point, problem},
    engines::{
        EngineEnv,
        engine::{Product, Setup},
    },
    releases::{Release, switch},
};

const FRA: usize = 1;
const PAR: usize = 2;

/// A cluster of an earlier release, in which par-1 has a copy of the data on fra-1.
fn copied_by(release: Release) -> Option<DataHosts> {
    let at_boot = Some("mkdir -p srv; mount --bind srv /srv");
    let setup = Setup { product: Product::None, at_boot, ..Setup::default() };
    let mut env = EngineEnv::with(&vec![setup; 3])?;
    env.hosts.programs.fill(release.program());
    env.start_fleet();
    let fleet = DataHosts { bed: env };
    let program = fleet.program("app", "#!/bin/sh\nexec sleep 600\n");
    fs::write(fleet.create_data(FRA).join("note"), "first").unwrap();
    fs::write(fleet.data(FRA).join("large"), vec![7; 2_000_000]).unwrap();
    let options = "--on fra-1 --on par-1 --max-pause 10";
    fleet.hosts().cli(0, &format!("workload add app --run {program} --data-in {DATA} {options}")).done();
    fleet.hosts().until(0, "workload data app", |data| data["copy"].is_object());
    Some(fleet)
}

#[test]
fn data_moves_to_upgraded_standby_and_back() {
    for release in [Release::Fourth, Release::Fifth, Release::PREVIOUS] {
        assert_data_moves_both_ways(release);
    }
}

fn assert_data_moves_both_ways(release: Release) {
    let Some(mut fleet) = copied_by(release) else { return };
    switch(&mut fleet.bed.hosts, PAR, Release::This);
    for (from, to, name) in [(FRA, PAR, "par-1"), (PAR, FRA, "fra-1")] {
        fs::write(fleet.data(from).join("note"), name).unwrap();
        fleet.hosts().cli(0, &format!("workload move app {name}")).done();
        assert_eq!(fs::read_to_string(fleet.data(to).join("note")).unwrap(), name);
    }
}

#[test]
fn copy_from_previous_release_is_continued_and_kept_as_earlier_copy() {
    for release in [Release::Fourth, Release::Fifth, Release::PREVIOUS] {
        assert_copy_is_continued(release);
    }
}

fn assert_copy_is_continued(release: Release) {
    let Some(mut fleet) = copied_by(release) else { return };
    let large = fleet.data(PAR).join("large");
    let stamp = || fs::metadata(&large).map(|file| (file.ino(), file.ctime(), file.ctime_nsec())).unwrap();
    let stored = stamp();
    for host in [PAR, FRA, 0] {
        switch(&mut fleet.bed.hosts, host, Release::This);
    }
    fleet.hosts().until(0, "node raise-level --yes", |_| true);
    await_restore_point(fleet.hosts(), "app", "newest-copy");

    fs::write(fleet.data(FRA).join("note"), "second").unwrap();
    fleet.hosts().cli(0, "workload set app --copy-every 2").done();
    let note = |host| fs::read_to_string(fleet.data(host).join("note")).unwrap();
    fleet.bed.eventually("the standby has the change", || note(PAR) == "second");
    assert_eq!(stamp(), stored, "the standby rewrote a file that it already had");

    let earlier = await_restore_point(fleet.hosts(), "app", "earlier-copy");
    fleet.hosts().cli(0, &format!("workload restore app --at {earlier} --yes")).done();
    assert_eq!(note(FRA), "first");
}

#[test]
fn first_backup_after_an_upgrade_detects_an_emptied_directory() {
    let Some(mut fleet) = DataHosts::without_nodes(1) else { return };
    // Release 0.4.0 was the last that did not record the contents of a backup.
    fleet.bed.hosts.programs.fill(Release::Fifth.program());
    fleet.bed.start_fleet();
    let Some(storage) = Storage::directory(fleet.hosts()) else { return };
    let program = fleet.program("app", "#!/bin/sh\nexec sleep 600\n");
    fs::write(fleet.create_data(0).join("large"), vec![7; 2_000_000]).unwrap();
    fleet.bed.engine(0).run("mkdir /srv/uploads; echo text >/srv/uploads/note");
    let options = "--data-in /srv/uploads --on ams-1 --max-pause 10";
    fleet.hosts().cli(0, &format!("workload add app --run {program} --data-in {DATA} {options}")).done();
    fleet.hosts().cli(0, &storage.set_line()).done();

    switch(&mut fleet.bed.hosts, 0, Release::This);
    fleet.hosts().until(0, "node raise-level --yes", |_| true);
    fleet.bed.engine(0).run("rm /srv/uploads/note");
    fleet.hosts().cli(0, "backups run app");
    let status = fleet.hosts().until(0, "status", |status| problem(status, "WORKLOAD_DATA_DELETED").is_some());
    let alert = problem(&status, "WORKLOAD_DATA_DELETED").unwrap().to_string();
    assert!(alert.contains("/srv/uploads shrank from 5 B in 1 file"), "{alert}");
}
