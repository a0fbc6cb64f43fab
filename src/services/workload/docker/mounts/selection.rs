//! Selects the local files that a `config` mount deploys. Git repositories and environment files are left out, because
//! they contain secrets, and a web server would publish them.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    io,
    path::{Path, PathBuf},
};

use super::archive::{self, Entry, FILES_BYTES_MAX};

/// The endings of files that document the variables and have no real values, such as `.env.example`.
const TEMPLATES: [&str; 4] = ["dist", "example", "sample", "template"];

/// The files of a `config` mount.
#[derive(Debug)]
pub struct Selection {
    pub(crate) root: PathBuf,
    pub(crate) entries: Vec<Entry>,
    /// The environment files that were left out, relative to the mount.
    pub omitted: Vec<PathBuf>,
}

impl Selection {
    /// Lists the files at or below `root`. The relative paths in `included` are never left out.
    ///
    /// # Errors
    /// Fails if a directory cannot be read, or with [`io::ErrorKind::FileTooLarge`] if the files exceed 1 GiB.
    pub fn read(root: &Path, included: &BTreeSet<PathBuf>) -> io::Result<Self> {
        let mut omitted = Vec::new();
        let entries = archive::walk_all(root, FILES_BYTES_MAX, &mut |(relative, metadata)| {
            let name = relative.file_name().and_then(OsStr::to_str).unwrap_or_default();
            let is_environment = !metadata.is_dir() && is_environment_file(name);
            if !is_environment && name != ".git" || included.iter().any(|path| path.starts_with(relative)) {
                return false;
            }
            if is_environment {
                omitted.push(relative.clone());
            }
            true
        })?;
        Ok(Self { root: root.to_owned(), entries, omitted })
    }

    /// Adds an empty directory for each of these relative paths that is missing. An engine cannot create a mount point
    /// inside a read-only mount.
    pub fn add_mount_points(&mut self, mount_points: &BTreeSet<PathBuf>) {
        let root = self.entries[0].1.clone();
        for mount_point in mount_points {
            let mut parents_first: Vec<&Path> = mount_point.ancestors().collect();
            parents_first.reverse();
            for path in parents_first {
                match self.entries.iter().find(|(relative, _)| relative == path) {
                    Some((_, metadata)) if metadata.is_dir() => {}
                    Some(_) => break,
                    None => self.entries.push((path.to_owned(), root.clone())),
                }
            }
        }
    }

    /// Returns the relative paths of the files and symlinks. A mount of a single file has none.
    pub fn names(&self) -> BTreeSet<String> {
        let files = self.entries.iter().skip(1).filter(|(_, metadata)| !metadata.is_dir());
        files.map(|(relative, _)| relative.to_string_lossy().into_owned()).collect()
    }

    /// Returns the Base64-encoded archive to store in a definition, or `None` if the files are too large for that.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn for_definition(&self) -> io::Result<Option<String>> {
        if self.entries.iter().map(archive::charged_bytes).sum::<u64>() > archive::DEFINITION_BYTES_MAX {
            return Ok(None);
        }
        archive::encode(&self.root, &self.entries).map(Some)
    }
}

fn is_environment_file(name: &str) -> bool {
    let ending = name.rsplit_once('.').map_or("", |(_, ending)| ending);
    ending == "env" || name.starts_with(".env.") && !TEMPLATES.contains(&ending)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn missing_mount_points_become_empty_directories() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("page"), "").unwrap();
        let mut selection = Selection::read(root.path(), &BTreeSet::new()).unwrap();
        selection.add_mount_points(&["", "page", "page/below", "var/uploads"].map(PathBuf::from).into());
        let paths: Vec<_> =
            selection.entries.iter().map(|(path, about)| (path.to_str().unwrap(), about.is_dir())).collect();
        assert_eq!(paths, [("", true), ("page", false), ("var", true), ("var/uploads", true)]);
        assert!(selection.for_definition().unwrap().is_some());
    }

    #[test]
    fn repositories_and_environment_files_are_left_out_unless_included() {
        let root = tempfile::tempdir().unwrap();
        let all = ".env .env.example .env.local .git/config .gitignore env lib/.git venv/.env/python web.env";
        for name in all.split(' ') {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        for (included, names, omitted) in [
            ("", ".env.example .gitignore env venv/.env/python", ".env .env.local web.env"),
            (".env .git/config", ".env .env.example .git/config .gitignore env venv/.env/python", ".env.local web.env"),
        ] {
            let included = included.split_whitespace().map(PathBuf::from).collect();
            let selection = Selection::read(root.path(), &included).unwrap();
            assert_eq!(Vec::from_iter(selection.names()).join(" "), names);
            assert_eq!(selection.omitted, omitted.split(' ').map(Path::new).collect::<Vec<_>>());
        }
        let by_name = Selection::read(&root.path().join(".env"), &BTreeSet::new()).unwrap();
        assert_eq!((by_name.entries.len(), by_name.omitted.len()), (1, 0));
    }

    #[test]
    fn files_above_the_limit_are_rejected() {
        let root = tempfile::tempdir().unwrap();
        fs::File::create(root.path().join("video")).unwrap().set_len(FILES_BYTES_MAX).unwrap();
        assert_eq!(Selection::read(root.path(), &BTreeSet::new()).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
