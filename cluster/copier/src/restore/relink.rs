//! Keeps the symbolic links of a restore into another directory from leading back into the live data.
//!
//! PostgreSQL links to its write-ahead log and its tablespaces by absolute path. A server that is started on the
//! restored files would follow those links, and overwrite the files of the running database.

use std::{
    ffi::OsStr,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    path::{Component, Path, PathBuf},
};

use crate::{index::Index, operation::Shape};

/// Makes each absolute link into one of the roots relative. `roots` holds the absolute path of each root.
pub(super) fn make_relative(index: &mut Index, roots: &[String]) {
    for (key, entry) in &mut index.entries {
        let Shape::Symlink { target } = &mut entry.item.shape else { continue };
        let Some(root) = roots.get(key.root) else { continue };
        let link = Path::new(root).join(OsStr::from_bytes(&key.path));
        if let Some(relative) = relative_target(&link, Path::new(OsStr::from_bytes(target)), roots) {
            *target = relative.into_os_string().into_vec();
        }
    }
}

/// Returns the shortest path from the link to its target, or `None` if the link must stay as it is.
fn relative_target(link: &Path, target: &Path, roots: &[String]) -> Option<PathBuf> {
    if !link.is_absolute() || !target.is_absolute() {
        return None;
    }
    let mut resolved = PathBuf::new();
    for component in target.components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
        }
    }
    if !roots.iter().any(|root| resolved.starts_with(root)) {
        return None;
    }
    let mut relative = PathBuf::new();
    for directory in link.parent()?.ancestors() {
        if let Ok(below) = resolved.strip_prefix(directory) {
            relative.extend(below);
            break;
        }
        relative.push("..");
    }
    if relative.as_os_str().is_empty() {
        relative.push(".");
    }
    Some(relative)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_links_into_the_data_become_relative() {
        let roots = ["/srv/pg", "/srv/wal", "/mnt/fast"].map(str::to_owned);
        for (link, target, expected) in [
            ("/srv/pg/pg_wal", "/srv/wal", Some("../wal")),
            ("/srv/pg/pg_wal", "/srv/pg/../wal/", Some("../wal")),
            ("/srv/pg/pg_tblspc/16384", "/mnt/fast/tables", Some("../../../mnt/fast/tables")),
            ("/srv/pg/current", "/srv/pg/15/main", Some("15/main")),
            ("/srv/pg/top", "/srv/pg", Some(".")),
            ("/srv/pg/pg_wal", "../wal", None),
            ("/srv/pg/pg_wal", "/srv/walrus", None),
            ("/srv/pg/server.key", "/etc/ssl/private/server.key", None),
        ] {
            let relative = relative_target(Path::new(link), Path::new(target), &roots);
            assert_eq!(relative.as_deref().and_then(Path::to_str), expected, "{link} -> {target}");
        }
    }
}
