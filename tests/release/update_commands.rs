//! Tests the `update` commands on real nodes: bad releases, and stopping or rolling back an update.

mod crashes;

use std::{
    env::consts::ARCH,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use postroad::boot::RELEASE;
use postroad_cluster::limits::{ARCHIVE_PART_BYTES, RELEASE_FREE_BYTES_MIN};
use postroad_test_support::{
    archives::{Key, cut_off, failing_program, script, small_program},
    hosts::Hosts,
    paths,
    skip::skip,
};
use rustix::process::Signal;

const CONTROL: usize = 0;
const WEB: usize = 1;

/// The version that these tests update to.
const NEXT: &str = "0.6.1";

/// The space on the small disk beyond what a release must leave free.
const SPARE_BYTES: u64 = 4 << 20;

/// Starts the plain node with its releases on a small disk that only the node sees. Returns the test's path to that
/// disk.
fn start_with_small_disk(hosts: &mut Hosts) -> PathBuf {
    let releases = hosts.path(&format!("data-{WEB}/releases"));
    let wrapper = hosts.path("with-small-disk");
    let bytes = RELEASE_FREE_BYTES_MIN + SPARE_BYTES;
    let shown = releases.display();
    let inner =
        format!("mkdir -pm 700 {shown}; mount -t tmpfs -o size={bytes},mode=700 none {shown}; exec \"$0\" \"$@\"");
    let postroad = paths::program();
    let text = format!("#!/bin/sh\nexec unshare --mount sh -ec '{inner}' {postroad} \"$@\"\n");
    fs::write(&wrapper, text).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o700)).unwrap();
    hosts.programs[WEB] = wrapper;
    hosts.start(WEB);
    hosts.programs[WEB] = paths::program().into();
    format!("/proc/{}/root{shown}", hosts.nodes[WEB].as_ref().unwrap().id()).into()
}

/// Returns a running control node and a joined plain node, and the key that both trust.
fn cluster() -> (Hosts, Key) {
    let mut hosts = Hosts::new(2);
    let key = Key::generate(&hosts.path(""));
    for host in [CONTROL, WEB] {
        hosts.configure(host, &key.configuration());
    }
    hosts.init_cluster();
    hosts.cli(WEB, &Hosts::join(&hosts.token("node"), "web-1")).done();
    (hosts, key)
}

fn until_releases(hosts: &Hosts, wanted: [&str; 2]) {
    hosts.until(CONTROL, "node list", |list| [CONTROL, WEB].map(|host| &list["nodes"][host]["release"]) == wanted);
}

fn programs_in(releases: &Path) -> usize {
    fs::read_dir(releases).into_iter().flatten().filter(|entry| entry.as_ref().unwrap().path().is_dir()).count()
}

// A failed run is retried.
#[test]
fn bad_release_stops_at_first_node_and_hint_resolves_failure() {
    if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|status| status.success()) {
        return skip("there is no mount namespace for a small disk");
    }
    let (mut hosts, key) = cluster();
    let directory = hosts.path("");
    let stranger = Key::generate(&directory);
    let small_disk = start_with_small_disk(&mut hosts);
    until_releases(&hosts, [RELEASE; 2]);
    let workers = [CONTROL, WEB].map(|host| hosts.worker(host));
    let start =
        |archive: &Path| hosts.cli(CONTROL, &format!("update start {} --observe 0s --wait 120s", archive.display()));

    // Zeros would compress to a single part. Trailing bytes do not affect a binary.
    let program = small_program(&directory, NEXT);
    let noise = Command::new("head").args(["-c", &(2 * ARCHIVE_PART_BYTES).to_string(), "/dev/urandom"]).output();
    fs::write(&program, [fs::read(&program).unwrap(), noise.unwrap().stdout].concat()).unwrap();
    let good = || key.pack(&directory, NEXT, ARCH, &program);

    // These archives reach only the node that the command runs on.
    start(&stranger.pack(&directory, NEXT, ARCH, &program)).failed(3, "RELEASE_KEY_UNKNOWN");
    let archive = good();
    fs::write(archive.with_added_extension("minisig"), key.sign(&program)).unwrap();
    start(&archive).failed(3, "RELEASE_SIGNATURE_INVALID");
    let printed = hosts.command(CONTROL, &["update", "start"]).arg(&archive).output().unwrap();
    assert!(!format!("{printed:?}").contains("will be installed on"), "{printed:?}");
    cut_off(&good(), 1_000);
    start(&archive).failed(3, "RELEASE_DAMAGED");
    start(&key.pack(&directory, NEXT, "pdp11", &program)).failed(3, "RELEASE_ARCHITECTURE");
    assert_eq!(fs::read_dir(&small_disk).unwrap().count(), 0);

    let fails_on_the_first_node = |archive: &Path, code: &str, reason: &str| {
        let output = start(archive).failed(1, "UPDATE_FAILED");
        assert!(["web-1", code, reason].iter().all(|word| output.contains(word)), "{output}\n{}", hosts.log(WEB));
        assert_eq!([CONTROL, WEB].map(|host| hosts.worker(host)), workers, "{output}");
        assert_eq!(programs_in(&hosts.path(&format!("data-{CONTROL}/releases"))), 0, "{output}");
    };
    let broken = key.pack(&directory, NEXT, ARCH, &script(&directory, "echo no libc >&2; exit 127"));
    fails_on_the_first_node(&broken, "RELEASE_NOT_STARTING", "no libc");
    let failing = key.pack(&directory, NEXT, ARCH, &failing_program(&directory, NEXT));
    fails_on_the_first_node(&failing, "RELEASE_NOT_STARTING", "kept its current binary");
    fs::write(small_disk.join("other"), vec![1; SPARE_BYTES as usize]).unwrap();
    fails_on_the_first_node(&good(), "RELEASE_NO_SPACE", "free");

    fs::remove_file(small_disk.join("other")).unwrap();
    let retried = hosts.cli(CONTROL, "update retry");
    assert_eq!(retried.exit, 0, "{}", retried.text);
    hosts.until(CONTROL, "update status", |status| status["run"]["state"] == "finished");
    until_releases(&hosts, [NEXT; 2]);
    assert_eq!(programs_in(&small_disk), 1, "the failed binaries should be removed");

    // The same command as before starts the installed release.
    hosts.signal(CONTROL, Signal::KILL);
    hosts.start(CONTROL);
    let status = hosts.until(CONTROL, "status", |status| status["process"]["release"] == NEXT);
    assert!(status["process"]["why"].as_str().unwrap().contains("an update installed release"), "{status}");
}

#[test]
fn update_is_reapplied_to_reverted_node_then_restored_paused_abandoned_confirmed() {
    let (mut hosts, key) = cluster();
    let archive = key.release(&hosts.path(""), NEXT).display().to_string();
    let start = format!("update start {archive} --observe 0s --wait 5min");
    hosts.start(WEB);
    until_releases(&hosts, [RELEASE; 2]);
    hosts.cli(CONTROL, &start).done();

    hosts.signal(WEB, Signal::TERM);
    fs::remove_dir_all(hosts.path("data-1/releases")).unwrap();
    hosts.start(WEB);
    hosts.until(CONTROL, "status", |status| {
        let problems = status["problems"].to_string();
        problems.contains("UPDATE_NODE_BEHIND") && problems.contains("since the update to 0.6.1: web-1")
    });
    hosts.cli(CONTROL, &start).done();
    until_releases(&hosts, [NEXT; 2]);

    hosts.cli(CONTROL, "update restore").failed(3, "NOT_CONFIRMED");
    assert_eq!(hosts.cli(CONTROL, "update restore --yes --wait 5min").done()["run"]["state"], "finished");
    until_releases(&hosts, [RELEASE; 2]);
    for verb in ["restore --yes", "retry"] {
        let again = hosts.cli(CONTROL, &format!("update {verb}"));
        assert!(again.exit == 0 && again.json["warnings"].to_string().contains("nothing changed"), "{again:?}");
    }
    hosts.cli(CONTROL, "update confirm --yes").failed(3, "UPDATE_NONE");

    // The first node is observed for longer than this test lasts.
    hosts.cli(CONTROL, &format!("update start {archive} --observe 1h --no-wait")).done();
    hosts.cli(CONTROL, "update confirm --yes").failed(3, "UPDATE_UNDER_WAY");
    hosts.until(CONTROL, "update status", |status| status["run"]["nodes"][0]["phase"] == "observing");
    hosts.until(CONTROL, "status", |status| {
        status["update"].as_str().is_some_and(|update| update.ends_with("web-1 observing"))
    });
    assert_eq!(hosts.cli(CONTROL, "update pause").done()["run"]["state"], "paused");
    let abandoned = hosts.command(CONTROL, &["update", "abandon", "--yes"]).output().unwrap();
    let output = String::from_utf8_lossy(&abandoned.stdout);
    assert!(output.contains("is abandoned: 0 of 2 nodes done; the new release is running on web-1"), "{abandoned:?}");
    assert_eq!(hosts.cli(CONTROL, "update confirm --yes").done()["level"], postroad_core::level::Level::NEWEST.0);
    hosts.cli(CONTROL, "update restore --yes").failed(3, "UPDATE_FINAL");
    let audit = hosts.cli(CONTROL, "audit").done().to_string();
    assert!(["has finished", "was abandoned", "was confirmed"].iter().all(|line| audit.contains(line)), "{audit}");
}
