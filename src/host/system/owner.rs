//! Lets root work in a data directory that belongs to a service's user.
//!
//! Root acts as that user there. The node can then read every new file, and a symbolic link that the user has put into
//! the directory gains nothing of root's rights.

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
    /// The owner of the directory, if this process is root and only root can have given the directory away. Anybody can
    /// make a directory in `/tmp`, and must not get a node's keys by that.
    fn of(data: &Path) -> Option<Self> {
        let found = fs::metadata(data).ok().filter(|found| found.is_dir() && found.uid() != 0)?;
        let is_roots = |above: &Path| {
            fs::metadata(above).is_ok_and(|metadata| metadata.uid() == 0 && metadata.mode() & 0o022 == 0)
        };
        let ways = [path::absolute(data).ok()?, data.canonicalize().ok()?];
        if !Uid::effective().is_root() || !ways.iter().flat_map(|way| way.ancestors().skip(1)).all(is_roots) {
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
        // The saved user is still root, which allows all three. A failure would only leave fewer rights.
        let _ = unistd::seteuid(Uid::from_raw(0));
        let _ = unistd::setegid(self.group);
        let _ = unistd::setgroups(&self.groups);
    }
}

/// For a command that opens the data directory and then ends. Nothing changes unless root meets another user's directory.
///
/// # Errors
/// When the system refuses the change of user.
pub fn act_as(data: &Path) -> Result<Option<AsOwner>, DiskError> {
    let Some(owner) = Owner::of(data) else { return Ok(None) };
    let change = || -> nix::Result<AsOwner> {
        let before = AsOwner { group: Gid::effective(), groups: unistd::getgroups()? };
        unistd::setgroups(&owner.groups)?;
        unistd::setegid(owner.group)?;
        unistd::seteuid(owner.user)?;
        Ok(before)
    };
    change().map(Some).map_err(|error| failed(data, error))
}

/// The same for a node, and for good, since it starts other programs. It keeps the two capabilities that its unit would
/// give it. Call this before starting threads: only this thread and later ones have them.
///
/// # Errors
/// When the system refuses the change of user.
pub fn run_as(data: &Path) -> Result<(), DiskError> {
    // A service runs as the user that its unit names, or not at all.
    let Some(owner) = Owner::of(data) else { return Ok(()) };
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

/// After [`run_as`] has changed the user: lets the programs that this thread executes keep its capabilities.
///
/// # Errors
/// When the system refuses.
pub fn pass_on_capabilities() -> io::Result<()> {
    let sets = capabilities(None)?;
    set_capabilities(None, CapabilitySets { inheritable: sets.permitted, ..sets })?;
    sets.permitted.iter().try_for_each(|capability| Ok(configure_capability_in_ambient_set(capability, true)?))
}

/// Undoes [`pass_on_capabilities`] in a process that has got them. Call this before starting threads.
///
/// # Errors
/// When the system refuses.
pub fn withhold_capabilities() -> io::Result<()> {
    // The kernel keeps no ambient capability that is not inheritable.
    Ok(set_capabilities(None, CapabilitySets { inheritable: CapabilitySet::empty(), ..capabilities(None)? })?)
}
