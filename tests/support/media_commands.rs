//! A standalone media balancer, and input and output helpers for the tests of the media commands.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt as _,
};

use data_encoding::BASE64;

use super::hosts::Hosts;

/// The host of the standalone balancer. It accepts sessions, so it also counts as a healthy relay.
pub const ALONE: usize = 3;

#[track_caller]
pub fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in\n{text}");
    }
}

/// The human-readable output of a command, with warnings last.
pub fn printed(hosts: &Hosts, host: usize, line: &str) -> String {
    let output = hosts.command(host, &line.split(' ').collect::<Vec<_>>()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Writes a file that only its owner can access, and returns its path.
pub fn file(hosts: &Hosts, name: &str, text: &str) -> String {
    let path = hosts.path(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    path.display().to_string()
}

/// Makes a certificate and starts [`ALONE`] with it. Returns the fingerprint as openssl prints it.
pub fn start_alone(hosts: &mut Hosts, admin: &str) -> String {
    let certified_key = rcgen::generate_simple_self_signed(["example.org".to_owned()]).unwrap();
    let pem = |label: &str, bytes: &[u8]| {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(bytes))
    };
    let certificate = file(hosts, "media.pem", &pem("CERTIFICATE", certified_key.cert.der()));
    let key = file(hosts, "media.key", &pem("PRIVATE KEY", &certified_key.signing_key.serialize_der()));
    let table = file(hosts, "alone.toml", "max_age_seconds = 90\n[relays.a]\naddress = '127.0.0.1:1'\n");
    let mut command = hosts.command(ALONE, &["balancer", "media", "--table", &table, "--admin", admin]);
    command.args(["--listen", &hosts.address(ALONE), "--certificate", &certificate, "--key", &key]);
    command.stderr(File::create(hosts.path(&format!("log-{ALONE}"))).unwrap());
    hosts.nodes[ALONE] = Some(command.spawn().unwrap());
    hosts.until(ALONE, &format!("balancer status --admin {admin}"), |report| report["version"] == 1);
    format!(
        "sha256 Fingerprint={}",
        postroad_trust::sha256(&[certified_key.cert.der()]).map(|byte| format!("{byte:02X}")).join(":")
    )
}
