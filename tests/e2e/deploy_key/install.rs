//! Tests `--install` and `--revoke` with a fake ssh that gives each host its own home directory.

use std::{
    fmt::Write as _,
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::{Command, Stdio},
};

use postroad_test_support::{hosts::Hosts, paths};
use rustix::process::Signal;
use serde_json::{Value, json};

const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAAWs=";

/// The operator's key, followed by a last line without a trailing newline.
const BEFORE: &str = "ssh-ed25519 T1A= ann\r\n\r\nssh-ed25519 T1E= bob";

/// A host is reachable if it has a home directory.
const SSH: &str = r#"
[ "$1" = -G ] && { echo 'identityfile ~/own'; exit; }
while [ "$1" != -- ]; do shift; done
export HOME="$HOME/$2"
[ -d "$HOME" ] || { echo 'No route to host' >&2; exit 255; }
printf Welcome
exec sh -c "$3"
"#;

/// Keeps the search for other accounts away from this machine's own accounts. A host has the accounts in its file
/// `passwd`, and its login is root unless it has a file `unprivileged`.
const ACCOUNT_TOOLS: [(&str, &str); 4] = [
    ("id", r#"if [ -e "$HOME/unprivileged" ]; then echo 1000; else echo 0; fi"#),
    ("sudo", "echo 'sudo: not allowed' >&2; exit 1"),
    ("getent", r#"cat "$HOME/passwd" 2>/dev/null || echo "root:x:0:0::$HOME:/bin/sh""#),
    ("runuser", r#"shift 3; exec "$@""#),
];

fn write(path: &Path, text: &str, mode: u32) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Creates the machine's programs in `home`. On every host, `postroad` connects to the first node.
fn write_programs(home: &Path, hosts: &Hosts) {
    let mut postroad = String::from("#!/bin/sh\n");
    for (name, value) in hosts.command(0, &[]).get_envs() {
        writeln!(postroad, "export {}='{}'", name.display(), value.unwrap().display()).unwrap();
    }
    writeln!(postroad, "export POSTROAD_NODE_DATA='{}'", hosts.path("data-0").display()).unwrap();
    writeln!(postroad, "exec '{}' \"$@\"", paths::program()).unwrap();
    write(&home.join("bin/postroad"), &postroad, 0o755);
    write(&home.join("bin/ssh"), &format!("#!/bin/sh{SSH}"), 0o755);
    for (name, script) in ACCOUNT_TOOLS {
        write(&home.join("bin").join(name), &format!("#!/bin/sh\n{script}\n"), 0o755);
    }
}

fn save_context(home: &Path, nodes: &[&str]) {
    let mut text = String::new();
    for node in nodes {
        writeln!(text, "[[hosts]]\ntarget = \"{node}\"\nnode = \"{node}\"").unwrap();
    }
    write(&home.join(".config/postroad/contexts/harbour.toml"), &text, 0o600);
}

/// Runs the command, checks its exit status and each host's outcome, and returns its JSON.
#[track_caller]
fn expect(home: &Path, flags: &str, exit: i32, outcomes: &[&str]) -> Value {
    let mut command = Command::new(paths::program());
    command.env_clear().env("HOME", home).env("XDG_RUNTIME_DIR", home).env("POSTROAD_CONTEXT", "harbour");
    command.env("PATH", format!("{}/bin:/usr/bin:/bin", home.display())).current_dir(home).stdin(Stdio::null());
    let output = command.args(["--json", "deploy-key", "ci.pub"]).args(flags.split(' ')).output().unwrap();
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
    let hosts = printed["data"]["hosts"].as_array().into_iter().flatten();
    let found: Vec<&str> = hosts.map(|host| host["outcome"].as_str().unwrap()).collect();
    assert_eq!(found, outcomes, "{printed}");
    assert_eq!(output.status.code(), Some(exit), "{printed}");
    printed
}

#[test]
fn a_key_is_installed_and_revoked_on_every_host_or_the_command_fails() {
    let mut hosts = Hosts::new(1);
    hosts.init_cluster();
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    write_programs(home, &hosts);
    write(&home.join("ci.pub"), KEY, 0o644);
    save_context(home, &["par-1", "ams-1", "fra-1"]);
    // ams-1 has a symbolic link, fra-1 has no `.ssh` directory, and par-1 is down.
    let linked = home.join("ams-1/keys");
    write(&linked, BEFORE, 0o640);
    fs::create_dir(home.join("ams-1/.ssh")).unwrap();
    symlink("../keys", home.join("ams-1/.ssh/authorized_keys")).unwrap();
    fs::create_dir(home.join("fra-1")).unwrap();
    let new_file = home.join("fra-1/.ssh/authorized_keys");
    let read = |path: &Path| fs::read_to_string(path).unwrap();

    let output = expect(home, "--workload blog --install", 4, &["failed", "installed", "installed"]);
    assert_eq!(output["data"]["hosts"][0]["error"]["code"], "NOT_REACHABLE");
    fs::create_dir(home.join("par-1")).unwrap();
    expect(home, "--workload shop --install", 0, &["installed", "replaced", "replaced"]);
    let output = expect(home, "--workload shop --install", 0, &["unchanged"; 3]);
    assert_eq!(output["data"]["controls_without_login"], json!([]), "{output}");
    let line = format!("restrict,command=\"postroad connect --key ci --workload shop\" {KEY} ci\n");
    assert_eq!(read(&linked), format!("{BEFORE}\n{line}"));
    assert_eq!(read(&new_file), line);
    assert_eq!([mode(&linked), mode(&new_file), mode(&home.join("fra-1/.ssh"))], [0o640, 0o600, 0o700]);

    // The control node is not in the context.
    save_context(home, &["fra-1"]);
    let output = expect(home, "--revoke", 3, &["revoked"]);
    assert_eq!(output["data"]["controls_without_login"], json!(["ams-1"]));
    assert_eq!(output["data"]["complete"], false);
    save_context(home, &["par-1", "ams-1", "fra-1"]);
    expect(home, "--revoke", 0, &["revoked", "revoked", "absent"]);
    assert_eq!(read(&linked), format!("{BEFORE}\n"));

    // The key is already in use as someone's login key.
    let second = home.join("fra-1/.ssh/authorized_keys2");
    write(&second, KEY, 0o600);
    expect(home, "--workload shop --install", 3, &["skipped", "skipped", "failed"]);
    expect(home, "--revoke", 3, &["absent", "absent", "failed"]);
    assert_eq!(read(&second), KEY);
    fs::remove_file(second).unwrap();
    write(&home.join("own.pub"), KEY, 0o644);
    assert_eq!(expect(home, "--workload shop --install", 3, &[])["error"]["code"], "NOT_ALLOWED");
    for flags in ["--install", "--revoke --install", "--revoke --workload shop", "--revoke --context localhost"] {
        expect(home, flags, 2, &[]);
    }
    assert_eq!(read(&linked), format!("{BEFORE}\n"));
}

#[test]
fn revoking_covers_every_node_and_account_or_says_what_it_could_not_check() {
    let mut hosts = Hosts::new(2);
    hosts.init_cluster();
    hosts.join_as(1, "lon-1", "node");
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    write_programs(home, &hosts);
    write(&home.join("ci.pub"), KEY, 0o644);
    let line = format!("restrict,command=\"postroad connect --key ci --workload shop\" {KEY} ci\n");
    let other_account = home.join("admin/.ssh/authorized_keys");
    write(&other_account, &format!("{line}{BEFORE}"), 0o600);
    write(&home.join("ams-1/passwd"), &format!("admin:x:1000:1000::{}/admin:/bin/sh\n", home.display()), 0o644);
    write(&home.join("lon-1/.ssh/authorized_keys"), &line, 0o600);

    // The plain node is not in the context, and the login on ams-1 cannot see the account that has the key.
    save_context(home, &["ams-1"]);
    write(&home.join("ams-1/unprivileged"), "", 0o644);
    let output = expect(home, "--revoke", 0, &["absent"]);
    assert_eq!(output["data"]["nodes_without_login"], json!(["lon-1"]));
    assert!(output.to_string().contains("because they are not in the context: lon-1"), "{output}");
    assert!(output.to_string().contains("may still work for other accounts on ams-1"), "{output}");

    fs::remove_file(home.join("ams-1/unprivileged")).unwrap();
    save_context(home, &["ams-1", "lon-1"]);
    let output = expect(home, "--revoke", 0, &["revoked", "revoked"]);
    assert!(!output.to_string().contains("may still work"), "{output}");
    assert_eq!(fs::read_to_string(&other_account).unwrap(), BEFORE);

    // Without the list of nodes, the command cannot know that it has reached all of them.
    hosts.signal(0, Signal::TERM);
    let output = expect(home, "--revoke", 0, &["absent", "absent"]);
    assert!(output["data"]["nodes_without_login"].is_null(), "{output}");
    assert!(output.to_string().contains("may still work on other hosts"), "{output}");
}
