//! Opens a directory that the operator specified, so that a restore writes there instead of overwriting the data.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use postroad_actors::ports::data::DataRequest;
use postroad_copier::{Error, files::Files};
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::{
    LocatedRoot, SystemData, fitness, layout, make_directory, on_disk, overflow::OverflowFiles, staging::Disks,
};

/// The maximum number of empty directories that the target may already contain. An earlier attempt leaves the roots'
/// parent directories behind.
const EMPTY_DIRECTORIES_MAX: usize = 1_000;

fn refusal(directory: &str, reason: &str) -> Error {
    Error::Unsound(format!("{directory} {reason}"))
}

fn cannot_write(directory: &str, error: &io::Error, user: Option<u32>) -> Error {
    let advice = match (error.kind(), user) {
        (io::ErrorKind::ReadOnlyFilesystem, _) => {
            "Choose another directory, or add this one to ReadWritePaths= in the node's systemd unit".to_owned()
        }
        (io::ErrorKind::PermissionDenied, Some(user)) => {
            format!(
                "Choose a directory that user {user} can write to, because workload.users restricts the node to that \
                 user"
            )
        }
        _ => "Choose a directory that the node's user can write to".to_owned(),
    };
    refusal(directory, &format!("is not writable: {error}. {advice}"))
}

/// Lists `top` and all directories under it, parents first. Returns `None` if it finds anything else, or too many.
fn empty_directories(top: &Path) -> io::Result<Option<Vec<PathBuf>>> {
    let mut all = vec![top.to_owned()];
    let mut next = 0;
    while let Some(directory) = all.get(next).cloned() {
        next += 1;
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            if !entry.file_type()?.is_dir() || all.len() > EMPTY_DIRECTORIES_MAX {
                return Ok(None);
            }
            // A new file system has this directory, which only root may read.
            if directory != top || entry.file_name() != "lost+found" {
                all.push(entry.path());
            }
        }
    }
    Ok(Some(all))
}

/// Creates the roots' parent directories, and ensures that the roots themselves do not exist. Returns `false` if `top`
/// contains files.
///
/// `top` and the directories below it get mode 0700. The restored files may have permissive modes, and may have relied
/// on restrictive parent directories in their original location.
fn prepare(top: &Path, roots: &[PathBuf]) -> io::Result<bool> {
    let make_private = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
    if let Some(parent) = top.parent() {
        make_directory(parent, 0o755)?;
    }
    if top.exists() && !top.is_dir() {
        return Ok(false);
    }
    make_private(top)?;
    accessat(CWD, top, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)?;
    let Some(existing) = empty_directories(top)? else { return Ok(false) };
    for directory in existing.iter().rev() {
        if roots.iter().any(|root| directory.starts_with(root)) {
            fs::remove_dir(directory)?;
        }
    }
    for parent in roots.iter().filter_map(|root| root.parent()) {
        make_private(parent)?;
    }
    Ok(true)
}

/// Checks that a restore may write to `directory`, and returns it with symbolic links resolved. `data` holds the
/// workload's own roots.
fn check_restore_target(directory: &str, node: &Path, data: &[LocatedRoot]) -> Result<PathBuf, Error> {
    let refuse =
        |reason: &str| Err(refusal(directory, &format!("{reason}. Choose another directory, such as /srv/restored")));
    if !directory.starts_with('/') || directory.split('/').any(|part| part == "..") {
        return refuse("must be an absolute path and must not contain \"..\"");
    }
    if fitness::is_hidden_by_unit(Path::new(directory)) {
        return refuse("is hidden from the node by ProtectHome= or PrivateTmp= in its systemd unit");
    }
    let top = fitness::resolve(Path::new(directory)).map_err(|error| cannot_write(directory, &error, None))?;
    let overlaps = |other: &Path| top.starts_with(other) || other.starts_with(&top);
    if fitness::is_system(&top) {
        return refuse("is a system directory");
    }
    if overlaps(node) {
        return refuse(&format!("overlaps {}, which holds the node's own keys and state", node.display()));
    }
    if let Some(found) = data.iter().find(|found| overlaps(&found.path)) {
        return refuse(&format!("overlaps {}, which holds the workload's data", found.root));
    }
    Ok(top)
}

impl SystemData {
    pub(super) async fn open_directory_now(
        &self,
        request: DataRequest,
        directory: String,
    ) -> Result<Arc<dyn Files>, Error> {
        self.require_host()?;
        let DataRequest { workload, roots, program, .. } = request;
        let user = self.user_for(&program).await?;
        let relative_paths = layout::relative_paths(&roots)?;
        let mut data = Vec::new();
        for root in &roots {
            // Ignore errors, because a broken engine or data disk may be the reason for this restore.
            if let Ok(found) = self.find(&workload, root).await {
                data.push(found);
            }
        }
        let node = self.node.clone();
        let rights = user.clone();
        let mut disks = Disks { node: node.clone(), workload: workload.clone(), paths: Vec::new() };
        disks.paths.extend(data.iter().map(|found| found.path.clone()));
        let prepare_directory = move || -> Result<(PathBuf, Vec<PathBuf>), Error> {
            let top = check_restore_target(&directory, &node, &data)?;
            let paths: Vec<PathBuf> = relative_paths.iter().map(|path| top.join(path)).collect();
            let prepared = match &rights {
                Some(user) => user.act(|| prepare(&top, &paths)),
                None => prepare(&top, &paths),
            };
            match prepared {
                Ok(true) => Ok((top, paths)),
                Ok(false) => Err(refusal(&directory, "is not empty. Choose a new or empty directory")),
                Err(error) => Err(cannot_write(&directory, &error, rights.map(|user| user.user))),
            }
        };
        let (top, paths) = on_disk(move || Ok(prepare_directory())).await??;
        disks.paths.push(top);
        let own = self.own_path(workload.as_str());
        let files = self.files(Some(own.clone()), LocatedRoot::at(roots, paths), user).await?;
        Ok(OverflowFiles::wrap(files, &own, disks, Vec::new()))
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::data::DataRoot;

    use super::*;

    #[test]
    fn retry_removes_empty_roots_but_fails_if_files_exist() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path().join("new/restored");
        let roots = [top.join("volumes/db"), top.join("srv/shop/uploads")];
        assert!(prepare(&top, &roots).unwrap());
        fs::create_dir_all(roots[0].join("base")).unwrap();
        assert!(prepare(&top, &roots).unwrap());
        assert!(roots.iter().all(|root| !root.exists() && root.parent().unwrap().is_dir()));

        let file = top.join("srv/notes");
        fs::write(&file, "mine").unwrap();
        assert!(!prepare(&top, &roots).unwrap());
        assert!(!prepare(&file, &[]).unwrap());
        assert_eq!(fs::read_to_string(file).unwrap(), "mine");
    }

    #[test]
    fn rejects_restore_into_system_node_or_data_directories() {
        let data = LocatedRoot::at(vec![DataRoot::of_path("/harbour/shop")], vec![PathBuf::from("/harbour/shop")]);
        let check = |directory: &str| check_restore_target(directory, Path::new("/harbour/node"), &data);
        assert_eq!(check("/harbour/restored/"), Ok(PathBuf::from("/harbour/restored")));
        for (directory, reason) in [
            ("restored", "absolute"),
            ("/harbour/../etc", "absolute"),
            ("/", "system"),
            ("/etc/systemd/new", "system"),
            ("/harbour/node/new", "keys"),
            ("/harbour/shop/old", "workload's data"),
        ] {
            assert!(check(directory).unwrap_err().to_string().contains(reason), "{directory}");
        }
    }
}
