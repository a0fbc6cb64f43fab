//! Switches one thread of a root node to another user's credentials, so that the kernel checks each access.

use std::io;

use rustix::{
    process::{Gid, Uid, getegid, geteuid, getgroups},
    thread::{
        CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_thread_groups, set_thread_res_gid,
        set_thread_res_uid,
    },
};

/// A user ID with its primary and supplementary group IDs.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct FileUser {
    pub user: u32,
    pub group: u32,
    pub groups: Vec<u32>,
}

impl FileUser {
    /// Runs `work` with only this user's permissions. Other threads are not affected.
    pub fn act<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let groups: Vec<Gid> = self.groups.iter().copied().map(Gid::from_raw).collect();
        let own_groups = getgroups()?;
        let own_capabilities = capabilities(None)?;
        set_thread_groups(&groups)?;
        let _own = OwnRights { user: geteuid(), group: getegid(), groups: own_groups, capabilities: own_capabilities };
        // The real and saved user IDs stay unchanged, so the thread can switch back and the user cannot signal it.
        set_thread_res_gid(None, Gid::from_raw(self.group), None)?;
        set_thread_res_uid(None, Uid::from_raw(self.user), None)?;
        // A service's securebits can stop the kernel from clearing the capabilities when the user ID changes.
        set_capabilities(None, CapabilitySets { effective: CapabilitySet::empty(), ..own_capabilities })?;
        work()
    }

    pub(super) fn is_in(&self, group: u32) -> bool {
        group == self.group || self.groups.contains(&group)
    }
}

/// Restores the thread's credentials when dropped, even after a panic.
struct OwnRights {
    user: Uid,
    group: Gid,
    groups: Vec<Gid>,
    capabilities: CapabilitySets,
}

impl OwnRights {
    fn restore(&self) -> rustix::io::Result<()> {
        set_thread_res_uid(None, self.user, None)?;
        set_capabilities(None, self.capabilities)?;
        set_thread_res_gid(None, self.group, None)?;
        set_thread_groups(&self.groups)
    }
}

impl Drop for OwnRights {
    fn drop(&mut self) {
        if let Err(error) = self.restore() {
            // The thread would return to its pool and create the node's own files as that user.
            tracing::error!(%error, "aborting the worker: a thread could not switch back to the node's user");
            std::process::abort();
        }
    }
}
