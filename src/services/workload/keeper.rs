//! The keeper, a watchdog process. It starts one replica, stops it by the deadline that the node sets, and proves that
//! none of the replica's processes are left.
//!
//! While the replica runs, the keeper never waits for the node or for a disk, because either could hang just when the
//! replica has to stop. If the keeper itself hangs, its [`KillTimer`] kills both the keeper and the replica.
//!
//! The keeper's child is the replica's *first process*, which starts the program and reports to the keeper.

use std::{
    io::{self, BufRead, PipeWriter},
    os::{fd::AsFd, unix::net::UnixStream as StdUnixStream},
    process::ExitCode,
    time::Duration,
};

use postroad_cluster::workload::lease::keeper::{Event, Phase};
use postroad_host::system::logging::print_error;
use rustix::process::{getpid, set_child_subreaper, setsid};
use tokio::{
    net::{UnixListener, UnixStream},
    runtime, select,
    signal::unix::{Signal as SignalStream, SignalKind, signal},
    time::sleep,
};

use super::{
    activation, cgroup,
    connection::{Outgoing, split},
    containment::Containment,
    countdown::{Countdown, Node, Subject as _, publish, withdraw},
    kill_timer::KillTimer,
    message::{
        Answer, ContainmentKind, FirstReport, FromNode, KeeperRecord, Pause, ReplicaEnd, ReplicaSpec, Report, Request,
        StartError, output_file,
    },
    output_log,
    process::{ProcessIdentity, boot, forbid_core_dumps},
};

/// How long to wait for a replica's last output to be written to its file.
const OUTPUT_MAX: Duration = Duration::from_secs(1);

/// How long the exit report waits for that output. A hung disk must not delay a failover.
const LAST_LINES_WAIT: Duration = Duration::from_millis(250);

/// After a failed start, how often the keeper kills the replica's processes until none is left.
const KILL_INTERVAL: Duration = Duration::from_millis(5);

const NO_CGROUP: &str = "the replica cannot be paused, because it has no v2 cgroup on this host. Run the node as \
    root, or under systemd with postroad service install, then restart the workload";

/// The keeper's main function. The node's first line says what to run. If that is not a program, the line is passed to
/// `serve_containers`.
pub(super) fn run(serve_containers: impl AsyncFnOnce(&str, Node) -> io::Result<()>) -> ExitCode {
    // The name is 15 bytes, which is the kernel's limit.
    let _ = rustix::thread::set_name(c"postroad-keeper");
    // Start a new session, so that the keeper gets no signals from the node's terminal.
    let _ = setsid();
    // Continue even if the keeper cannot leave the node's cgroup. `ContainmentKind::gap` describes the consequence.
    let _ = cgroup::leave_node();
    let work = async {
        let (line, node) = read_first_line()?;
        match ReplicaSpec::from_line(&line) {
            Some(spec) => serve_program(&spec, node).await,
            None => serve_containers(&line, node).await,
        }
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(work)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&format!(
                "this internal command can only be started by a node, for a workload's replica: {error}"
            ));
            ExitCode::FAILURE
        }
    }
}

/// Reads the node's first line from standard input, which is a socket. Returns the line and the connection to the node.
fn read_first_line() -> io::Result<(String, Node)> {
    let socket = StdUnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    activation::enter_directory(&socket)?;
    let mut line = String::new();
    io::BufReader::new(&socket).read_line(&mut line)?;
    socket.set_nonblocking(true)?;
    let node = Node::new(UnixStream::from_std(socket)?);
    Ok((line, node))
}

/// Runs a program as a replica, and then reports to the node how it ended.
async fn serve_program(spec: &ReplicaSpec, mut node: Node) -> io::Result<()> {
    if !spec.setup.secrets.is_empty() {
        forbid_core_dumps()?;
    }
    let (output, log) = io::pipe()?;
    let output_written = output_log::write_to(&output_file(&spec.label.policy), output)?;
    let mut kill_timer = KillTimer::new()?;

    let end = run_replica(spec, &mut node, log, &mut kill_timer).await.unwrap_or_else(ReplicaEnd::NotStarted);
    // Wait briefly for the output to be written, because the node reads a failed replica's last lines as soon as it
    // gets the report.
    let _ = output_written.recv_timeout(LAST_LINES_WAIT);
    node.send_report(&Report::Gone(end));
    withdraw(&spec.label);
    let _ = output_written.recv_timeout(OUTPUT_MAX);
    Ok(())
}

/// Runs the replica until it is proven gone.
async fn run_replica(
    spec: &ReplicaSpec,
    node: &mut Node,
    log: PipeWriter,
    kill_timer: &mut KillTimer,
) -> Result<ReplicaEnd, StartError> {
    let signals = Signals { child: signal(SignalKind::child())?, terminate: signal(SignalKind::terminate())? };
    // Become a subreaper, so that the replica's orphans become children of the keeper. Once the keeper has no children,
    // it knows that all of the replica's processes are gone.
    set_child_subreaper(Some(getpid())).map_err(io::Error::from)?;

    let (kind, mut containment) = prepare_containment(spec, &log)?;
    drop(log);
    match start_program(spec, kind, &containment, node, kill_timer) {
        Ok(Started { record, listener, countdown, first }) => {
            let watch = Watch { countdown, containment, record, node, is_running: false };
            Ok(watch.run(listener, first, signals).await)
        }
        Err(error) => {
            while !containment.kill_all() {
                sleep(KILL_INTERVAL).await;
            }
            Err(error)
        }
    }
}

/// Prepares the replica's first process, in the first kind of containment that works on this host.
fn prepare_containment(spec: &ReplicaSpec, log: &PipeWriter) -> Result<(ContainmentKind, Containment), StartError> {
    let mut tried = Vec::new();
    for kind in &spec.containments {
        match Containment::prepare(*kind, spec, log) {
            Ok(containment) => return Ok((*kind, containment)),
            Err(error) => tried.push((*kind, error.to_string())),
        }
    }
    Err(StartError::NotContained { tried })
}

/// The keeper's resources after the first process was told to execute the program.
struct Started<'a> {
    record: KeeperRecord,
    /// The socket on which a restarted node connects to the keeper.
    listener: UnixListener,
    countdown: Countdown<'a>,
    /// The connection to the first process.
    first: UnixStream,
}

/// Publishes the keeper's record, starts the countdown, and only then tells the first process to execute the program.
fn start_program<'a>(
    spec: &ReplicaSpec,
    kind: ContainmentKind,
    containment: &Containment,
    node: &Node,
    kill_timer: &'a mut KillTimer,
) -> Result<Started<'a>, StartError> {
    let record = KeeperRecord {
        label: spec.label.clone(),
        boot: boot(),
        keeper: ProcessIdentity::from_pid(getpid())?,
        first: ProcessIdentity::from_pid(containment.first.pid())?,
        containment: kind,
        group: containment.group.as_ref().map(|group| group.path().to_owned()),
        limits: containment.limits,
        requested_limits: Some(spec.limits),
        takes_requests: true,
        takes_commands: true,
        takes_pauses: true,
        containers: None,
    };
    let listener = publish(&record)?;
    let countdown = Countdown::start(spec.deadline, node, kill_timer)?;
    let first = containment.first.execute()?;
    first.set_nonblocking(true)?;
    Ok(Started { record, listener, countdown, first: UnixStream::from_std(first)? })
}

/// The signals that the keeper handles.
struct Signals {
    /// `SIGCHLD`: a process of the replica has exited.
    child: SignalStream,
    /// `SIGTERM`: the keeper is asked to stop the replica.
    terminate: SignalStream,
}

/// The state of the keeper's main loop, from the start of the replica until it is proven gone.
struct Watch<'a> {
    countdown: Countdown<'a>,
    containment: Containment,
    record: KeeperRecord,
    node: &'a mut Node,
    /// Whether the program was executed.
    is_running: bool,
}

impl Watch<'_> {
    /// Handles events until the replica is proven gone, and returns why it ended. The deadline timer is polled first,
    /// so that no other event can delay it.
    async fn run(mut self, listener: UnixListener, first: UnixStream, mut signals: Signals) -> ReplicaEnd {
        let (mut from_first, to_first) = split(first);
        let mut is_first_connected = true;
        while self.countdown.phase() != Phase::Gone {
            // A branch yields an event for the countdown, or continues the loop if it has none.
            let event = select! {
                biased;
                () = &mut self.countdown.timer => Event::Timer,
                response = self.countdown.freezer.next() => {
                    self.node.send_report(&Report::Answer(response));
                    continue;
                }
                report = from_first.next::<FirstReport>(), if is_first_connected => {
                    is_first_connected = report.is_some();
                    self.on_first_report(report);
                    if is_first_connected || self.containment.is_running() {
                        continue;
                    }
                    // The first process has exited, so whatever is left of the replica is killed.
                    Event::Kill
                }
                _ = signals.child.recv() => {
                    self.containment.first.reap();
                    // Act on the first process's exit only after its last reports have been read. The branch above does
                    // that once the connection closes.
                    if is_first_connected || self.containment.is_running() {
                        continue;
                    }
                    Event::Kill
                }
                _ = signals.terminate.recv() => Event::Stop,
                // A restarted node replaces the previous connection.
                Ok((stream, _)) = listener.accept() => {
                    self.node.replace(stream);
                    self.report_if_running();
                    continue;
                }
                Some(message) = self.node.incoming.next::<FromNode>() => match message {
                    // Each renewal of the lease arrives here, as `Order::Extend`.
                    FromNode::Order(order) => Event::from(order),
                    FromNode::Request(request) => {
                        self.forward_request(&request, &to_first);
                        continue;
                    }
                    FromNode::Pause(request) => {
                        self.on_pause(&request);
                        continue;
                    }
                },
            };
            self.countdown.on(event, &mut self.containment, self.node);
        }
        self.countdown.end.unwrap_or(ReplicaEnd::Expired)
    }

    /// Handles a report from the first process. `None` means that its connection has closed.
    fn on_first_report(&mut self, report: Option<FirstReport>) {
        match report {
            // After a failed start, the first process exits on its own.
            Some(FirstReport::Started(Err(error))) => self.countdown.end = Some(ReplicaEnd::NotStarted(error)),
            Some(FirstReport::Answer(response)) => self.node.send_report(&Report::Answer(response)),
            // The first process has already reported how the start went.
            None if self.is_running || matches!(self.countdown.end, Some(ReplicaEnd::NotStarted(_))) => {}
            // A first process that was killed before it could report counts as started. Its exit status then tells the
            // node what happened.
            Some(FirstReport::Started(Ok(()))) | None => {
                self.is_running = true;
                self.report_if_running();
            }
        }
    }

    /// Forwards a request from the node to the first process. If that fails, the keeper replies with the error.
    fn forward_request(&self, request: &Request, to_first: &Outgoing) {
        if let Err(error) = to_first.send(request) {
            let outcome = Err(format!("the replica is not accepting requests: {error}"));
            self.node.send_report(&Report::Answer(Answer::new(request.request, outcome)));
        }
    }

    /// Freezes or thaws the replica, which is possible only if it has a cgroup.
    fn on_pause(&mut self, request: &Request<Pause>) {
        let groups = match &self.record.group {
            Some(group) => Ok(vec![group.clone()]),
            None => Err(NO_CGROUP),
        };
        self.countdown.on_pause(request, groups, self.node);
    }

    fn report_if_running(&self) {
        if self.is_running {
            self.node.send_report(&Report::Running(Box::new(self.record.clone())));
        }
    }
}
