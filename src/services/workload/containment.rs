//! Contains all processes of a replica, so that stopping the replica leaves nothing behind.

use std::io::{self, PipeWriter};

use postroad_cluster::workload::record::Limits;
use rustix::process::Signal;

use super::{
    cgroup::Cgroup,
    countdown::Subject,
    first_process::FirstProcess,
    message::{ContainmentKind, ReplicaEnd, ReplicaSpec},
    process::{KILLED, signal_descendants},
    signals::system_signal,
};

/// A replica that is ready to start in its own PID namespace. When the namespace's first process dies, the kernel kills
/// all the others, and reports the exit of the first process only after they are gone. That exit therefore proves that
/// the entire replica has stopped.
pub(super) struct Containment {
    pub(super) first: FirstProcess,
    pub(super) group: Option<Cgroup>,
    /// The limits that are in effect.
    pub(super) limits: Limits,
    stop_signal: Signal,
}

impl Containment {
    /// Prepares a replica by starting its first process, which waits inside the containment. On error, nothing is left
    /// behind.
    pub(super) fn prepare(kind: ContainmentKind, replica: &ReplicaSpec, output: &PipeWriter) -> io::Result<Self> {
        match kind {
            ContainmentKind::Cgroup => Self::in_group(replica, output),
            ContainmentKind::PidNamespace => {
                Ok(Self::from_first_process(FirstProcess::prepare(replica, output)?, None, replica))
            }
            ContainmentKind::Reaper => Err(io::Error::new(io::ErrorKind::Unsupported, kind.gap())),
        }
    }

    fn in_group(replica: &ReplicaSpec, output: &PipeWriter) -> io::Result<Self> {
        let group = Cgroup::new(&format!("postroad-{}-{}", replica.label, std::process::id()))?;
        let first = FirstProcess::prepare(replica, output).and_then(|first| {
            group.add(first.pid())?;
            Ok(first)
        });
        match first {
            Ok(first) => Ok(Self::from_first_process(first, Some(group), replica)),
            Err(error) => {
                // The cgroup is empty. If a first process was started, it never joined the cgroup and exits on its own.
                group.remove();
                Err(error)
            }
        }
    }

    fn from_first_process(first: FirstProcess, group: Option<Cgroup>, replica: &ReplicaSpec) -> Self {
        let limits = group.as_ref().map_or_default(|group| group.limit(replica.limits));
        let stop_signal = system_signal(replica.setup.settings.stop_signal.unwrap_or_default());
        Self { first, group, limits, stop_signal }
    }
}

impl Subject for Containment {
    fn exit_reason(&self) -> Option<ReplicaEnd> {
        let status = self.first.status()?;
        let is_out_of_memory = status == KILLED && self.group.as_ref().is_some_and(Cgroup::has_oom_kill);
        Some(if is_out_of_memory { ReplicaEnd::OutOfMemory } else { ReplicaEnd::Exited { status } })
    }

    fn is_running(&self) -> bool {
        self.first.status().is_none()
    }

    fn terminate(&mut self) {
        signal_descendants(self.stop_signal);
    }

    fn kill_all(&mut self) -> bool {
        if let Some(group) = &self.group {
            group.kill();
        }
        self.first.kill();
        self.first.reap() && self.group.as_ref().is_none_or(Cgroup::remove)
    }
}
