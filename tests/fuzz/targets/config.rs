//! Fuzzes the configuration file. Any content must be either accepted or rejected with an error location.

use std::fs;

use postroad_host::config::{self, Sources};

/// Loads the data as a configuration file.
pub fn run(data: &[u8]) {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let file = directory.path().join("postroad.toml");
    fs::write(&file, data).expect("failed to write the temporary file");
    let sources = Sources { file: Some(file), root: true, ..Sources::default() };
    match config::load(&sources) {
        Ok(loaded) => assert!(loaded.settings.iter().all(|setting| !setting.origin.to_string().is_empty())),
        Err(failure) => assert!(!failure.message.is_empty() && failure.code.starts_with("CONFIG_")),
    }
}
