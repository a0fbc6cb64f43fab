//! The keeper (watchdog process) of a container replica. The node starts the containers through the engine, and the
//! keeper stops them by their deadline. Once the countdown has started, the keeper never waits for the engine, the node
//! or the disk.
//!
//! 1. The keeper reads a `FenceSpec` and writes its record, through which a restarted node can find it. It then creates
//!    the gate directory, which a container must mount in order to start, and reports that the replica is running.
//! 2. The node starts each container, and registers the container's first process (PID 1) with the keeper.
//! 3. To stop the replica, the keeper renames the gate directory ("closes the gate") so that no container can start,
//!    and signals the containers. It reports the stop once all of them have exited.
//!
//! An *original* is a container that Postroad adopted instead of creating. It is already running, and does not mount
//! the gate directory.

use std::{env, io, path::Path, time::Duration};

use postroad_actors::ports::{
    engine::{CgroupDriver, ReplicaId},
    fence::{FenceStart, FenceSubject, FirstProcess, HeldProject, StopRule},
    replica::{ReplicaSecret, SecretPlace},
};
use postroad_cluster::workload::{
    lease::keeper::{Deadline, Event, Phase},
    record::Limits,
    settings::ProcessSignal,
};
use rustix::process::getpid;
use serde::{Deserialize, Serialize};
use tokio::{
    net::UnixListener,
    select,
    signal::unix::{Signal as SignalStream, SignalKind, signal},
    time::sleep,
};

use super::{
    held::{Containers, HoldError},
    seal::Originals,
};
use crate::workload::{
    cgroup,
    countdown::{Countdown, Node, Subject as _, publish, withdraw},
    enclosure::Enclosure,
    kill_timer::KillTimer,
    message::{
        Answer, ContainmentKind, FromNode, KeeperRecord, ReplicaEnd, ReplicaLabel, Report, Request, StartError, line,
        read,
    },
    process::{ProcessIdentity, boot, forbid_core_dumps},
    secret_files::provide_in_gate,
    signals::system_signal,
};

const STOPPING: &str = "the replica is already stopping";
const RELEASING: &str = "the original container is being released";

/// How often the keeper checks for expired grace periods during a stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The first message that the keeper receives. A keeper from an earlier release cannot parse it, and starts nothing.
/// Fields may only be added, and each new field needs a default.
#[derive(Serialize, Deserialize)]
pub(super) struct FenceSpec {
    replica: ReplicaId,
    deadline: Deadline,
    is_tied: bool,
    containers: Subject,
}

#[derive(Serialize, Deserialize)]
enum Subject {
    Gated {
        cgroup_driver: CgroupDriver,
        limits: Limits,
        secrets: Vec<ReplicaSecret>,
    },
    Original(Vec<FirstProcess>),
    Project {
        cgroup_driver: CgroupDriver,
        limits: Limits,
        secrets: Vec<ReplicaSecret>,
        originals: Vec<FirstProcess>,
        held: HeldProject,
    },
}

/// A request from the node to the keeper.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Action {
    /// Register a container that the node has started. The keeper then watches it for an exit, signals it during a
    /// stop, and traces it so that it cannot outlive the keeper.
    Hold(FirstProcess),
    /// Record that all containers have been started and registered.
    Started,
    /// Send a signal to the first process of a container.
    Signal { container: String, signal: ProcessSignal },
    /// Stop supervising the adopted containers and exit, leaving them running.
    Detach,
    /// Like `Hold`, for a container of a project.
    HoldService(FirstProcess, StopRule),
}

impl From<FenceStart> for FenceSpec {
    fn from(FenceStart { replica, deadline, is_tied, subject }: FenceStart) -> Self {
        let containers = match subject {
            FenceSubject::Gated { cgroup_driver, limits, mut secrets } => {
                secrets.retain(|secret| matches!(secret.place, SecretPlace::File(_)));
                Subject::Gated { cgroup_driver, limits, secrets }
            }
            FenceSubject::Original(processes) => Subject::Original(processes),
            FenceSubject::Project { cgroup_driver, limits, mut secrets, originals, held } => {
                secrets.retain(|secret| matches!(secret.place, SecretPlace::File(_)));
                Subject::Project { cgroup_driver, limits, secrets, originals, held }
            }
        };
        Self { replica, deadline, is_tied, containers }
    }
}

impl FenceSpec {
    pub(super) fn label(&self) -> ReplicaLabel {
        ReplicaLabel { policy: self.replica.workload.clone(), epoch: self.replica.epoch }
    }

    pub(super) fn to_line(&self) -> String {
        line(self)
    }
}

/// Supervises the replica that the node's first message describes, and finally reports how it ended.
pub(crate) async fn serve(order: &str, mut node: Node) -> io::Result<()> {
    forbid_core_dumps()?;
    let spec: FenceSpec = read(order).ok_or(io::ErrorKind::InvalidData)?;
    let mut kill_timer = KillTimer::new()?;
    let end = run_replica(&spec, &mut node, &mut kill_timer).await.unwrap_or_else(ReplicaEnd::NotStarted);
    node.send_report(&Report::Gone(end));
    withdraw(&spec.label());
    Ok(())
}

/// Runs the replica's life cycle. On error, the gate directory is removed and adopted containers are unaffected.
async fn run_replica(spec: &FenceSpec, node: &mut Node, kill_timer: &mut KillTimer) -> Result<ReplicaEnd, StartError> {
    let signals = (signal(SignalKind::child())?, signal(SignalKind::terminate())?);
    let root = cgroup::root().ok_or_else(|| io::Error::other("cgroup v2 is not mounted"))?;
    let not_held = |error: HoldError| {
        StartError::not_set_up(
            error.to_string(),
            "The engine must run as root on this host, and the container must be running",
        )
    };
    let mut containers = match &spec.containers {
        Subject::Gated { cgroup_driver, limits, .. } => {
            Containers::gated(Enclosure::gated(&spec.replica, *cgroup_driver, &root), *limits, spec.is_tied)
        }
        Subject::Original(processes) => Containers::original(processes, spec.is_tied).map_err(not_held)?,
        Subject::Project { cgroup_driver, limits, originals, held, .. } => {
            let enclosure = if held.lasting.is_empty() {
                Enclosure::gated(&spec.replica, *cgroup_driver, &root)
            } else {
                // Include the keepers' directory to distinguish the projects of multiple nodes on one host.
                let identity = format!("{} {}", env::current_dir()?.display(), held.lasting);
                Enclosure::lasting(&spec.replica, &identity, *cgroup_driver, &root)
            };
            // Look up the cgroups of adopted containers that have stopped. If their record cannot be read, they are not
            // restarted, and new containers replace them.
            let earlier = Originals::in_directory(Path::new(".")).groups(&spec.replica.workload).unwrap_or_default();
            let gated = Containers::gated(enclosure, *limits, spec.is_tied);
            gated.into_project(originals, earlier, held.clone()).map_err(not_held)?
        }
    };
    let keeper = ProcessIdentity::from_pid(getpid())?;
    let record = KeeperRecord {
        label: spec.label(),
        boot: boot(),
        keeper,
        // Containers have no common first process, and are found by their cgroups instead. The keeper's own identity
        // only fills this required field.
        first: keeper,
        containment: ContainmentKind::Cgroup,
        group: None,
        limits: Limits::default(),
        requested_limits: None,
        takes_requests: true,
        takes_commands: false,
        takes_pauses: true,
        containers: Some(containers.record.clone()),
    };
    let enclosure = containers.record.enclosure.clone();
    let end = match start(spec, &record, &enclosure, node, kill_timer) {
        Ok((listener, countdown)) => {
            containers.tie_all();
            Ok(Watch { countdown, containers, record, node, detach: None }.run(listener, signals).await)
        }
        Err(error) => {
            // Release the adopted containers only if they are running. Those that had already stopped must stay blocked
            // from starting.
            if containers.is_running() {
                leave_original(&record.label);
            }
            Err(error)
        }
    };
    enclosure.remove_gate();
    end
}

/// Publishes the keeper's record, and only then creates the gate directory, which allows containers to start.
fn start<'a>(
    spec: &FenceSpec,
    record: &KeeperRecord,
    enclosure: &Enclosure,
    node: &Node,
    kill_timer: &'a mut KillTimer,
) -> Result<(UnixListener, Countdown<'a>), StartError> {
    let listener = publish(record)?;
    match &spec.containers {
        Subject::Gated { limits, secrets, .. } | Subject::Project { limits, secrets, .. } => {
            enclosure.open(|gate| provide_in_gate(gate, secrets), *limits).map_err(|error| {
                let error = format!("could not create the replica's gate directory or cgroup: {error}");
                StartError::not_set_up(error, "Give the node write access to /run and /sys/fs/cgroup")
            })?;
        }
        Subject::Original(_) => {}
    }
    if !enclosure.originals().is_empty() {
        Originals::in_directory(Path::new(".")).remember(&spec.replica.workload, enclosure.originals())?;
    }
    Ok((listener, Countdown::start(spec.deadline, node, kill_timer)?))
}

/// Deletes the records of adopted containers that keep running without this keeper. A later node process would
/// otherwise kill those containers and block them from starting.
///
/// Adopted containers that were already stopped and replaced are unblocked (unsealed) now, because the record that
/// lists them is deleted too.
fn leave_original(label: &ReplicaLabel) {
    withdraw(label);
    // If this fails, the record remains until the node itself unseals the containers.
    let _ = Originals::in_directory(Path::new(".")).unseal(&label.policy);
}

/// The state of the keeper's main loop, which runs until the replica is proven gone or is detached.
struct Watch<'a> {
    countdown: Countdown<'a>,
    containers: Containers,
    /// The record that was last reported to the node.
    record: KeeperRecord,
    node: &'a mut Node,
    /// The ID of a detach request that is waiting for the ptrace attachments of all containers to end.
    detach: Option<u64>,
}

impl Watch<'_> {
    async fn run(
        mut self,
        listener: UnixListener,
        (mut traced, mut terminated): (SignalStream, SignalStream),
    ) -> ReplicaEnd {
        self.report();
        while self.countdown.phase() != Phase::Gone {
            // Poll the containers last, so that a flood of signals cannot delay a lease renewal.
            let event = select! {
                biased;
                () = &mut self.countdown.timer => Some(Event::Timer),
                response = self.countdown.freezer.next() => {
                    self.node.send_report(&Report::Answer(response));
                    None
                }
                _ = terminated.recv() => Some(Event::Stop),
                Ok((stream, _)) = listener.accept() => {
                    self.node.replace(stream);
                    self.report();
                    None
                }
                Some(message) = self.node.incoming.next::<FromNode<Action>>() => match message {
                    FromNode::Order(order) => Some(order.into()),
                    FromNode::Request(request) => {
                        self.on_request(request);
                        None
                    }
                    FromNode::Pause(request) => {
                        let groups = self.detach.is_none().then_some(self.containers.record.enclosure.in_use());
                        self.countdown.on_pause(&request, groups.ok_or(RELEASING), self.node);
                        None
                    }
                },
                _ = traced.recv() => None,
                () = self.containers.next_exit() => None,
                () = sleep(STOP_POLL_INTERVAL), if self.countdown.phase() != Phase::Running => None,
            };
            self.advance(event);
            if self.has_detached() {
                return ReplicaEnd::Stopped;
            }
            self.report_changes();
        }
        self.countdown.end.unwrap_or(ReplicaEnd::Expired)
    }

    fn advance(&mut self, event: Option<Event>) {
        self.containers.poll_processes();
        if let Some(event) = event {
            self.countdown.on(event, &mut self.containers, self.node);
        }
        self.containers.signal_due(self.countdown.has_time());
        let is_over = match self.countdown.phase() {
            Phase::Running => self.containers.exit_reason().is_some(),
            Phase::Stopping { .. } | Phase::Terminating => !self.containers.is_running(),
            Phase::Killing | Phase::Gone => false,
        };
        if is_over {
            self.countdown.on(Event::Kill, &mut self.containers, self.node);
        }
    }

    fn on_request(&mut self, Request { request, action }: Request<Action>) {
        let outcome = match action {
            Action::Hold(process) => self.containers.hold(&process, None).map_err(|error| error.to_string()),
            Action::HoldService(process, rule) => {
                self.containers.hold(&process, Some(rule)).map_err(|error| error.to_string())
            }
            Action::Started => {
                self.containers.record.is_started = true;
                Ok(())
            }
            Action::Signal { container, signal } => {
                self.containers.signal(&container, system_signal(signal).as_raw()).map_err(|error| error.to_string())
            }
            Action::Detach if self.containers.record.original.is_empty() => {
                Err("only an original container can run without its keeper".to_owned())
            }
            Action::Detach if self.countdown.phase() != Phase::Running => Err(STOPPING.to_owned()),
            Action::Detach if !self.containers.has_only_originals() => Err("a clone is still running".to_owned()),
            Action::Detach => {
                self.countdown.freezer.interrupt(RELEASING);
                self.containers.untie_all();
                self.detach = Some(request);
                return;
            }
        };
        // Report first, so that the node has the new state by the time it gets the reply.
        self.report_changes();
        self.node.send_report(&Report::Answer(Answer::new(request, outcome)));
    }

    /// Replies to a pending detach request once its outcome is known, and returns whether the keeper has detached.
    /// Until then, the keeper still enforces the deadline.
    fn has_detached(&mut self) -> bool {
        let is_running = self.countdown.phase() == Phase::Running;
        let is_tied = self.containers.is_tied();
        let Some(request) = self.detach.take_if(|_| !is_running || !is_tied) else { return false };
        if is_running {
            leave_original(&self.record.label);
        }
        let outcome = if is_running { Ok(()) } else { Err(STOPPING.to_owned()) };
        self.node.send_report(&Report::Answer(Answer::new(request, outcome)));
        is_running
    }

    fn report_changes(&mut self) {
        self.containers.note_running();
        if self.record.containers.as_ref() != Some(&self.containers.record) {
            self.report();
        }
    }

    fn report(&mut self) {
        self.containers.note_running();
        self.record.containers = Some(self.containers.record.clone());
        self.node.send_report(&Report::Running(Box::new(self.record.clone())));
    }
}
