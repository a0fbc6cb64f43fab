//! Three hosts that run process workloads. On each host, `/srv` is backed by a different directory of this machine.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use serde_json::Value;

use super::{
    engines::{
        EngineEnv,
        engine::{Product, Setup},
    },
    hosts::Hosts,
    workloads::NAMES,
};

pub use crate::deprecated::in_data_hosts::*;

/// Where a workload keeps its data, on every host.
pub const DATA: &str = "/srv/data";

/// A running cluster. Host 0 is the control node, all are relays, and [`NAMES`] has their names.
pub struct DataHosts {
    pub bed: EngineEnv,
}

impl DataHosts {
    /// Starts the cluster, or returns `None` if this machine does not support it. No host has [`DATA`] yet.
    pub fn start() -> Option<Self> {
        Self::start_with(NAMES.len())
    }

    /// Like [`Self::start`], with `count` hosts.
    pub fn start_with(count: usize) -> Option<Self> {
        let mut this = Self::without_nodes(count)?;
        this.bed.start_fleet();
        Some(this)
    }

    /// Boots the hosts without starting nodes, so that a test can prepare them before it calls `bed.start_fleet`.
    pub fn without_nodes(count: usize) -> Option<Self> {
        let at_boot = Some("mkdir -p srv; mount --bind srv /srv");
        let setup = Setup { product: Product::None, at_boot, ..Setup::default() };
        Some(Self { bed: EngineEnv::with(&vec![setup; count])? })
    }

    pub fn hosts(&self) -> &Hosts {
        &self.bed.hosts
    }

    /// The path at which the test can access the host's [`DATA`], even while the host is off.
    pub fn data(&self, host: usize) -> PathBuf {
        self.bed.engine(host).path(DATA.trim_start_matches('/'))
    }

    /// Creates the host's [`DATA`] as a world-writable directory.
    pub fn create_data(&self, host: usize) -> PathBuf {
        let path = self.data(host);
        fs::create_dir(&path).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o777)).unwrap();
        path
    }

    /// Installs a script on all hosts, and returns its path for `--run`.
    pub fn program(&self, name: &str, script: &str) -> String {
        for host in 0..self.bed.hosts.nodes.len() {
            let path = self.bed.engine(host).path("srv").join(name);
            fs::write(&path, script).unwrap();
            fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
        }
        format!("/srv/{name}")
    }

    /// Disconnects the host and immediately kills its node, keepers and replicas. Its files survive, synced or not.
    pub fn kill(&mut self, host: usize) {
        self.bed.power_off(host);
    }

    /// Boots a host that was killed, and starts its node.
    pub fn revive(&mut self, host: usize) {
        self.bed.power_on(host);
        self.bed.hosts.start(host);
    }

    /// Removes the host's [`DATA`] recursively. The node's own data directory is kept.
    pub fn wipe(&self, host: usize) {
        fs::remove_dir_all(self.data(host)).unwrap();
    }
}

/// The name and contents of each file in a directory.
pub fn texts(directory: &Path) -> BTreeMap<String, String> {
    let mut texts = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().flatten() {
        // A copy in progress may remove the file concurrently.
        if let Ok(text) = fs::read_to_string(entry.path()) {
            texts.insert(entry.file_name().into_string().unwrap(), text);
        }
    }
    texts
}

/// Waits until `workload restore` lists a restore point of this kind, and returns the id of the oldest.
#[track_caller]
pub fn await_restore_point(hosts: &Hosts, workload: &str, kind: &str) -> String {
    let find = |list: &Value| {
        let restore_point = list["moments"].as_array()?.iter().rfind(|restore_point| restore_point["kind"] == kind)?;
        restore_point["id"].as_str().map(str::to_owned)
    };
    find(&hosts.until(0, &format!("workload restore {workload}"), |list| find(list).is_some())).unwrap()
}

/// Finds the problem with this code in the output of `status`.
pub fn problem<'a>(status: &'a Value, code: &str) -> Option<&'a Value> {
    status["problems"].as_array()?.iter().find(|problem| problem["code"] == code)
}
