//! Tests `update keygen`, `sign`, `verify` and `describe`, including interoperability with the real minisign.

use std::{
    env::consts::ARCH,
    fs,
    io::Write as _,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use postroad_cluster::archive::Description;
use postroad_test_support::{
    archives::{Key, cut_off, script, unsigned},
    hosts::{CommandOutput, Hosts},
    paths, programs,
};

fn archive_on(hosts: &Hosts) -> PathBuf {
    let directory = hosts.path("");
    unsigned(&directory, "0.4.0", ARCH, &script(&directory, "echo postroad 0.4.0"))
}

fn verify(hosts: &Hosts, keys: &[&str], archive: &Path) -> CommandOutput {
    hosts.configure(0, &format!("[update]\nkeys = {keys:?}\n"));
    hosts.cli(0, &format!("update verify {}", archive.display()))
}

/// Runs minisign in the hosts' directory, with `typed` as its input.
#[track_caller]
fn minisign(hosts: &Hosts, line: &str, typed: &str) -> String {
    let mut command = Command::new("minisign");
    command.args(line.split(' ')).current_dir(hosts.path("")).stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(typed.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "minisign {line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn minisign_verifies_our_signature_and_signs_with_our_key() {
    let Some(_) = programs::find(&["minisign"]) else { return };
    let hosts = Hosts::new(1);
    let archive = archive_on(&hosts);
    let key = hosts.path("release.key");
    let passphrase = hosts.path("passphrase");
    let keygen = format!("update keygen {} --passphrase-file {}", key.display(), passphrase.display());
    let generated = hosts.cli(0, &keygen).done();
    let secret = fs::read(&key).unwrap();
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    hosts.cli(0, &keygen).failed(3, "SIGNING_KEY_EXISTS");
    assert_eq!(fs::read(&key).unwrap(), secret);

    let sign = format!("update sign {} --key {} --passphrase-file", archive.display(), key.display());
    hosts.cli(0, &format!("{sign} {}", hosts.path("script").display())).failed(1, "SIGNING_KEY_UNUSABLE");
    assert_eq!(hosts.cli(0, &format!("{sign} {}", passphrase.display())).done()["key"], generated["key"]);
    let output = minisign(&hosts, &format!("-V -H -p release.pub -m {}", archive.display()), "");
    assert!(output.contains(&format!("Trusted comment: postroad 0.4.0 for {ARCH}")), "{output}");

    minisign(&hosts, &format!("-S -s release.key -m {}", archive.display()), "four random words\n");
    assert_eq!(verify(&hosts, &[generated["public_key"].as_str().unwrap()], &archive).done()["key"], generated["key"]);
}

#[test]
fn accepts_minisign_keys_and_signatures_in_both_formats() {
    let Some(_) = programs::find(&["minisign"]) else { return };
    let hosts = Hosts::new(1);
    let archive = archive_on(&hosts);
    let other = Key::generate(&hosts.path(""));
    minisign(&hosts, "-G -W -s theirs.key -p theirs.pub", "");
    let public_file = fs::read_to_string(hosts.path("theirs.pub")).unwrap();
    let (comment, public) = public_file.trim().split_once('\n').unwrap();
    for format in ["-S", "-S -l"] {
        minisign(&hosts, &format!("{format} -s theirs.key -m {}", archive.display()), "");
        let verified = verify(&hosts, &[&other.public, public], &archive).done();
        assert_eq!(verified["description"]["version"], "0.4.0");
        // Some releases of minisign omit leading zeros.
        assert!(comment.ends_with(verified["key"].as_str().unwrap().trim_start_matches('0')), "{comment}: {verified}");
    }
    let beside = archive.with_added_extension("minisig");
    fs::write(&beside, format!("\u{feff}{}", fs::read_to_string(&beside).unwrap().replace('\n', "\r\n"))).unwrap();
    verify(&hosts, &[public], &archive).done();

    let mut padded = Command::new("minisign");
    padded.args(["-S", "-s", "theirs.key", "-t", "x ", "-m"]).arg(&archive).current_dir(hosts.path(""));
    assert!(padded.output().unwrap().status.success());
    verify(&hosts, &[public], &archive).done();

    hosts.cli(0, &format!("update sign {} --key {}", archive.display(), hosts.path("theirs.key").display())).done();
    minisign(&hosts, &format!("-V -H -P {public} -m {}", archive.display()), "");
}

#[test]
fn each_archive_or_signature_defect_has_distinct_error() {
    let hosts = Hosts::new(1);
    let archive = archive_on(&hosts);
    let key = Key::generate(&hosts.path(""));
    let other = Key::generate(&hosts.path(""));
    let beside = archive.with_added_extension("minisig");
    let trusted = [key.public.as_str()];
    let refused = |code| verify(&hosts, &trusted, &archive).failed(3, code);
    assert!(refused("RELEASE_SIGNATURE_INVALID").contains(".minisig is missing"));
    other.sign(&archive);
    let output = refused("RELEASE_KEY_UNKNOWN");
    assert!(output.contains(&key.id) && output.contains(&other.id), "{output}");
    assert!(verify(&hosts, &[], &archive).failed(3, "RELEASE_KEY_UNKNOWN").contains("is not set"));
    verify(&hosts, &[&key.public[1..]], &archive).failed(1, "CONFIG_INVALID");

    let signature = key.sign(&archive);
    verify(&hosts, &trusted, &archive).done();
    let other_signature = key.sign(&hosts.path("script"));
    for wrong in [&signature.replace("a test", "a lie"), &signature[..signature.len() - 41], &other_signature] {
        fs::write(&beside, wrong).unwrap();
        refused("RELEASE_SIGNATURE_INVALID");
    }

    // First remove only gzip's trailer, and then part of the content as well.
    for bytes in [4, 100] {
        cut_off(&archive, bytes);
        key.sign(&archive);
        assert!(refused("RELEASE_DAMAGED").contains("is truncated"));
    }
    let sign =
        |file: &Path, key: &Path| hosts.cli(0, &format!("update sign {} --key {}", file.display(), key.display()));
    sign(&archive, &key.file).failed(3, "RELEASE_DAMAGED");
    sign(&hosts.path(""), &key.file).failed(1, "RELEASE_UNREADABLE");
    sign(&archive_on(&hosts), &beside).failed(1, "SIGNING_KEY_UNUSABLE");
}

#[test]
fn binary_generates_its_archive_description() {
    let output = Command::new(paths::program()).args(["update", "describe"]).output().unwrap();
    let description: Description = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(description.defect(), None);
    assert_eq!((description.version.as_str(), description.architecture.as_str()), (postroad::boot::RELEASE, ARCH));
    let sum = Command::new("sha256sum").arg(paths::program()).output().unwrap().stdout;
    assert!(sum.starts_with(description.program_sha256.to_string().as_bytes()));
}
