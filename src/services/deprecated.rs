//! The names that earlier releases had for items of this crate. Each module `in_PATH` is exported at that path.
//! `docs/reference/compatibility.md` lists the names that cannot have their old meaning.

use std::{io, path::Path};

use crate::{balancer::probe::settings::Password, workload::message::ContainmentKind};

pub(crate) mod in_health {
    #[deprecated(note = "use `health::probe`")]
    pub mod knock {
        #[deprecated(note = "use `health::probe::SystemServerProbes`")]
        pub type SystemKnocker = crate::health::probe::SystemServerProbes;
    }
}

pub(crate) mod in_workload {
    use std::{ffi::OsString, process::ExitCode};

    #[deprecated(note = "use `workload::replicas`")]
    pub mod copies {
        pub use crate::workload::replicas::{directory, output_file};
        #[deprecated(note = "use `workload::replicas::Replicas`")]
        pub type Copies = crate::workload::replicas::Replicas;
        #[deprecated(note = "use `workload::replicas::RunningReplica`")]
        pub type RunningCopy = crate::workload::replicas::RunningReplica;
    }

    #[deprecated(note = "use `run_beside_replica`")]
    pub fn run_beside_copy(line: impl Iterator<Item = OsString>) -> Option<ExitCode> {
        crate::workload::run_beside_replica(line)
    }
}

pub(crate) mod in_workload_message {
    #[deprecated(note = "use `workload::message::ReplicaEnd`")]
    pub type CopyEnd = crate::workload::message::ReplicaEnd;
    #[deprecated(note = "use `workload::message::ReplicaLabel`")]
    pub type CopyLabel = crate::workload::message::ReplicaLabel;
    #[deprecated(note = "use `workload::message::ReplicaSpec`")]
    pub type CopySpec = crate::workload::message::ReplicaSpec;
}

pub(crate) mod in_workload_runner {
    #[deprecated(note = "use `workload::runner::SystemReplicaRunner`")]
    pub type SystemCopyRunner = crate::workload::runner::SystemReplicaRunner;
}

impl ContainmentKind {
    #[deprecated(note = "use `Cgroup`")]
    #[allow(non_upper_case_globals, reason = "it stands for a variant")]
    pub const ControlGroup: Self = Self::Cgroup;

    #[deprecated(note = "use `ALL`")]
    pub const STRICT: [Self; 2] = Self::ALL;
}

impl Password {
    #[deprecated(note = "use `postroad_host::input::read_secret`")]
    pub fn read_file(path: &Path) -> io::Result<String> {
        postroad_host::input::read_secret(path)
    }
}
