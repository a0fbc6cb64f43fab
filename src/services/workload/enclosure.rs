//! Lets a keeper or a node stop a replica's containers without the engine. The containers run in known cgroups, through
//! which they can be killed. They also bind-mount a directory called the *gate*. Closing the gate renames that
//! directory, so the mount fails and the containers cannot start again.
//!
//! Persistent containers outlive their replica, and their mounts cannot change, so successive keepers must use the same
//! gate path and cgroup. That path is a symlink that each keeper points at its own directory. A keeper only renames or
//! removes its own directory, so it cannot close or remove its successor's gate.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::{DirBuilderExt as _, symlink},
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

use data_encoding::HEXLOWER;
use postroad_actors::ports::{
    engine::{CgroupDriver, Gate, ReplicaId},
    replica::HostUsage,
};
use postroad_cluster::workload::record::Limits;
use serde::{Deserialize, Serialize};

use super::cgroup::Cgroup;

/// The parent of all gate directories. A reboot clears `/run`, which closes every gate.
const GATES: &str = "/run/postroad-gates";

/// The parent cgroup of all replicas, for the cgroupfs driver and for the systemd driver.
pub(super) const PARENT: &str = "postroad";
pub(super) const PARENT_SLICE: &str = "postroad.slice";

/// How many times, and at what interval, a keeper tries to kill the leftovers in a persistent cgroup before it gives
/// up.
const CLEAR_TRIES: u32 = 200;
const CLEAR_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Enclosure {
    /// An adopted single container has no gate.
    pub(super) gate: Option<Gate>,
    /// The cgroup of all containers that mount the gate, if there is a gate, followed by one cgroup for each adopted
    /// container.
    pub(super) groups: Vec<PathBuf>,
    /// This keeper's own directory, if the gate's path is shared with earlier and later keepers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lasting_home: Option<PathBuf>,
}

/// Replaces the dashes in the workload's name, because systemd treats a dash as nesting slices.
fn slice_safe(replica: &ReplicaId) -> String {
    replica.workload.as_str().replace('-', "_")
}

/// Returns the name of this keeper's gate and cgroup. The PID distinguishes the replicas of multiple nodes on one host.
fn own_name(replica: &ReplicaId) -> String {
    format!("{}_{}_{}", slice_safe(replica), replica.epoch.0, std::process::id())
}

impl Enclosure {
    /// Chooses the paths of this keeper's gate and its cgroup under `root`, without creating anything.
    pub(super) fn gated(replica: &ReplicaId, driver: CgroupDriver, root: &Path) -> Self {
        let name = own_name(replica);
        Self::named(&name, format!("{GATES}/{name}/gate"), driver, root)
    }

    /// Like [`Self::gated`], for persistent containers. Keepers with the same `identity` get the same paths.
    pub(super) fn lasting(replica: &ReplicaId, identity: &str, driver: CgroupDriver, root: &Path) -> Self {
        let digest = postroad_trust::sha256(&[identity.as_bytes()]);
        // The `p` makes the name differ from the pattern that `is_left_over` matches, so the cgroup is never cleaned
        // up. Removing it could affect the next keeper's containers.
        let name = format!("{}_p{}", slice_safe(replica), HEXLOWER.encode(&digest[..8]));
        let lasting_home = Some(Path::new(GATES).join(own_name(replica)));
        Self { lasting_home, ..Self::named(&name, format!("{GATES}/{name}"), driver, root) }
    }

    fn named(name: &str, directory: String, driver: CgroupDriver, root: &Path) -> Self {
        let (cgroup_parent, group) = match driver {
            CgroupDriver::Cgroupfs => (format!("/{PARENT}/{name}"), root.join(PARENT).join(name)),
            CgroupDriver::Systemd => {
                let slice = format!("{PARENT}-{name}.slice");
                (slice.clone(), root.join(PARENT_SLICE).join(slice))
            }
        };
        let cgroup = group.display().to_string();
        Self { gate: Some(Gate { directory, cgroup_parent, cgroup }), groups: vec![group], lasting_home: None }
    }

    pub(super) fn originals(&self) -> &[PathBuf] {
        &self.groups[usize::from(self.gate.is_some()).min(self.groups.len())..]
    }

    /// Returns the cgroups in which processes may be running. The cgroup of a stopped adopted container is excluded,
    /// because it is frozen, or soon will be, to keep that container from starting again.
    pub(super) fn in_use(&self) -> Vec<PathBuf> {
        let has_stopped = |group: &PathBuf| self.originals().contains(group) && Cgroup::at(group.clone()).is_empty();
        self.groups.iter().filter(|group| !has_stopped(group)).cloned().collect()
    }

    /// Returns the directory that contains the gate's files.
    fn home(&self) -> Option<&Path> {
        self.lasting_home.as_deref().or_else(|| Path::new(&self.gate.as_ref()?.directory).parent())
    }

    /// Returns whether the gate of persistent containers points to another keeper's directory. That keeper either
    /// started before this one, or took over after it found this keeper's gate closed and the cgroup empty. In both
    /// cases, whatever runs in the cgroups belongs to the other keeper.
    fn belongs_to_another(&self) -> bool {
        let Some(gate) = &self.gate else { return false };
        let Some(own) = self.lasting_home.as_deref().and_then(Path::file_name) else { return false };
        fs::read_link(&gate.directory).is_ok_and(|target| target.parent().and_then(Path::file_name) != Some(own))
    }

    /// Returns the slice's name if systemd manages the cgroup.
    pub(super) fn slice(&self) -> Option<&str> {
        self.gate.as_ref().map(|gate| gate.cgroup_parent.as_str()).filter(|parent| !parent.starts_with('/'))
    }

    /// Calls `fill` to create the gate directory, and then links the gate's path to it, which allows containers to
    /// start. Also creates the cgroup, unless systemd does that.
    pub(super) fn open(&self, fill: impl FnOnce(&Path) -> io::Result<()>, limits: Limits) -> io::Result<()> {
        let Some(gate) = &self.gate else { return Ok(()) };
        let Some(home) = self.home() else { return Ok(()) };
        DirBuilder::new().recursive(true).mode(0o700).create(home)?;
        let open = home.join("open");
        fill(&open)?;
        if self.lasting_home.is_some() {
            clear(gate)?;
        }
        // The symlink's target goes through this process's /proc directory, which disappears when the keeper dies. The
        // link then dangles, so the gate closes even if there is no node left to close it.
        symlink(format!("/proc/{}/../..{}", std::process::id(), open.display()), &gate.directory)?;
        if self.slice().is_none() {
            Cgroup::make(Path::new(&gate.cgroup))?.limit_nested(limits);
        }
        Ok(())
    }

    /// Closes the gate by renaming its directory, and returns whether it is now closed. Running containers keep their
    /// mounts, but new starts fail.
    pub(super) fn close(&self) -> bool {
        let Some(home) = self.home() else { return true };
        fs::rename(home.join("open"), home.join("closed"))
            .err()
            .is_none_or(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Kills all containers. Returns `true` only if it is certain that none is left and none can start.
    ///
    /// That certainty depends on closing the gate first. A runtime enters the cgroup before it sets up mounts. A start
    /// that is in progress is therefore either already in the cgroup, where it is killed, or has yet to mount the gate,
    /// which fails.
    pub(super) fn kill(&self) -> bool {
        let is_closed = self.close();
        if self.belongs_to_another() {
            return is_closed;
        }
        for group in self.cgroups() {
            group.kill();
        }
        is_closed && self.cgroups().all(|group| group.is_empty())
    }

    /// Removes the gate's files once the replica is proven gone. Errors are ignored, because a reboot removes them
    /// anyway.
    pub(super) fn remove_gate(&self) {
        if let Some(gate) = &self.gate
            && self.lasting_home.is_some()
            && !self.belongs_to_another()
        {
            let _ = fs::remove_file(&gate.directory);
        }
        if let Some(home) = self.home() {
            let _ = fs::remove_dir_all(home);
        }
    }

    pub(super) fn cgroups(&self) -> impl Iterator<Item = Cgroup> {
        self.groups.iter().cloned().map(Cgroup::at)
    }

    pub(super) fn usage(&self) -> HostUsage {
        let used: Vec<HostUsage> = self.cgroups().map(|group| group.usage()).collect();
        HostUsage {
            memory_bytes: used.iter().filter_map(|usage| usage.memory_bytes).reduce(u64::saturating_add),
            cpu: used.iter().filter_map(|usage| usage.cpu).reduce(Duration::saturating_add),
        }
    }
}

/// Prepares the gate of persistent containers for a new keeper: kills any processes that an earlier keeper left in the
/// cgroup, and removes that keeper's symlink. Fails if another keeper still has the gate open.
fn clear(gate: &Gate) -> io::Result<()> {
    // This follows the symlink, which dangles once its keeper has closed the gate or died.
    if Path::new(&gate.directory).exists() {
        return Err(io::Error::other("another keeper has it open"));
    }
    let group = Cgroup::at(gate.cgroup.clone().into());
    for _ in 0..CLEAR_TRIES {
        if group.is_empty() {
            // Thaw the cgroup in case a keeper died during a freeze. Ignore errors, because the cgroup may not exist
            // yet.
            let _ = group.freeze(false);
            return match fs::remove_file(&gate.directory) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            };
        }
        group.kill();
        sleep(CLEAR_INTERVAL);
    }
    Err(io::Error::other("processes from an earlier replica are still running"))
}

/// Returns whether this cgroup or slice was named by a keeper whose replica has since stopped.
pub(super) fn is_left_over(cgroup: &str) -> bool {
    let in_slice = cgroup.strip_prefix(PARENT).and_then(|rest| rest.strip_prefix('-')?.strip_suffix(".slice"));
    let name = in_slice.unwrap_or(cgroup);
    let parts: Vec<&str> = name.rsplitn(3, '_').collect();
    let is_ours = parts.len() == 3 && parts[..2].iter().all(|number| number.parse::<u64>().is_ok());
    is_ours && matches!(Path::new(GATES).join(name).try_exists(), Ok(false))
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::lease::Epoch;

    use super::*;

    #[test]
    fn cgroup_parent_matches_driver_and_cleanup_ignores_other_names() {
        let replica = ReplicaId { workload: "my-shop".parse().unwrap(), epoch: Epoch(7) };
        let name = format!("my_shop_7_{}", std::process::id());
        let plain = Enclosure::gated(&replica, CgroupDriver::Cgroupfs, Path::new("/groups"));
        assert_eq!(plain.gate.as_ref().unwrap().cgroup_parent, format!("/postroad/{name}"));
        assert_eq!((plain.slice(), &plain.groups[0]), (None, &Path::new("/groups/postroad").join(&name)));

        let slice = format!("postroad-{name}.slice");
        let sliced = Enclosure::gated(&replica, CgroupDriver::Systemd, Path::new("/groups"));
        assert_eq!(sliced.slice(), Some(slice.as_str()));
        assert_eq!(sliced.groups, [Path::new("/groups/postroad.slice").join(&slice)]);

        for stranger in ["shop", "shop_7", "shop_a_1", "postroad-mine.slice", "cgroup.procs"] {
            assert!(!is_left_over(stranger), "{stranger}");
        }
        assert!(is_left_over(&name) && is_left_over(&slice));
    }

    #[test]
    fn persistent_container_paths_are_stable_across_epochs_and_never_cleaned_up() {
        let gate = |epoch: u64, identity: &str| {
            let replica = ReplicaId { workload: "shop-1".parse().unwrap(), epoch: Epoch(epoch) };
            Enclosure::lasting(&replica, identity, CgroupDriver::Systemd, Path::new("/groups")).gate.unwrap()
        };
        assert_eq!(gate(7, "one"), gate(8, "one"));
        assert_ne!(gate(7, "one").cgroup_parent, gate(7, "two").cgroup_parent);
        assert!(!is_left_over(&gate(7, "one").cgroup_parent));
    }

    #[test]
    fn persistent_gate_is_exclusive_and_old_keeper_cannot_affect_its_successor() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let text = |name: &str| path(name).display().to_string();
        let gate = Gate { directory: text("gate"), cgroup_parent: "a.slice".to_owned(), cgroup: text("group") };
        let keeper = |home: &str| Enclosure {
            gate: Some(gate.clone()),
            groups: vec![path("group")],
            lasting_home: Some(path(home)),
        };
        let open = |enclosure: &Enclosure| enclosure.open(|gate| fs::create_dir_all(gate), Limits::default());
        let first = keeper("first");
        let second = keeper("second");
        open(&first).unwrap();
        assert!(open(&second).unwrap_err().to_string().contains("another keeper"));
        second.remove_gate();
        assert!(path("gate").exists());

        assert!(first.kill() && !path("gate").exists());
        open(&second).unwrap();
        fs::create_dir(path("group")).unwrap();
        fs::write(path("group/cgroup.events"), "populated 1\n").unwrap();
        assert!(first.kill());
        first.remove_gate();
        assert!(path("gate").exists() && !path("group/cgroup.kill").exists());
        assert!(!second.kill() && path("group/cgroup.kill").exists());
    }

    #[test]
    fn empty_cgroup_does_not_confirm_kill_until_the_gate_is_closed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let gate = Gate { directory: path("gate").display().to_string(), ..Gate::default() };
        let enclosure = Enclosure { gate: Some(gate), groups: vec![path("group")], lasting_home: None };
        for name in ["open", "closed/in-the-way", "group"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        fs::write(path("group/cgroup.events"), "populated 0\nfrozen 0\n").unwrap();
        assert!(!enclosure.kill());
        assert_eq!(fs::read_to_string(path("group/cgroup.kill")).unwrap(), "1");

        fs::remove_dir_all(path("closed")).unwrap();
        fs::write(path("group/cgroup.events"), "populated 1\nfrozen 0\n").unwrap();
        assert!(!enclosure.kill() && !path("open").exists());
        fs::remove_dir_all(path("group")).unwrap();
        assert!(enclosure.kill());
    }
}
