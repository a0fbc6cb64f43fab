//! Finds symbolic links that point outside their root. A copy includes such a link, but not its target.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::{
    index::Index,
    limits::{LINK_TEXT_CHARS_MAX, OUTWARD_LINKS_MAX},
    operation::{Key, Shape},
};

/// Links into these directories are ignored. They point to programs, settings or sockets that each host or image
/// provides.
const SYSTEM_TREES: [&str; 12] =
    ["/bin", "/dev", "/etc", "/lib", "/lib64", "/proc", "/run", "/sbin", "/sys", "/tmp", "/usr", "/var/run"];

/// The directories of `/usr/local` that hold programs and settings. Others, such as `pgsql`, often hold data.
const LOCAL_SYSTEM_TREES: [&str; 8] = ["bin", "etc", "include", "lib", "lib64", "libexec", "sbin", "share"];

/// Where removable disks are mounted.
const MEDIA_TREES: [&str; 2] = ["/run/media", "/var/run/media"];

/// Whether a link points to something that each host or image provides, and not to data. `path` is the link's path
/// within its root.
#[doc(hidden)]
#[must_use]
pub fn is_system_link(path: &str, target: &str) -> bool {
    // PostgreSQL cannot start without the targets of these links, wherever they are.
    let mut names = path.rsplit('/');
    if matches!(names.next(), Some("pg_wal" | "pg_xlog")) || names.next() == Some("pg_tblspc") {
        return false;
    }
    let target = Path::new(target);
    if let Ok(below) = target.strip_prefix("/usr/local") {
        return LOCAL_SYSTEM_TREES.iter().any(|tree| below.starts_with(tree));
    }
    let is_in = |tree: &&str| target.starts_with(tree);
    SYSTEM_TREES.iter().any(is_in) && !MEDIA_TREES.iter().any(is_in)
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutwardLink {
    /// The index of the link's root.
    pub root: usize,
    /// The link's path within that root.
    pub path: String,
    pub target: String,
}

/// Collects the first outward links found, with only a few for each target directory.
#[derive(Default)]
pub(crate) struct OutwardLinks(pub(crate) Vec<OutwardLink>);

impl OutwardLinks {
    pub(crate) fn check_link(&mut self, key: &Key, target: &[u8]) {
        if self.0.len() >= OUTWARD_LINKS_MAX || !escapes_root(&key.path, target) {
            return;
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).chars().take(LINK_TEXT_CHARS_MAX).collect();
        let link = OutwardLink { root: key.root, path: text(&key.path), target: text(target) };
        // Limit the links per target directory, so that many harmless links cannot crowd out one that matters.
        let directory = |link: &OutwardLink| link.target.rsplit_once('/').map(|(directory, _)| directory.to_owned());
        let siblings = self.0.iter().filter(|known| known.root == link.root && directory(known) == directory(&link));
        if siblings.count() < OUTWARD_LINKS_MAX / 8 {
            self.0.push(link);
        }
    }
}

pub(crate) fn find_outward_links(index: &Index) -> Vec<OutwardLink> {
    let mut links = OutwardLinks::default();
    for (key, entry) in &index.entries {
        if let Shape::Symlink { target } = &entry.item.shape {
            links.check_link(key, target);
        }
    }
    links.0
}

fn escapes_root(path: &[u8], target: &[u8]) -> bool {
    if target.starts_with(b"/") {
        return !is_system_link(&String::from_utf8_lossy(path), &String::from_utf8_lossy(target));
    }
    let mut depth = path.split(|byte| *byte == b'/').count() - 1;
    for name in target.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." if depth == 0 => return true,
            b".." => depth -= 1,
            _ => depth += 1,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_symlinks_that_escape_their_root() {
        for (path, target, expected) in [
            ("pg_wal", "/mnt/fast/wal", true),
            ("pg_wal", "../wal", true),
            ("pg_tblspc/16385", "../../space", true),
            ("a/b", "../c/../d", false),
            ("current", "releases/7", false),
            ("mysql.sock", "/var/run/mysqld/mysqld.sock", false),
            ("venv/bin/python", "/usr/bin/python3", false),
            ("wal", "/usrdata/wal", true),
            ("venv/bin/python", "/usr/local/bin/python3", false),
            ("wal", "/usr/local/pgsql/wal", true),
            ("logs", "/usr/local/var/lib/mysql", true),
            ("uploads", "/run/media/disk/uploads", true),
            ("main/pg_wal", "/dev/shm/wal", true),
            ("main/pg_tblspc/16385", "/usr/space", true),
        ] {
            assert_eq!(escapes_root(path.as_bytes(), target.as_bytes()), expected, "{path} -> {target}");
        }
    }
}
