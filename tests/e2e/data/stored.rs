//! Tests that a new cluster restores backups made by earlier releases. `tests/fixtures/README.md` describes them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use postroad_test_support::{
    backups::Storage,
    data_hosts::{DataHosts, await_restore_point},
    hosts::Hosts,
    releases::NO_CONSOLE,
};
use serde_json::Value;

/// The file with this name from each release that has it.
fn files_named(name: &str) -> Vec<PathBuf> {
    let fixtures = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")).unwrap();
    let files = fixtures.map(|release| release.unwrap().path().join(name));
    let files: Vec<_> = files.filter(|file| file.exists()).collect();
    assert!(!files.is_empty(), "no release has {name}");
    files
}

#[test]
fn the_backups_of_earlier_releases_are_restored() {
    for archive in files_named("backups.tar.gz") {
        restore_from(&archive);
    }
}

#[test]
fn the_backup_files_of_earlier_releases_restore_their_clusters() {
    for file in files_named("cluster.backup") {
        println!("{}", file.display());
        // The restore contacts the lost control nodes, so the host needs a network of its own.
        let Some(mut hosts) = Hosts::in_namespaces(1) else { return };
        hosts.configure(0, NO_CONSOLE);
        let facts: Value = serde_json::from_slice(&fs::read(file.with_file_name("facts.json")).unwrap()).unwrap();
        let passphrase = hosts.path("passphrase");
        fs::write(&passphrase, facts["passphrase"].as_str().unwrap()).unwrap();
        let line = format!(
            "restore {} --authority {} --passphrase-file {2} --authority-passphrase-file {2} --name ams-1 \
             --advertise {3} --yes",
            file.display(),
            file.with_file_name("authority").display(),
            passphrase.display(),
            hosts.address(0),
        );
        assert_eq!(hosts.cli(0, &line).done()["fingerprint"], facts["fingerprint"]);

        hosts.start(0);
        hosts.until(0, "link set cache --spread 2", |_| true);
        for line in ["link show sql", "balancer show orders", "health server show shop", "node show db-1"] {
            hosts.until(0, line, |_| true);
        }
        let history = hosts.cli(0, "workload history secretive").done();
        assert_eq!(history["revisions"].as_array().unwrap().len(), 2, "{history}");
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
