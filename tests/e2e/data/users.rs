//! Tests that the copier stays within what a host's configuration allows. Each host's `/srv` is a temporary directory.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink},
    path::Path,
};

use postroad_test_support::data_hosts::{DATA, DataHosts};
use rustix::fs::{XattrFlags, setxattr};

const FRA: usize = 1;
const PAR: usize = 2;
const NOBODY: u32 = 65_534;

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn allow_only_nobody(fleet: &DataHosts, host: usize) {
    fleet.bed.configure(host, "users = \"nobody\"\n");
    fleet.hosts().cli(host, "node reload").done();
}

/// Runs a process as `nobody` on fra-1, and waits until par-1 has a copy that was made with root privileges.
fn copy_without_limits(fleet: &DataHosts) {
    let run = fleet.program("app", "#!/bin/sh\nmktemp -p /srv/data\nexec sleep 1000\n");
    let options = "--user nobody --on fra-1 --on par-1 --copy-every 2 --max-pause 10";
    fleet.hosts().cli(0, &format!("workload add app --run {run} --data-in {DATA} {options}")).done();
    fleet.hosts().until(0, "workload data app", |data| data["copy"].is_object());
}

#[track_caller]
fn await_data_problem(fleet: &DataHosts, parts: &[&str]) {
    fleet.hosts().until(0, "workload data app", |data| {
        let troubles = data["troubles"].to_string();
        parts.iter().all(|part| troubles.contains(part))
    });
}

#[test]
fn root_owned_files_are_neither_read_nor_discarded() {
    let Some(fleet) = DataHosts::start() else { return };
    let data = fleet.create_data(FRA);
    set_mode(&data, 0o755);
    fs::write(data.join("ledger"), "old").unwrap();
    set_mode(&data.join("ledger"), 0o600);
    copy_without_limits(&fleet);

    allow_only_nobody(&fleet, FRA);
    fs::write(data.join("ledger"), "new").unwrap();
    await_data_problem(&fleet, &["ledger", "workload.users"]);

    allow_only_nobody(&fleet, PAR);
    let discarding = fleet.hosts().begin(0, "workload data app --discard par-1 --yes");
    await_data_problem(&fleet, &["cannot remove", "workload.users"]);
    assert_eq!(fs::read_to_string(fleet.data(PAR).join("ledger")).unwrap(), "old");

    chown(fleet.data(PAR), Some(NOBODY), None).unwrap();
    fleet.hosts().cli(PAR, "node reload").done();
    fleet.bed.eventually("the undeletable files are discarded", || !fleet.data(PAR).join("ledger").exists());
    discarding.end();
}

#[test]
fn existing_copy_still_moves_and_root_setuid_files_are_rejected() {
    let Some(fleet) = DataHosts::start() else { return };
    let data = fleet.create_data(FRA);
    fs::write(data.join("readme"), "of root").unwrap();
    fs::create_dir(data.join("lost+found")).unwrap();
    set_mode(&data.join("lost+found"), 0o700);
    copy_without_limits(&fleet);
    allow_only_nobody(&fleet, PAR);

    let staged = data.with_file_name("staged");
    for (name, user, mode) in [("setuid", 0, 0o4755), ("setgid", NOBODY, 0o2755)] {
        fs::write(&staged, "text").unwrap();
        chown(&staged, Some(user), Some(0)).unwrap();
        set_mode(&staged, mode);
        fs::rename(&staged, data.join(name)).unwrap();
        await_data_problem(&fleet, &[name, "workload.users"]);
        assert!(!fleet.data(PAR).join(name).exists());
        fs::remove_file(data.join(name)).unwrap();
    }

    fs::write(data.join("rows"), "of nobody").unwrap();
    chown(data.join("rows"), Some(NOBODY), Some(0)).unwrap();
    allow_only_nobody(&fleet, FRA);
    fleet.hosts().cli(0, "workload move app par-1").done();
    let rows = fs::metadata(fleet.data(PAR).join("rows")).unwrap();
    assert_eq!((rows.uid(), rows.gid(), rows.len()), (NOBODY, 0, 9));
    fleet.hosts().cli(0, "workload move app fra-1").done();
}

#[test]
fn standby_rejects_changes_it_cannot_apply_but_accepts_empty_lost_and_found() {
    let Some(fleet) = DataHosts::start() else { return };
    let data = fleet.create_data(FRA);
    fs::create_dir(data.join("old")).unwrap();
    fs::write(data.join("old/file"), "of root").unwrap();
    copy_without_limits(&fleet);
    allow_only_nobody(&fleet, PAR);

    let outside = data.with_file_name("outside");
    fs::create_dir(&outside).unwrap();
    set_mode(&outside, 0o700);
    fs::rename(&outside, data.join("lost+found")).unwrap();
    let is_owned_by_root = || fs::metadata(fleet.data(PAR).join("lost+found")).is_ok_and(|found| found.uid() == 0);
    fleet.bed.eventually("lost+found is copied", is_owned_by_root);

    fs::hard_link(data.join("old/file"), data.join("second")).unwrap();
    await_data_problem(&fleet, &["second", "workload.users"]);
    fs::write(data.join("a-row"), "of nobody").unwrap();
    chown(data.join("a-row"), Some(NOBODY), None).unwrap();
    fs::rename(data.join("old"), &outside).unwrap();
    fs::remove_file(data.join("second")).unwrap();
    await_data_problem(&fleet, &["cannot remove", "workload.users"]);
    assert!(fleet.data(PAR).join("old/file").exists() && !fleet.data(PAR).join("a-row").exists());
}

#[test]
fn standby_keeps_copy_intact_when_new_path_requires_root() {
    let Some(fleet) = DataHosts::start() else { return };
    let data = fleet.create_data(FRA);
    set_mode(&data, 0o755);
    let own = data.join("var");
    fs::create_dir(&own).unwrap();
    chown(&own, Some(NOBODY), None).unwrap();
    symlink("v1", own.join("current")).unwrap();
    copy_without_limits(&fleet);
    allow_only_nobody(&fleet, PAR);
    let staged = data.with_file_name("staged");
    let stage_own_file = || {
        fs::write(&staged, "text").unwrap();
        chown(&staged, Some(NOBODY), None).unwrap();
    };
    let refuses = |name: &str| {
        fs::rename(&staged, data.join(name)).unwrap();
        await_data_problem(&fleet, &[name]);
        assert_eq!(fs::read_link(fleet.data(PAR).join("var/current")).unwrap(), Path::new("v1"), "after {name}");
        fs::remove_file(data.join(name)).unwrap();
    };

    stage_own_file();
    // What `setcap cap_net_bind_service+ep` stores.
    let capability = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    setxattr(&staged, "security.capability", &capability, XattrFlags::empty()).unwrap();
    refuses("var/tool");
    symlink("v2", &staged).unwrap();
    refuses("var/current");

    stage_own_file();
    fs::rename(&staged, own.join("rows")).unwrap();
    fleet.bed.eventually("copies continue", || fleet.data(PAR).join("var/rows").exists());
}

#[test]
fn host_with_workloads_disabled_accepts_no_copies() {
    let Some(fleet) = DataHosts::start() else { return };
    let data = fleet.create_data(FRA);
    copy_without_limits(&fleet);
    fleet.hosts().configure(PAR, "");
    fleet.hosts().cli(PAR, "node reload").done();
    fs::write(data.join("later"), "text").unwrap();
    await_data_problem(&fleet, &["this host does not run workloads"]);
    assert!(!fleet.data(PAR).join("later").exists());
}
