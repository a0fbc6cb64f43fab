//! Finds symbolic links that point outside their root. A copy includes such a link, but not its target.

use serde::{Deserialize, Serialize};

use crate::{
    limits::{LINK_TEXT_CHARS_MAX, OUTWARD_LINKS_MAX},
    operation::Key,
};

/// Links into these directories are ignored. They point to programs, settings or sockets that each host or image
/// provides.
const SYSTEM_TREES: [&str; 12] =
    ["/bin", "/dev", "/etc", "/lib", "/lib64", "/proc", "/run", "/sbin", "/sys", "/tmp", "/usr", "/var/run"];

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

fn escapes_root(path: &[u8], target: &[u8]) -> bool {
    if target.starts_with(b"/") {
        let is_in = |tree: &&str| target.strip_prefix(tree.as_bytes()).is_some_and(|rest| rest.starts_with(b"/"));
        return !SYSTEM_TREES.iter().any(is_in);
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
        ] {
            assert_eq!(escapes_root(path.as_bytes(), target.as_bytes()), expected, "{path} -> {target}");
        }
    }
}
