//! Deprecated aliases for items that had other names in earlier releases. Each `in_PATH` module is re-exported at that
//! path. `docs/reference/compatibility.md` lists the names that could not keep their old meaning.

use std::{
    io,
    path::{Path, PathBuf},
};

use postroad_actors::ports::original::{Description, Origin};

use crate::{
    balancer::probe::settings::Password,
    workload::{docker::compose::Tool, message::ContainmentKind},
};

pub(crate) mod in_balancer {
    use std::path::Path;

    use postroad_host::output::errors::Failure;

    use crate::balancer::{
        config::{Config, NodeSource},
        load_with,
    };

    #[deprecated(note = "use `load_with` and `NodeSource::Own`")]
    pub fn load(path: &Path) -> Result<Config, Failure> {
        load_with(path, NodeSource::Own)
    }
}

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

pub(crate) mod in_workload_output_log {
    use std::{io, path::Path};

    use postroad_actors::ports::replica::{OutputPart, OutputPlace};

    use crate::workload::output_log::read_timed;

    /// Reads the output after the given position, or the most recent output if there is no position.
    pub fn read(path: &Path, after: Option<u64>) -> io::Result<OutputPart> {
        let place = after.map_or(OutputPlace::Newest, OutputPlace::After);
        Ok(read_timed(path, &place)?.part)
    }
}

pub(crate) mod in_workload_runner {
    #[deprecated(note = "use `workload::runner::SystemReplicaRunner`")]
    pub type SystemCopyRunner = crate::workload::runner::SystemReplicaRunner;
}

impl ContainmentKind {
    #[deprecated(note = "use `Cgroup`")]
    #[allow(non_upper_case_globals, reason = "it is an alias for a variant")]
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

impl Tool {
    /// Describes the project in these files, as `docker compose` would read them in this process's environment.
    pub async fn read_files(&self, files: &[PathBuf]) -> Description {
        let (description, _) = self.read_project(files, &Origin::default()).await;
        description
    }
}
