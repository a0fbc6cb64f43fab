//! Tests that a new cluster restores backups made by earlier releases. `tests/fixtures/README.md` describes them.

use std::{fs, path::Path, process::Command};

use postroad_test_support::{
    backups::Storage,
    data_hosts::{DataHosts, await_restore_point},
};

#[test]
fn the_backups_of_earlier_releases_are_restored() {
    let fixtures = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")).unwrap();
    let archives = fixtures.map(|release| release.unwrap().path().join("backups.tar.gz"));
    let archives: Vec<_> = archives.filter(|archive| archive.exists()).collect();
    assert!(!archives.is_empty());
    for archive in archives {
        restore_from(&archive);
    }
}

fn restore_from(archive: &Path) {
    let Some(fleet) = DataHosts::start_with(1) else { return };
    let hosts = fleet.hosts();
    let Some(storage) = Storage::directory(hosts) else { return };
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).args(["-C", &storage.location]).status();
    assert!(unpacked.unwrap().success());
    fs::rename(Path::new(&storage.location).join("key"), &storage.key_file).unwrap();

    let cluster_backup = hosts.path("cluster.backup");
    let dump = storage.restic(None).args(["dump", "latest", "/cluster.backup"]).output().unwrap();
    fs::write(&cluster_backup, dump.stdout).unwrap();
    let key_file = storage.key_file.display();
    hosts.cli(0, &format!("restore {} --check --passphrase-file {key_file}", cluster_backup.display())).done();

    hosts.cli(0, &storage.set_line()).done();
    let pages = fleet.data(0).with_file_name("pages");
    fs::create_dir(&pages).unwrap();
    let program = fleet.program("wiki", "#!/bin/sh\nexec sleep 1000\n");
    let options = "--on ams-1 --max-pause 10 --prove-after 1";
    hosts.cli(0, &format!("workload add wiki --run {program} --data-in /srv/pages {options}")).done();
    let backup = await_restore_point(hosts, "wiki", "backup");
    hosts.cli(0, &format!("workload restore wiki --at {backup} --yes")).done();
    assert_eq!(fs::read_to_string(pages.join("home")).unwrap(), "Welcome\n");
}
