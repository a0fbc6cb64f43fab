//! Keeps a process's files accessible to its user after a restore on a host where that user has other IDs.
//!
//! Distributions number system users in installation order, so the same name often has another ID on a new server.

use std::{io, path::PathBuf};

use postroad_cluster::workload::record::ProgramSpec;
use postroad_copier::files::{About, Files as _, Kind, Place, Root};
use postroad_host::system::files::SystemFiles;
use serde::{Deserialize, Serialize};

use crate::workload::data::rights;

/// A process's `--user` and `--group`, and their IDs on one host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessAccount {
    user: String,
    group: Option<String>,
    user_id: u32,
    group_id: u32,
}

impl ProcessAccount {
    /// Looks up the program's account on this host. Returns `None` for containers, whose IDs come from their images,
    /// and if the program has no `--user` or that user does not exist. This call blocks.
    pub(super) fn find(program: &ProgramSpec) -> Option<Self> {
        if program.workload_kind().needs_engine() {
            return None;
        }
        let settings = &program.settings;
        let user = settings.user.clone()?;
        let (user_id, group_id) = rights::process_ids(settings).ok()?;
        Some(Self { user, group: settings.group.clone(), user_id, group_id })
    }

    /// Whether this is the same account as `old`, with other IDs. Files never go to another account, because a setuid
    /// file would then run with that account's privileges.
    fn is_renumbered(&self, old: &Self) -> bool {
        self.user == old.user && self.group == old.group && self != old
    }

    /// Changes the IDs of `old` to this account's IDs in the downloaded roots at `paths`. This call blocks.
    pub(super) fn take_files_of(&self, old: &Self, paths: &[PathBuf]) -> io::Result<()> {
        if !self.is_renumbered(old) {
            return Ok(());
        }
        for path in paths {
            self.take_root(old, &SystemFiles::new(None, vec![(String::new(), path.clone())])?)?;
        }
        Ok(())
    }

    /// Uses the copier's port, which follows no symbolic link, and restores the mode bits that `chown` clears.
    fn take_root(&self, old: &Self, files: &SystemFiles) -> io::Result<()> {
        let mut left = vec![Vec::new()];
        while let Some(path) = left.pop() {
            let place = Place { root: Root::Data(0), path: &path };
            let Some(about) = files.about(place)? else { continue };
            let user = if about.user == old.user_id { self.user_id } else { about.user };
            let group = if about.group == old.group_id { self.group_id } else { about.group };
            if user != about.user || group != about.group {
                files.describe(place, &About { user, group, ..about }, &files.attributes(place)?)?;
            }
            if about.kind == Kind::Directory {
                for (name, _) in files.list(place)? {
                    left.push(if path.is_empty() { name } else { [&path[..], b"/", &name[..]].concat() });
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, Permissions},
        os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink},
    };

    use super::*;

    fn account(user: &str, user_id: u32, group_id: u32) -> ProcessAccount {
        ProcessAccount { user: user.to_owned(), group: None, user_id, group_id }
    }

    #[test]
    fn only_the_same_account_gets_the_files_and_links_are_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path().canonicalize().unwrap();
        fs::create_dir_all(top.join("data/base")).unwrap();
        symlink(top.join("outside"), top.join("data/link")).unwrap();
        for name in ["outside", "data/base/program", "data/other"] {
            fs::write(top.join(name), "text").unwrap();
        }
        for name in ["outside", "data", "data/link", "data/base/program"] {
            // Only root can give files away.
            if lchown(top.join(name), Some(101), Some(104)).is_err() {
                return;
            }
        }
        lchown(top.join("data/other"), Some(7), Some(104)).unwrap();
        fs::set_permissions(top.join("data/base/program"), Permissions::from_mode(0o4755)).unwrap();
        let metadata = |name: &str| fs::symlink_metadata(top.join(name)).unwrap();
        let owner = |name: &str| (metadata(name).uid(), metadata(name).gid());

        let old = account("postgres", 101, 104);
        let paths = [top.join("data"), top.join("missing")];
        account("root", 0, 0).take_files_of(&old, &paths).unwrap();
        assert_eq!(owner("data"), (101, 104));
        account("postgres", 120, 130).take_files_of(&old, &paths).unwrap();
        assert_eq!(["data", "data/link", "data/base/program"].map(owner), [(120, 130); 3]);
        assert_eq!(["data/other", "outside"].map(owner), [(7, 130), (101, 104)]);
        assert_eq!(metadata("data/base/program").mode() & 0o7777, 0o4755);
    }
}
