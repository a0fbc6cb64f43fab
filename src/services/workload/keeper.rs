//! The keeper's process: it starts one replica, stops it by a deadline that it was told, and proves that nothing is
//! left.
//!
//! [`Keeper`] decides, and this module acts. While the replica runs, nothing here waits for the node or for a disk:
//! either may hang just when the replica has to stop. If the keeper itself freezes, its [`KillTimer`] kills both keeper
//! and replica.

use std::{
    fs::{self, Permissions},
    io::{self, BufRead, PipeWriter},
    os::{
        fd::AsFd,
        unix::{fs::PermissionsExt, net::UnixStream as StdUnixStream},
    },
    process::ExitCode,
    time::Duration,
};

use postroad_actors::ports::replica::StopKill;
use postroad_cluster::workload::lease::keeper::{Deadline, Effect, Event, Keeper, Phase};
use postroad_core::{
    behavior::{Behavior, Turn},
    time::{Clock, Timer},
};
use postroad_host::system::clock::BootClock;
use rustix::process::{Signal, getpid, set_child_subreaper, setsid};
use tokio::{
    net::{UnixListener, UnixStream},
    runtime, select,
    signal::unix::{Signal as SignalStream, SignalKind, signal},
    time::sleep,
};

use super::{
    activation, cgroup,
    connection::{Incoming, Outgoing, split},
    containment::Containment,
    kill_timer::KillTimer,
    message::{
        Answer, ContainmentKind, FirstReport, FromNode, KeeperRecord, ReplicaEnd, ReplicaLabel, ReplicaSpec, Report,
        Request, StartError, line, output_file,
    },
    output_log,
    process::{ProcessIdentity, boot, forbid_core_dumps, signal_descendants},
    signals::system_signal,
};

/// How long the last output of a replica may take to reach its file. Nobody waits for that but the file's readers.
const OUTPUT_MAX: Duration = Duration::from_secs(1);

/// How often it is looked whether what was prepared in vain has stopped.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// The connection to the node.
type Node = (Incoming, Outgoing);

/// The process, from its start to its end.
pub(super) fn run() -> ExitCode {
    // The longest name that the kernel takes.
    let _ = rustix::thread::set_name(c"postroad-keeper");
    // The signals of the node's terminal are for the node alone.
    let _ = setsid();
    // Where this fails, `ContainmentKind::gap` says what follows.
    let _ = cgroup::leave_node();
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(serve())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("only a node starts this, beside a replica of a workload: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Takes the order for a replica from the node, and says in the end what became of it.
async fn serve() -> io::Result<()> {
    let node = StdUnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    activation::enter_directory(&node)?;
    let mut order = String::new();
    io::BufReader::new(&node).read_line(&mut order)?;
    let spec = ReplicaSpec::from_line(&order).ok_or(io::ErrorKind::InvalidData)?;
    if !spec.setup.secrets.is_empty() {
        forbid_core_dumps()?;
    }
    node.set_nonblocking(true)?;
    let mut node = split(UnixStream::from_std(node)?);
    let (output, log) = io::pipe()?;
    let written = output_log::write_to(&output_file(&spec.label.policy), output)?;
    let mut kill_timer = KillTimer::new()?;

    let end = keep(&spec, &mut node, log, &mut kill_timer).await.unwrap_or_else(ReplicaEnd::NotStarted);
    // Without a node there is nobody to tell.
    let _ = node.1.send(&Report::Gone(end));

    for file in [spec.label.record_file(), spec.label.socket_file()] {
        // There is none where the replica was not even prepared.
        let _ = fs::remove_file(file);
    }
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
    let clock = BootClock::start()?;
    let signals = (signal(SignalKind::child())?, signal(SignalKind::terminate())?);
    set_child_subreaper(Some(getpid())).map_err(io::Error::from)?;
    let keeper = ProcessIdentity::of(getpid())?;

    let (kind, mut containment) = contain(spec, &log)?;
    drop(log);
    // In this order: a node that starts just now may have looked for replicas before it could find this one.
    let started = remember(&spec.label, keeper, kind, &containment)
        .map_err(StartError::from)
        .and_then(|found| Ok((found, start(spec.deadline, node, &clock, &containment, kill_timer)?)));
    match started {
        Ok(((record, listener), (keeper, first))) => {
            let timer = clock.sleep_until(keeper.deadline.ends_from());
            let stop_signal = system_signal(spec.setup.settings.stop_signal.unwrap_or_default());
            let (is_running, end) = (false, None);
            let watch =
                Watch { keeper, containment, record, node, clock, timer, kill_timer, stop_signal, is_running, end };
            Ok(watch.run(listener, first, signals).await)
        }
        Err(error) => {
            while !containment.is_gone() {
                containment.kill();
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

/// Lets later nodes find the keeper and its replica.
fn remember(
    label: &ReplicaLabel,
    keeper: ProcessIdentity,
    kind: ContainmentKind,
    containment: &Containment,
) -> io::Result<(KeeperRecord, UnixListener)> {
    let record = KeeperRecord {
        label: label.clone(),
        boot: boot(),
        keeper,
        first: ProcessIdentity::of(containment.first.pid())?,
        containment: kind,
        group: containment.group.as_ref().map(|group| group.path().to_owned()),
        limits: containment.limits,
        takes_requests: true,
    };
    let listener = UnixListener::bind(label.socket_file())?;
    fs::set_permissions(label.socket_file(), Permissions::from_mode(0o600))?;
    let unfinished = label.record_file().with_extension("new");
    fs::write(&unfinished, line(&record))?;
    fs::rename(unfinished, label.record_file())?;
    Ok((record, listener))
}

/// Starts the replica, if there is a node that wants it and the time to stop it.
fn start(
    deadline: Deadline,
    node: &Node,
    clock: &BootClock,
    containment: &Containment,
    kill_timer: &mut KillTimer,
) -> Result<(Keeper, UnixStream), StartError> {
    if node.1.is_closed() {
        return Err(StartError::NoKeeper { error: "the node has stopped".to_owned() });
    }
    // Read at the last moment: preparing may have taken long, and the host may have slept.
    let keeper = Keeper::new(clock.now(), deadline).ok_or(StartError::TooLate)?;
    kill_timer.set(keeper.killed_at(clock.now()))?;
    let first = containment.first.execute()?;
    first.set_nonblocking(true)?;
    Ok((keeper, UnixStream::from_std(first)?))
}

/// A replica that was told to start, until it is proved gone.
struct Watch<'a> {
    keeper: Keeper,
    containment: Containment,
    record: KeeperRecord,
    /// The newest one that has connected.
    node: &'a mut Node,
    clock: BootClock,
    timer: Timer,
    kill_timer: &'a mut KillTimer,
    stop_signal: Signal,
    /// Whether its program was executed.
    is_running: bool,
    /// Why it stops, once that is so.
    end: Option<ReplicaEnd>,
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
        while self.keeper.phase != Phase::Gone {
            let event = select! {
                biased;
                () = &mut self.timer => Event::Timer,
                report = reports.next::<FirstReport>(), if has_first => {
                    has_first = report.is_some();
                    self.on_first(report);
                    if has_first || self.containment.first.status().is_none() {
                        continue;
                    }
                    Event::Kill
                }
                _ = children.recv() => {
                    self.containment.first.reap();
                    // What it has said before its exit is read first. Its connection has ended with it.
                    if has_first || self.containment.first.status().is_none() {
                        continue;
                    }
                    Event::Kill
                }
                _ = terminated.recv() => Event::Stop,
                Ok((stream, _)) = listener.accept() => {
                    // Otherwise a node that is just stopping would take the end of its connection for the keeper's.
                    let _ = self.node.1.send(&Report::Replaced);
                    *self.node = split(stream);
                    self.report_running();
                    continue;
                }
                Some(said) = self.node.0.next::<FromNode>() => match said {
                    FromNode::Order(order) => order.into(),
                    FromNode::Request(request) => {
                        self.pass_on(&request, &requests);
                        continue;
                    }
                },
            };
            self.on(event);
        }
        self.end.unwrap_or(ReplicaEnd::Expired)
    }

    /// Takes what the first process says, or the end of its connection.
    fn on_first(&mut self, report: Option<FirstReport>) {
        match report {
            // The first process stops by itself then.
            Some(FirstReport::Started(Err(error))) => self.end = Some(ReplicaEnd::NotStarted(error)),
            Some(FirstReport::Answer(answer)) => self.answer(answer),
            None if self.is_running || matches!(self.end, Some(ReplicaEnd::NotStarted(_))) => {}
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
            self.answer(Answer { request: request.request, outcome });
        }
    }

    fn answer(&self, answer: Answer) {
        // A node that has stopped waits for no answer.
        let _ = self.node.1.send(&Report::Answer(answer));
    }

    fn report_running(&self) {
        if self.is_running {
            // One that has stopped meanwhile needs no report.
            let _ = self.node.1.send(&Report::Running(self.record.clone()));
        }
    }

    /// Lets the behavior decide, and does what it says.
    fn on(&mut self, event: Event) {
        let end = match (&event, self.containment.first.status()) {
            (Event::Stop, _) => ReplicaEnd::Stopped,
            (Event::Kill, Some(_)) if self.containment.is_out_of_memory() => ReplicaEnd::OutOfMemory,
            (Event::Kill, Some(status)) => ReplicaEnd::Exited { status },
            (Event::Kill, None) => ReplicaEnd::Killed,
            _ => ReplicaEnd::Expired,
        };
        let (before, now, mut effects) = (self.keeper.phase, self.clock.now(), Vec::new());
        self.keeper.on(Turn { now, ..Turn::default() }, event, &mut effects);
        if before == Phase::Running && self.keeper.phase != Phase::Running {
            self.end.get_or_insert(end);
        }
        if let Some(kill) = StopKill::of(before, self.keeper.phase, now)
            && self.containment.first.status().is_none()
        {
            self.end = Some(ReplicaEnd::StoppedByKill(kill));
        }
        for effect in effects {
            match effect {
                Effect::Terminate => signal_descendants(self.stop_signal),
                Effect::Kill => {
                    self.containment.kill();
                    if self.containment.is_gone() {
                        return self.on(Event::Emptied);
                    }
                }
                Effect::WakeAt { at } => self.timer = self.clock.sleep_until(at),
            }
        }
        // If this fails, the earlier time holds, which is safe.
        let _ = self.kill_timer.set(self.keeper.killed_at(now));
    }
}
