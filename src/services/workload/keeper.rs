//! The keeper's process: it starts one replica, stops it by a deadline that it was told, and proves that nothing is
//! left.
//!
//! While the replica runs, nothing here waits for the node or for a disk: either may hang just when the replica has to
//! stop. If the keeper itself freezes, its [`KillTimer`] kills both keeper and replica.

use std::{
    io::{self, BufRead, PipeWriter},
    os::{fd::AsFd, unix::net::UnixStream as StdUnixStream},
    process::ExitCode,
    time::Duration,
};

use postroad_cluster::workload::lease::keeper::{Event, Phase};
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
        Answer, ContainmentKind, FirstReport, FromNode, KeeperRecord, ReplicaEnd, ReplicaSpec, Report, Request,
        StartError, output_file,
    },
    output_log,
    process::{ProcessIdentity, boot, forbid_core_dumps},
};

/// How long the last output of a replica may take to reach its file.
const OUTPUT_MAX: Duration = Duration::from_secs(1);

/// How long the news of a replica's end waits for that output. A disk that hangs must not hold up a takeover.
const LAST_LINES_WAIT: Duration = Duration::from_millis(250);

/// How often it is looked whether what was prepared in vain has stopped.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

const NO_CGROUP: &str = "this host gives the replica no cgroup of version 2, so it cannot be paused. Run the node as \
    root, or under systemd with postroad service install, and restart the workload";

/// The process, from its start to its end. `serve_containers` gets the node's first line if that is not about a
/// program.
pub(super) fn run(serve_containers: impl AsyncFnOnce(&str, Node) -> io::Result<()>) -> ExitCode {
    // The longest name that the kernel takes.
    let _ = rustix::thread::set_name(c"postroad-keeper");
    // The signals of the node's terminal are for the node alone.
    let _ = setsid();
    // Where this fails, `ContainmentKind::gap` says what follows.
    let _ = cgroup::leave_node();
    let work = async {
        let (order, node) = hear_node()?;
        match ReplicaSpec::from_line(&order) {
            Some(spec) => serve(&spec, node).await,
            None => serve_containers(&order, node).await,
        }
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(work)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("only a node starts this, beside a replica of a workload: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Takes the order for a replica from the node.
fn hear_node() -> io::Result<(String, Node)> {
    let node = StdUnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    activation::enter_directory(&node)?;
    let mut order = String::new();
    io::BufReader::new(&node).read_line(&mut order)?;
    node.set_nonblocking(true)?;
    Ok((order, Node::new(UnixStream::from_std(node)?)))
}

/// Runs a program as a replica, and says in the end what became of it.
async fn serve(spec: &ReplicaSpec, mut node: Node) -> io::Result<()> {
    if !spec.setup.secrets.is_empty() {
        forbid_core_dumps()?;
    }
    let (output, log) = io::pipe()?;
    let written = output_log::write_to(&output_file(&spec.label.policy), output)?;
    let mut kill_timer = KillTimer::new()?;

    let end = keep(spec, &mut node, log, &mut kill_timer).await.unwrap_or_else(ReplicaEnd::NotStarted);
    // The node reads a failed replica's last lines as soon as it hears of the end.
    let _ = written.recv_timeout(LAST_LINES_WAIT);
    node.tell(&Report::Gone(end));
    withdraw(&spec.label);
    let _ = written.recv_timeout(OUTPUT_MAX);
    Ok(())
}

/// Runs the replica until it is proved gone.
async fn keep(
    spec: &ReplicaSpec,
    node: &mut Node,
    log: PipeWriter,
    kill_timer: &mut KillTimer,
) -> Result<ReplicaEnd, StartError> {
    let signals = (signal(SignalKind::child())?, signal(SignalKind::terminate())?);
    set_child_subreaper(Some(getpid())).map_err(io::Error::from)?;

    let (kind, mut containment) = contain(spec, &log)?;
    drop(log);
    match start(spec, kind, &containment, node, kill_timer) {
        Ok((record, listener, countdown, first)) => {
            let watch = Watch { countdown, containment, record, node, is_running: false };
            Ok(watch.run(listener, first, signals).await)
        }
        Err(error) => {
            while !containment.kill_all() {
                sleep(LOOK_INTERVAL).await;
            }
            Err(error)
        }
    }
}

/// Prepares the replica in the first way that the host allows.
fn contain(spec: &ReplicaSpec, log: &PipeWriter) -> Result<(ContainmentKind, Containment), StartError> {
    let mut tried = Vec::new();
    for kind in &spec.containments {
        match Containment::prepare(*kind, spec, log) {
            Ok(containment) => return Ok((*kind, containment)),
            Err(error) => tried.push((*kind, error.to_string())),
        }
    }
    Err(StartError::NotContained { tried })
}

/// Records the replica, and has its first process execute the program.
fn start<'a>(
    spec: &ReplicaSpec,
    kind: ContainmentKind,
    containment: &Containment,
    node: &Node,
    kill_timer: &'a mut KillTimer,
) -> Result<(KeeperRecord, UnixListener, Countdown<'a>, UnixStream), StartError> {
    let record = KeeperRecord {
        label: spec.label.clone(),
        boot: boot(),
        keeper: ProcessIdentity::of(getpid())?,
        first: ProcessIdentity::of(containment.first.pid())?,
        containment: kind,
        group: containment.group.as_ref().map(|group| group.path().to_owned()),
        limits: containment.limits,
        takes_requests: true,
        takes_commands: true,
        takes_pauses: true,
        containers: None,
    };
    let listener = publish(&record)?;
    let countdown = Countdown::start(spec.deadline, node, kill_timer)?;
    let first = containment.first.execute()?;
    first.set_nonblocking(true)?;
    Ok((record, listener, countdown, UnixStream::from_std(first)?))
}

/// A replica that was told to start, until it is proved gone.
struct Watch<'a> {
    countdown: Countdown<'a>,
    containment: Containment,
    record: KeeperRecord,
    node: &'a mut Node,
    /// Whether its program was executed.
    is_running: bool,
}

impl Watch<'_> {
    async fn run(
        mut self,
        listener: UnixListener,
        first: UnixStream,
        (mut children, mut terminated): (SignalStream, SignalStream),
    ) -> ReplicaEnd {
        let (mut reports, requests) = split(first);
        let mut has_first = true;
        while self.countdown.phase() != Phase::Gone {
            let event = select! {
                biased;
                () = &mut self.countdown.timer => Event::Timer,
                answer = self.countdown.freezer.next() => {
                    self.node.tell(&Report::Answer(answer));
                    continue;
                }
                report = reports.next::<FirstReport>(), if has_first => {
                    has_first = report.is_some();
                    self.on_first(report);
                    if has_first || self.containment.is_running() {
                        continue;
                    }
                    Event::Kill
                }
                _ = children.recv() => {
                    self.containment.first.reap();
                    // What it has said before its exit is read first. Its connection has ended with it.
                    if has_first || self.containment.is_running() {
                        continue;
                    }
                    Event::Kill
                }
                _ = terminated.recv() => Event::Stop,
                Ok((stream, _)) = listener.accept() => {
                    self.node.replace(stream);
                    self.report_running();
                    continue;
                }
                Some(said) = self.node.incoming.next::<FromNode>() => match said {
                    FromNode::Order(order) => order.into(),
                    FromNode::Request(request) => {
                        self.pass_on(&request, &requests);
                        continue;
                    }
                    FromNode::Pause(request) => {
                        let groups = self.record.group.clone().map(|group| vec![group]).ok_or(NO_CGROUP);
                        self.countdown.on_pause(&request, groups, self.node);
                        continue;
                    }
                },
            };
            self.countdown.on(event, &mut self.containment);
        }
        self.countdown.end.unwrap_or(ReplicaEnd::Expired)
    }

    /// Takes what the first process says, or the end of its connection.
    fn on_first(&mut self, report: Option<FirstReport>) {
        match report {
            // The first process stops by itself then.
            Some(FirstReport::Started(Err(error))) => self.countdown.end = Some(ReplicaEnd::NotStarted(error)),
            Some(FirstReport::Answer(answer)) => self.node.tell(&Report::Answer(answer)),
            None if self.is_running || matches!(self.countdown.end, Some(ReplicaEnd::NotStarted(_))) => {}
            // If it was killed before it could report, its exit status tells the node why.
            Some(FirstReport::Started(Ok(()))) | None => {
                self.is_running = true;
                self.report_running();
            }
        }
    }

    fn pass_on(&self, request: &Request, first: &Outgoing) {
        if let Err(error) = first.send(request) {
            let outcome = Err(format!("the replica takes no requests: {error}"));
            self.node.tell(&Report::Answer(Answer::new(request.request, outcome)));
        }
    }

    fn report_running(&self) {
        if self.is_running {
            self.node.tell(&Report::Running(Box::new(self.record.clone())));
        }
    }
}
