//! Tests that all data stored by earlier releases can still be read. `tests/fixtures/README.md` describes the data.
//!
//! Nodes start from that data in a simulation whose clocks are set to the day on which it was created. These tests
//! therefore depend neither on the current date nor on this machine's ports.

mod nodes;
mod recordings;
mod state;

use std::{collections::BTreeMap, fs, path::PathBuf, process::Command};

use serde::Deserialize;

/// An earlier release that has fixtures.
#[derive(Clone, Copy, Debug)]
struct Release {
    commit: &'static str,
    format: u8,
}

const RELEASES: &[Release] = &[
    Release { commit: "af87fb28", format: 5 },
    Release { commit: "154e8255", format: 4 },
    Release { commit: "982b678", format: 3 },
    Release { commit: "28d9111", format: 2 },
    Release { commit: "ce361c7", format: 1 },
    Release { commit: "eb353e5", format: 0 },
];

/// The metadata that `make.py` recorded alongside the data.
#[derive(Deserialize)]
struct Facts {
    made_ms: i64,
    passphrase: String,
    fingerprint: String,
    tokens: BTreeMap<String, String>,
    recordings: usize,
}

impl Release {
    fn path(self, file: &str) -> PathBuf {
        [env!("CARGO_MANIFEST_DIR"), "../tests/fixtures", self.commit, file].iter().collect()
    }

    fn read(self, file: &str) -> Vec<u8> {
        fs::read(self.path(file)).unwrap_or_else(|error| panic!("{file} of {self:?}: {error}"))
    }

    fn facts(self) -> Facts {
        serde_json::from_slice(&self.read("facts.json")).unwrap()
    }

    /// Extracts a file from an archive. For a directory, returns the concatenation of all its files.
    fn unpack(self, archive: &str, member: &str) -> Vec<u8> {
        let archive = self.path(&format!("{archive}.tar.gz"));
        let output = Command::new("tar").arg("-xzOf").arg(&archive).arg(member).output().expect("tar runs");
        assert!(output.status.success(), "{}: {}", archive.display(), String::from_utf8_lossy(&output.stderr));
        output.stdout
    }
}

#[test]
fn every_release_with_fixtures_is_tested() {
    let entries = fs::read_dir(RELEASES[0].path("..")).unwrap().map(|entry| entry.unwrap().path());
    for directory in entries.filter(|path| path.is_dir()) {
        assert!(RELEASES.iter().any(|release| directory.ends_with(release.commit)), "{}", directory.display());
    }
}
