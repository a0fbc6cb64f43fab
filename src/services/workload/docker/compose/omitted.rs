//! Finds the files that plain `docker compose` would read in addition to the files that a command was given.

use std::path::{Path, PathBuf};

/// The environment variable that replaces the default files.
pub(super) const FILE_LIST: &str = "COMPOSE_FILE";

/// The default file names, in Compose's order of preference. It reads one file from each list.
const BASES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// Returns the default files that are missing from `given`. `file_list` is the value of [`FILE_LIST`].
///
/// The result is empty if any other file is given, such as `compose.prod.yaml`. Compose would then need `--file`, which
/// also disables its defaults.
pub(super) fn find(given: &[PathBuf], file_list: &str) -> Vec<PathBuf> {
    let Some(directory) = given.first().and_then(|file| file.parent()) else { return Vec::new() };
    let first_existing =
        |names: [&str; 4]| names.into_iter().map(|name| directory.join(name)).find(|file| file.is_file());
    let mut defaults: Vec<PathBuf> = if file_list.is_empty() {
        [BASES, OVERRIDES].into_iter().filter_map(first_existing).collect()
    } else {
        file_list.split(':').map(|name| directory.join(name)).filter(|file| file.is_file()).collect()
    };
    if !given.iter().all(|file| contains(&defaults, file)) {
        return Vec::new();
    }
    defaults.retain(|file| !contains(given, file));
    defaults
}

fn contains(files: &[PathBuf], file: &Path) -> bool {
    let Ok(file) = file.canonicalize() else { return false };
    files.iter().any(|other| other.canonicalize().is_ok_and(|other| other == file))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn finds_default_files_that_were_not_given() {
        let directory = TempDir::new().unwrap();
        let paths = |names: &str| names.split_whitespace().map(|name| directory.path().join(name)).collect::<Vec<_>>();
        for file in paths("compose.yaml docker-compose.override.yml prod.yaml") {
            fs::write(file, "").unwrap();
        }
        for (given, file_list, expected) in [
            ("compose.yaml", "", "docker-compose.override.yml"),
            ("compose.yaml ./docker-compose.override.yml", "", ""),
            ("compose.yaml prod.yaml", "", ""),
            ("prod.yaml", "", ""),
            ("compose.yaml", "compose.yaml:prod.yaml:missing.yaml", "prod.yaml"),
            ("compose.yaml", "compose.yaml", ""),
            ("compose.yaml", "prod.yaml", ""),
        ] {
            assert_eq!(find(&paths(given), file_list), paths(expected), "{given}, {file_list}");
        }
    }
}
