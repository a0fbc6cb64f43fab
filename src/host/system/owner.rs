//! Lets root work in a data directory that belongs to a service user.
//!
//! Root switches to that user, so that the node can read every new file and a symbolic link planted by the user cannot
//! exploit root's privileges.

use std::{
    ffi::CString,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{self, Path},
};

use nix::unistd::{self, Gid, Uid, User};
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, configure_capability_in_ambient_set, set_capabilities,
    set_keep_capabilities,
};

use super::{disk::DiskError, systemd};

struct Owner {
    user: Uid,
    group: Gid,
    groups: Vec<Gid>,
}

impl Owner {
    /// Returns the directory's owner if this process is root and only root could have assigned that owner. Anyone can
    /// create a directory in `/tmp`, and must not be able to obtain a node's keys that way.
    fn from_directory(data: &Path) -> Option<Self> {
        let found = fs::metadata(data).ok().filter(|found| found.is_dir() && found.uid() != 0)?;
        let is_root_owned = |above: &Path| {
            fs::metadata(above).is_ok_and(|metadata| metadata.uid() == 0 && metadata.mode() & 0o022 == 0)
        };
        let paths = [path::absolute(data).ok()?, data.canonicalize().ok()?];
        if !Uid::effective().is_root() || !paths.iter().flat_map(|path| path.ancestors().skip(1)).all(is_root_owned) {
            return None;
        }
        let user = Uid::from_raw(found.uid());
        let account = User::from_uid(user).ok().flatten();
        let group = account.as_ref().map_or(Gid::from_raw(found.gid()), |account| account.gid);
        let groups = account.and_then(|account| unistd::getgrouplist(&CString::new(account.name).ok()?, group).ok());
        Some(Self { user, group, groups: groups.unwrap_or_default() })
    }
}

fn failed(data: &Path, error: impl Into<io::Error>) -> DiskError {
    DiskError::System { tried: "act as the owner of", path: data.to_owned(), error: error.into() }
}

/// The whole process acts as the owner of a data directory until this is dropped.
#[derive(Debug)]
#[must_use = "the process is root again once this is dropped"]
pub struct AsOwner {
    group: Gid,
    groups: Vec<Gid>,
}

impl Drop for AsOwner {
    fn drop(&mut self) {
        // The saved user ID is still root, which permits all three calls. A failure would only leave fewer privileges.
        let _ = unistd::seteuid(Uid::from_raw(0));
        let _ = unistd::setegid(self.group);
        let _ = unistd::setgroups(&self.groups);
    }
}

/// Temporarily switches to the owner of the data directory, for a short-lived command. Does nothing unless the process
/// is root and the directory belongs to another user.
///
/// # Errors
/// Fails if the user cannot be changed.
pub fn act_as(data: &Path) -> Result<Option<AsOwner>, DiskError> {
    let Some(owner) = Owner::from_directory(data) else { return Ok(None) };
    let change = || -> nix::Result<AsOwner> {
        let before = AsOwner { group: Gid::effective(), groups: unistd::getgroups()? };
        unistd::setgroups(&owner.groups)?;
        unistd::setegid(owner.group)?;
        unistd::seteuid(owner.user)?;
        Ok(before)
    };
    change().map(Some).map_err(|error| failed(data, error))
}

/// Permanently switches a node to the owner of the data directory, because a node starts other programs. Keeps the two
/// capabilities that its systemd unit would grant. Call this before starting threads, because only this thread and
/// later threads get the capabilities.
///
/// # Errors
/// Fails if the user cannot be changed.
pub fn run_as(data: &Path) -> Result<(), DiskError> {
    // A service runs as the user that its unit names, or not at all.
    let Some(owner) = Owner::from_directory(data) else { return Ok(()) };
    if systemd::is_service() {
        return Ok(());
    }
    let change = || -> io::Result<()> {
        let kept = capabilities(None)?.permitted & (CapabilitySet::NET_ADMIN | CapabilitySet::NET_BIND_SERVICE);
        set_keep_capabilities(true)?;
        unistd::setgroups(&owner.groups)?;
        unistd::setgid(owner.group)?;
        unistd::setuid(owner.user)?;
        let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
        Ok(set_capabilities(None, sets)?)
    };
    change().map_err(|error| failed(data, error))?;
    tracing::info!(user = owner.user.as_raw(), "running as the owner of the data directory instead of root");
    Ok(())
}

/// Lets programs that this thread executes inherit its capabilities, after [`run_as`] has changed the user.
///
/// # Errors
/// Fails if the capabilities cannot be changed.
pub fn pass_on_capabilities() -> io::Result<()> {
    let sets = capabilities(None)?;
    set_capabilities(None, CapabilitySets { inheritable: sets.permitted, ..sets })?;
    sets.permitted.iter().try_for_each(|capability| Ok(configure_capability_in_ambient_set(capability, true)?))
}

/// Undoes [`pass_on_capabilities`] in a process that inherited them. Call this before starting threads.
///
/// # Errors
/// Fails if the capabilities cannot be changed.
pub fn withhold_capabilities() -> io::Result<()> {
    // The kernel drops any ambient capability that is not inheritable.
    Ok(set_capabilities(None, CapabilitySets { inheritable: CapabilitySet::empty(), ..capabilities(None)? })?)
}
