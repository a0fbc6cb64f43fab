//! Taking backups from a script, and the report after restoring them.

use std::{fs, io::Write as _, process::Stdio};

use postroad_test_support::{hosts::Hosts, ports::free_address};
use rustix::process::Signal;
use serde_json::json;

#[test]
fn backup_can_replace_the_previous_file_or_write_to_a_pipe() {
    let mut hosts = Hosts::new(1);
    hosts.init_cluster();
    let [file, passphrase, authority] =
        ["nightly.backup", "passphrase", "authority"].map(|name| hosts.path(name).display().to_string());
    let mut taking = hosts.command(0, &["backup", "-", "--passphrase-file", &passphrase]);
    let taken = taking.current_dir(hosts.path("")).output().unwrap();
    assert!(taken.status.success() && !hosts.path("-").exists(), "{taken:?}");
    let mut checking = hosts.command(0, &["restore", "-", "--check", "--passphrase-file", &passphrase]);
    let mut checking = checking.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    checking.stdin.take().unwrap().write_all(&taken.stdout).unwrap();
    assert!(checking.wait().unwrap().success());
    hosts.cli(0, &format!("backup - --passphrase-file {passphrase}")).failed(2, "USAGE");

    fs::write(&file, &taken.stdout).unwrap();
    hosts.cli(0, &format!("backup {file} --passphrase-file {passphrase}")).failed(3, "BACKUP_EXISTS");
    hosts.cli(0, &format!("backup {file} --replace --passphrase-file {passphrase}")).done();
    assert_ne!(fs::read(&file).unwrap(), taken.stdout);
    hosts.cli(0, &format!("backup {authority} --replace --passphrase-file {passphrase}")).failed(3, "BACKUP_EXISTS");
}

#[test]
fn restore_report_lists_the_correct_nodes() {
    let mut hosts = Hosts::new(4);
    hosts.init_cluster();
    for (host, name) in [(1, "web-1"), (2, "db-1"), (3, "idle-1")] {
        hosts.cli(host, &Hosts::join(&hosts.token("node"), name)).done();
    }
    hosts.start(1);
    hosts.start(3);
    hosts.until(3, "status", |status| status["renewals"]["snapshot"].is_u64());
    hosts.signal(3, Signal::TERM);
    let listen = free_address();
    let target = free_address();
    hosts.cli(0, &format!("link add db --from web-1={listen} --to db-1={target}")).done();
    let one = free_address();
    let other = free_address();
    hosts.cli(0, &format!("link add mail --from web-1={one} --from db-1={other} --to ams-1={target}")).done();
    let [file, passphrase, authority] =
        ["backup", "passphrase", "authority"].map(|name| hosts.path(name).display().to_string());
    hosts.until(1, "status", |status| status["link_count"] == 2);
    hosts.cli(0, &format!("backup {file} --passphrase-file {passphrase}")).done();
    hosts.cli(0, "node remove db-1 --force --yes").done();
    hosts.until(1, "status", |status| status["link_count"] == 1);
    hosts.signal(0, Signal::TERM);
    fs::remove_dir_all(hosts.path("data-0")).unwrap();
    let keys =
        format!("--passphrase-file {passphrase} --authority {authority} --authority-passphrase-file {passphrase}");
    hosts.cli(0, &format!("restore {file} {keys} --name ams-1 --advertise {} --yes", hosts.address(0))).done();
    hosts.start(0);

    let report = hosts.until(0, "control restore-report", |report| report["compared"] == json!(["web-1"]));
    assert!(report["findings"].as_array().unwrap().iter().all(|finding| finding["is_kept"] == true), "{report}");
    assert_eq!((&report["not_connected"], &report["returning"]), (&json!(["idle-1"]), &json!(["web-1", "idle-1"])));
    let set = hosts.cli(0, &format!("secret set key --file {passphrase}"));
    assert!(set.json["warnings"].to_string().contains("restore-report"), "{}", set.json);
    hosts.start(3);
    hosts.until(0, "control restore-report", |report| report["not_connected"] == json!([]));
    let text = String::from_utf8(hosts.command(0, &["control", "restore-report"]).output().unwrap().stdout).unwrap();
    assert!(text.contains("with nothing newer than the backup: idle-1") && !text.contains("Not connected"), "{text}");
}
