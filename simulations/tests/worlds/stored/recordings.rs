//! Tests that recordings from earlier releases can be loaded and replayed.

use std::collections::BTreeSet;

use postroad_core::recording::RecordingFile;
use postroad_simulations::recording::{play, read};

use super::{RELEASES, Release};

/// The behaviors that have actors, grouped by the format that introduced them.
const BEHAVIORS: [&str; 5] = [
    "control, database, leader, link, node, peer, prober, relay, session, supervision",
    "agent, judge, lease-claimant, lease-voter, media balancer, notifier, placement, planner, witness",
    "checker, coordinator, installer",
    "custodian, ingress, spare-voter",
    "archivist, backup-scheduler",
];

/// Behaviors whose replay differs from a release's recording, with the reason. All others must produce the recorded
/// effects, which also proves that the meaning of their encoding has not changed.
const CHANGED: &[(&str, &str, &str)] = &[
    ("28d9111", "placement", "a drain ends when no connection is open, and not by a timer alone"),
    ("ce361c7", "placement", "the checker checks a replica, and its placement no longer does"),
    ("ce361c7", "planner", "that release left the policies and placements of workloads out of the recording"),
    ("ce361c7", "relay", "a relay pings only silent sessions, and sweeps at its first deadline"),
    ("eb353e5", "database", "a balancer remembers the epochs on its disk"),
    ("eb353e5", "peer", "a pair opens no further circuit for larger packets"),
    ("eb353e5", "prober", "the next probe is planned when one begins, and not when it ends"),
    ("eb353e5", "relay", "a relay pings only silent sessions, and sweeps at its first deadline"),
    ("eb353e5", "session", "a ping without an answer is reported"),
];

fn files(release: Release) -> Vec<RecordingFile> {
    let texts = release.unpack("recordings", ".");
    let values = serde_json::Deserializer::from_slice(&texts).into_iter::<serde_json::Value>();
    values.map(|value| read(&value.unwrap().to_string()).expect("the file should be a valid recording")).collect()
}

#[test]
fn every_recording_loads_and_replays_with_same_effects() {
    let mut faults = Vec::new();
    for release in RELEASES.iter().copied() {
        let files = files(release);
        assert_eq!(files.len(), release.facts().recordings);
        let mut played = BTreeSet::new();
        let mut differing = BTreeSet::new();
        let changed = CHANGED.iter().filter(|(commit, ..)| *commit == release.commit);
        let changed: BTreeSet<&str> = changed.map(|(_, behavior, _)| *behavior).collect();
        for file in &files {
            let behavior = file.behavior.as_str();
            let mut fault = |what| faults.push(format!("{}, {} on {}: {what}", release.commit, file.path, file.node));
            match play(file) {
                Err(error) => fault(error),
                Ok(report) => {
                    played.extend((report.turns > 0).then_some(behavior));
                    match report.difference {
                        Some(difference) if changed.contains(behavior) => {
                            let last = file.first + report.turns as u64 - 1;
                            assert!(difference.starts_with(&format!("event {last} had other effects")), "{difference}");
                            differing.insert(behavior);
                        }
                        Some(difference) => fault(difference),
                        None => {}
                    }
                }
            }
        }
        let all = BEHAVIORS.iter().take(usize::from(release.format) + 1).flat_map(|names| names.split(", "));
        faults.extend(all.filter(|name| !played.contains(name)).map(|name| format!("{release:?}: no {name} played")));
        faults.extend(changed.difference(&differing).map(|name| format!("{release:?}: {name} has not changed")));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
