//! Lays out a workload's roots under a single directory, for a staging copy or for a restore into a directory.

use std::path::{Component, Path, PathBuf};

use postroad_cluster::workload::data::DataRoot;
use postroad_copier::Error;

const VOLUMES: &str = "volumes";

/// Strips a path's leading slash. Returns `None` unless joining the result to a directory leads strictly inside that
/// directory.
pub(super) fn below(path: &str) -> Option<PathBuf> {
    let parts = Path::new(path.trim_start_matches('/')).components();
    let is_plain = parts.clone().all(|part| matches!(part, Component::Normal(_)));
    let below: PathBuf = parts.collect();
    (is_plain && !below.as_os_str().is_empty()).then_some(below)
}

/// Returns the relative path of each root. A volume becomes `volumes/NAME`, and a path stays the same.
///
/// A workload's roots are never nested, so only the `volumes` directory can collide with a path. In that case it gets
/// another name.
pub(super) fn relative_paths(roots: &[DataRoot]) -> Result<Vec<PathBuf>, Error> {
    let is_taken = |name: &str| {
        let top = Path::new("/").join(name);
        roots.iter().any(|root| matches!(root, DataRoot::Path(path) if Path::new(path).starts_with(&top)))
    };
    let mut volumes = VOLUMES.to_owned();
    while is_taken(&volumes) {
        volumes.push('_');
    }
    let relative_path = |root: &DataRoot| {
        let relative = match root {
            DataRoot::Volume(name) if name.is_empty() || name.contains('/') => None,
            DataRoot::Volume(name) => below(name).map(|name| Path::new(&volumes).join(name)),
            DataRoot::Path(path) => below(path),
        };
        relative.ok_or_else(|| {
            Error::Unsound(format!("{root} cannot be stored under a directory. Use a path without \"..\""))
        })
    };
    roots.iter().map(relative_path).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_locations_never_collide_with_paths() {
        let volume = DataRoot::Volume("db".to_owned());
        for (path, expected) in [
            ("/srv/up, loads", ["volumes/db", "srv/up, loads"]),
            ("/volumes/db", ["volumes_/db", "volumes/db"]),
            ("/volumes-old", ["volumes/db", "volumes-old"]),
        ] {
            assert_eq!(
                relative_paths(&[volume.clone(), DataRoot::of_path(path)]).unwrap(),
                expected.map(PathBuf::from)
            );
        }
    }

    #[test]
    fn locations_cannot_escape_their_directory() {
        for path in ["", "/", "..", "/srv/../../etc", "./"] {
            assert_eq!(below(path), None, "{path}");
        }
        for name in ["", "..", "a/b"] {
            assert!(relative_paths(&[DataRoot::Volume(name.to_owned())]).is_err(), "{name}");
        }
    }
}
