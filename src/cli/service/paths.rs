//! Resolves and checks paths from a service's point of view: in another working directory, after an update, and as
//! another user.

use std::{
    env,
    ffi::CString,
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown},
    path::{Component, Path, PathBuf},
};

use nix::unistd::{Gid, Uid, User, getgrouplist};
use postroad_host::output::errors::Failure;

/// Permission bits, in the position for "others".
pub(super) const READ: u32 = 0o4;
pub(super) const WRITE: u32 = 0o2;
pub(super) const EXECUTE: u32 = 0o1;

pub(super) fn failed(what: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::failed("SERVICE_FAILED", format!("could not {what} {}: {error}", path.display()))
}

/// Converts a path to the form that systemd requires: absolute, UTF-8 and without `..`. Symbolic links are kept,
/// because their targets may change.
pub(super) fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    let mut found = PathBuf::new();
    for part in
        std::path::absolute(path).map_err(|error| failed("resolve the absolute path of", path, &error))?.components()
    {
        if part == Component::ParentDir {
            found = found.canonicalize().unwrap_or(found);
            found.pop();
        } else {
            found.push(part);
        }
    }
    if found.to_str().is_none() {
        let message = format!("{} is not valid UTF-8, which systemd requires", found.display());
        return Err(Failure::usage(message).hint("Rename it, or use a symbolic link to it"));
    }
    Ok(found)
}

fn search(name: &Path) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?).map(|directory| directory.join(name)).find(|path| path.is_file())
}

pub(super) fn is_this_program(path: &Path) -> bool {
    path.canonicalize().is_ok_and(|path| env::current_exe().is_ok_and(|this| this == path))
}

/// Returns the path through which this binary was invoked, so that the unit follows changes to a symbolic link.
pub(super) fn program() -> Result<PathBuf, Failure> {
    let called = PathBuf::from(env::args_os().next().unwrap_or_default());
    let called = if called.components().count() > 1 { Some(called) } else { search(&called) };
    match called.filter(|path| is_this_program(path)) {
        Some(path) => absolute(&path),
        None => absolute(&env::current_exe().map_err(|error| failed("locate this binary", Path::new("."), &error))?),
    }
}

/// Returns the name or path that runs this binary from a shell.
pub(super) fn program_in_shell() -> Result<String, Failure> {
    const NAME: &str = "postroad";
    if search(Path::new(NAME)).is_some_and(|path| is_this_program(&path)) {
        return Ok(NAME.to_owned());
    }
    Ok(program()?.display().to_string())
}

/// The user account of a service.
pub(super) struct Account {
    pub(super) user: User,
    groups: Vec<Gid>,
}

impl Account {
    /// Looks up a user by name or uid.
    pub(super) fn find(name: &str) -> Option<Self> {
        let found = name.parse().map_or_else(|_| User::from_name(name), |id| User::from_uid(Uid::from_raw(id)));
        let user = found.ok()??;
        let groups = getgrouplist(&CString::new(user.name.as_str()).ok()?, user.gid).ok()?;
        Some(Self { user, groups })
    }

    /// Returns the path or parent directory whose mode denies this user the `access` access. ACLs, which may allow
    /// more, are ignored.
    pub(super) fn find_inaccessible(&self, path: &Path, access: u32) -> Option<PathBuf> {
        let denies = |path: &Path, access: u32| {
            let Ok(found) = fs::metadata(path) else { return false };
            let is_member = self.groups.contains(&Gid::from_raw(found.gid()));
            let shift = match (found.uid() == self.user.uid.as_raw(), is_member) {
                (true, _) => 6,
                (false, true) => 3,
                (false, false) => 0,
            };
            (found.mode() >> shift) & access != access
        };
        if self.user.uid.is_root() {
            return None;
        }
        let resolved = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let mut above = path.ancestors().skip(1).chain(resolved.ancestors().skip(1));
        above.find(|directory| denies(directory, EXECUTE)).or(denies(path, access).then_some(path)).map(Path::to_owned)
    }

    /// Creates a directory that only this user can access.
    pub(super) fn make_directory(&self, path: &Path) -> io::Result<()> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::DirBuilder::new().mode(0o700).create(path)?;
        lchown(path, Some(self.user.uid.as_raw()), Some(self.user.gid.as_raw())).inspect_err(|_| {
            // Remove the directory, or the next attempt would assume that it has the right owner.
            let _ = fs::remove_dir(path);
        })
    }
}
