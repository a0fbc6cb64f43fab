//! Pins the cluster state that each fixture replays to.
//!
//! A control node replays its log at every start, and control nodes of different releases apply the same log. If this
//! test fails, a decoder or a rule in `apply` has changed for a released format level. Fix the code, not the hash.

use std::{fs, path::Path};

use data_encoding::HEXLOWER;
use postroad_cluster::{id::NodeId, invariant::check_state, state::ClusterState};
use postroad_core::{codec, level::Level};
use postroad_host::system::disk::DataDirectory;
use postroad_raft::StoppedMember;
use postroad_store::{Databases, WriteMode};

use super::{backups, files_named, fixtures, unpack};

/// The data directories of the control nodes in each archive.
const CONTROL_NODES: [(&str, &[&str]); 4] = [
    ("nodes.tar.gz", &["ams-1", "ams-2"]),
    ("compacted.tar.gz", &["ams-1"]),
    ("upgraded.tar.gz", &["ams-1", "ams-2"]),
    ("host.tar.gz", &["postroad"]),
];

/// Older states are hashed at this level, which also covers the fields that a replay derives for later levels. The
/// level is frozen, so new fields do not change a hash.
const OLDEST_HASHED_LEVEL: Level = Level(5);

fn replay(directory: &Path) -> ClusterState {
    let directory = DataDirectory::open(directory).unwrap();
    let Databases { log, state, .. } = Databases::open(&directory, WriteMode::Inline).unwrap();
    // Reading does not depend on the member's ID.
    StoppedMember::read(NodeId(1), log, state).unwrap().state().clone()
}

/// Formats a line of `states.txt`.
fn pin(path: &Path, state: &ClusterState) -> String {
    let name = path.strip_prefix(fixtures()).unwrap().display();
    assert!(check_state(state).is_ok(), "{name}: {:?}", check_state(state));
    let bytes = codec::encode_at(state.level.max(OLDEST_HASHED_LEVEL), state);
    format!("{} level {} {name}", HEXLOWER.encode(&postroad_trust::sha256(&[&bytes])), state.level)
}

#[test]
fn every_fixture_replays_to_its_pinned_state() {
    let mut found = Vec::new();
    for (name, nodes) in CONTROL_NODES {
        for archive in files_named(name) {
            let directory = tempfile::tempdir().unwrap();
            unpack(&archive, directory.path());
            for node in nodes {
                found.push(pin(&archive.join(node), &replay(&directory.path().join(node))));
            }
        }
    }
    for file in files_named("cluster.backup") {
        found.push(pin(&file, &backups::decrypt(&file).state));
    }

    let text = fs::read_to_string(fixtures().join("states.txt")).unwrap();
    let pinned: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    let changed: Vec<&str> = pinned.iter().copied().filter(|line| !found.iter().any(|pin| pin == line)).collect();
    assert!(changed.is_empty(), "these fixtures no longer replay to the same state:\n{}", changed.join("\n"));
    found.retain(|line| !pinned.contains(&line.as_str()));
    assert!(found.is_empty(), "add these lines to tests/fixtures/states.txt:\n{}", found.join("\n"));
}
