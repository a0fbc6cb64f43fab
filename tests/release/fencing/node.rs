//! Lets the test act as a host's node. It uses the real fence, and creates the containers itself.

use std::{
    fs::{self, File},
    os::fd::AsFd as _,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad::workload::docker::fence::SystemFence;
use postroad_actors::ports::{
    engine::{CgroupDriver, ReplicaId},
    fence::{Fence as _, FenceHandle, FenceStart, FenceSubject, FirstProcess},
    replica::{ReplicaEnd, ReplicaSecret, SecretPlace},
};
use postroad_cluster::workload::{
    lease::{Epoch, keeper::Deadline},
    record::Limits,
};
use postroad_core::time::MonotonicTime;
use postroad_test_support::{engines::engine::Engine, hosts::WAIT_TIMEOUT, paths};
use rustix::{
    process::Pid,
    thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space},
};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};

pub(super) const IMAGE: &str = "localhost/box:1";
pub(super) const WORKLOAD: &str = "my-shop";

pub(super) type Keeper = Arc<dyn FenceHandle>;

/// Dropping this simulates a crash of the node.
pub(super) struct Node<'a> {
    pub(super) engine: &'a Engine,
    pub(super) fence: SystemFence,
    /// The runtime's threads see the host's file system.
    runtime: Runtime,
}

/// A replica with a unique epoch and no deadline.
pub(super) fn replica(subject: FenceSubject) -> FenceStart {
    static EPOCHS: AtomicU64 = AtomicU64::new(1);
    let epoch = Epoch(EPOCHS.fetch_add(1, Ordering::Relaxed));
    let deadline = Deadline { until: MonotonicTime::NEVER, grace: WAIT_TIMEOUT, kill: Duration::from_secs(1) };
    FenceStart { replica: ReplicaId { workload: WORKLOAD.parse().unwrap(), epoch }, deadline, is_tied: true, subject }
}

/// Like [`replica`], but behind a gate and with the secret file `key`.
pub(super) fn gated() -> FenceStart {
    let secrets =
        vec![ReplicaSecret { place: SecretPlace::File("key".to_owned()), value: b"sesame".to_vec(), service: None }];
    replica(FenceSubject::Gated { cgroup_driver: CgroupDriver::Cgroupfs, limits: Limits::default(), secrets })
}

/// A field of `/proc/PID/status`, or an empty string once the process is gone.
pub(super) fn status(pid: u32, field: &str) -> String {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap_or_default().trim().to_owned()
}

pub(super) fn is_alive(pid: u32) -> bool {
    status(pid, "State").chars().next().is_some_and(|state| !matches!(state, 'Z' | 'X'))
}

/// Reads the keeper's pid from the record that it left for its node.
pub(super) fn keeper_pid(record: PathBuf) -> Option<Pid> {
    let record: Value = serde_json::from_slice(&fs::read(record).ok()?).unwrap();
    Pid::from_raw(record["keeper"]["pid"].as_i64().unwrap() as i32)
}

impl<'a> Node<'a> {
    pub(super) fn start(engine: &'a Engine) -> Self {
        let host = engine.host_pid();
        // The keeper starts in the host's file system, and this script moves it into the host's version 2 cgroups.
        let postroad = paths::program();
        let script = format!(
            "#!/bin/sh\necho $$ >\"$(/usr/bin/findmnt -nft cgroup2 -o TARGET)/host/cgroup.procs\"\n\
             exec /usr/bin/nsenter --target {host} --cgroup '{postroad}' \"$@\"\n"
        );
        engine.install("keeper", &script);
        fs::create_dir_all(engine.path("shared")).unwrap();
        let enter = move || {
            #[allow(deprecated, reason = "safe while the thread keeps its descriptors, and the replacement is unsafe")]
            rustix::thread::unshare(UnshareFlags::FS).unwrap();
            let namespace = File::open(format!("/proc/{host}/ns/mnt")).unwrap();
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount)).unwrap();
        };
        let runtime =
            Builder::new_multi_thread().worker_threads(1).on_thread_start(enter).enable_all().build().unwrap();
        Self { engine, fence: SystemFence::with_program(&engine.path(""), engine.path("bin/keeper")).unwrap(), runtime }
    }

    /// Runs the work on the host.
    #[track_caller]
    pub(super) fn wait<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let task = self.runtime.spawn(async { tokio::time::timeout(WAIT_TIMEOUT, work).await });
        self.runtime.block_on(task).unwrap().expect("the fence should respond")
    }

    #[track_caller]
    pub(super) fn open(&self, start: &FenceStart) -> Keeper {
        self.wait(self.fence.open(start.clone())).unwrap()
    }

    #[track_caller]
    pub(super) fn ended(&self, keeper: &Keeper) -> ReplicaEnd {
        self.wait(keeper.ended())
    }

    pub(super) fn gap(&self, keeper: &Keeper) -> Option<String> {
        let keeper = Arc::clone(keeper);
        self.wait(async move { keeper.gap() })
    }

    pub(super) fn keeper_pid(&self, start: &FenceStart) -> Pid {
        keeper_pid(self.engine.path(&format!("containers/{WORKLOAD}-{}.json", start.replica.epoch.0))).unwrap()
    }

    /// Creates a container behind the keeper's gate, or an original if there is no keeper, and returns its id. The
    /// test's `shared` directory is mounted at `/shared`.
    #[track_caller]
    pub(super) fn create(&self, keeper: Option<&Keeper>, script: &str) -> String {
        let mut mounts = vec![json!({ "Type": "bind", "Source": self.engine.path("shared"), "Target": "/shared" })];
        let gate = keeper.map(|keeper| keeper.gate().unwrap());
        mounts.extend(gate.iter().map(
            |gate| json!({ "Type": "bind", "Source": gate.directory, "Target": "/run/postroad", "ReadOnly": true }),
        ));
        let host =
            json!({ "Mounts": mounts, "NetworkMode": "none", "CgroupParent": gate.map(|gate| gate.cgroup_parent) });
        let request = json!({ "Image": IMAGE, "Cmd": ["sh", "-c", script], "HostConfig": host });
        let (status, response) = self.engine.api("POST", "/containers/create", &request);
        assert_eq!(status, 201, "{response}");
        response["Id"].as_str().unwrap().to_owned()
    }

    /// Asks the engine to start a container, and returns the engine's error if it fails.
    pub(super) fn try_start(&self, container: &str) -> Result<FirstProcess, String> {
        let (status, response) = self.engine.api("POST", &format!("/containers/{container}/start"), &Value::Null);
        if status != 204 {
            return Err(format!("{status} {response}"));
        }
        let pid = self.engine.inspect(container)["State"]["Pid"].as_u64().unwrap() as u32;
        Ok(FirstProcess { container: container.to_owned(), pid, stop_signal: None, is_one_off: false })
    }

    /// Creates and starts a container without registering it with the keeper.
    #[track_caller]
    pub(super) fn launch(&self, keeper: Option<&Keeper>, script: &str) -> FirstProcess {
        self.try_start(&self.create(keeper, script)).unwrap()
    }

    /// Creates and starts a container, and registers it with the keeper.
    #[track_caller]
    pub(super) fn run(&self, keeper: &Keeper, script: &str) -> FirstProcess {
        let process = self.launch(Some(keeper), script);
        self.wait(keeper.hold(process.clone())).unwrap();
        process
    }

    /// The contents of a file in the containers' `/shared`, or an empty string if it does not exist.
    pub(super) fn shared(&self, name: &str) -> String {
        fs::read_to_string(self.engine.path("shared").join(name)).unwrap_or_default()
    }
}
