//! Simulated one-off processes. Each has a keeper that runs the real keeper's logic.
//!
//! A simulated command consists of a path, its duration in seconds, and its exit status. Like a careless program, it
//! exits with status 0 when it gets a stop signal.

use std::{
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::ports::{
    command::{CommandControl, CommandFuture, StartedCommand, TerminalSize, Written},
    one_off::{OneOff, OneOffStart},
    replica::{EndFuture, FoundReplica, HostUsage, OutcomeFuture, ReplicaEnd, ReplicaHandle},
};
use postroad_cluster::{
    id::Name,
    workload::{
        lease::{
            Epoch,
            claimant::Cause,
            keeper::{Effect, Event, Keeper, Order, Phase, Shortened},
        },
        settings::ProcessSignal,
    },
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    time::Clock as _,
};
use tokio::{
    sync::{Notify, mpsc},
    time::sleep,
};

use super::{ENDS_AFTER, SimProgram, SimReplicaRunner, SimReplicas, lock};
use crate::{clock::SimClock, network::Host};

const KILLED: i32 = 137;

/// The ground truth about a one-off whose command has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenOneOff {
    pub host: Host,
    /// The version of the revision whose settings it uses.
    pub version: String,
    /// The exit status, or `None` while it is running.
    pub status: Option<i32>,
}

#[derive(Clone, Debug)]
pub(super) struct SimOneOff(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    host: Host,
    workload: Name,
    epoch: Epoch,
    version: String,
    orders: mpsc::UnboundedSender<Order>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    is_started: bool,
    status: Option<i32>,
    shortened: Option<Shortened>,
    end: Option<ReplicaEnd>,
}

/// How long a command takes, and its exit status.
pub(super) fn duration_and_status(words: &[String]) -> (Duration, i32) {
    let seconds = words.get(1).and_then(|word| word.parse().ok()).unwrap_or(0);
    (Duration::from_secs(seconds), words.get(2).and_then(|word| word.parse().ok()).unwrap_or(0))
}

/// A command that reads nothing, and writes one line.
pub(super) fn started(version: &str, control: Arc<dyn CommandControl>) -> StartedCommand {
    let (written, output) = mpsc::channel(1);
    let _ = written.try_send(Ok(Written { is_error: false, bytes: format!("{version} migrates\n").into() }));
    StartedCommand { input: Box::pin(tokio::io::sink()), output, control }
}

pub(super) fn open(runner: &SimReplicaRunner, start: OneOffStart) -> Result<OneOff, String> {
    let OneOffStart { own, request, .. } = start;
    let keeper = Keeper::new(runner.clock.now(), own.deadline).ok_or("its lease ends too soon")?;
    let (orders, heard) = mpsc::unbounded_channel();
    let version = SimProgram::of(&own.program.command).version;
    let host = runner.host;
    let workload = own.workload;
    let epoch = own.epoch;
    let shared = Shared { host, workload, epoch, version, orders, state: Mutex::default(), changed: Notify::new() };
    let one_off = SimOneOff(Arc::new(shared));
    runner.replicas.truth().one_offs.push(one_off.clone());
    tokio::spawn(one_off.clone().keep(runner.clock.clone(), keeper, heard));
    let keeper = Arc::new(one_off.clone());
    let start = async move {
        lock(&one_off.0.state).is_started = true;
        let (takes, status) = duration_and_status(&request.words);
        one_off.exit_after(takes, status);
        let version = one_off.0.version.clone();
        let ended = move || -> CommandFuture<i32> { Box::pin(one_off.clone().until(|state| state.status.map(Ok))) };
        Ok(started(&version, Arc::new(Awaited(ended))))
    };
    Ok(OneOff { keeper, start: Box::pin(start) })
}

impl SimReplicas {
    /// Returns all of a workload's one-off processes that have ever run, oldest first.
    #[doc(hidden)]
    #[must_use]
    pub fn one_offs(&self, workload: &Name) -> Vec<SeenOneOff> {
        let seen = |SimOneOff(one_off): &SimOneOff| {
            let state = lock(&one_off.state);
            let seen = SeenOneOff { host: one_off.host, version: one_off.version.clone(), status: state.status };
            (one_off.workload == *workload && state.is_started).then_some(seen)
        };
        self.truth().one_offs.iter().filter_map(seen).collect()
    }
}

impl SimOneOff {
    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut lock(&self.0.state));
        self.0.changed.notify_waiters();
    }

    async fn until<T>(self, check: impl Fn(&State) -> Option<T> + Send) -> T {
        loop {
            let changed = self.0.changed.notified();
            let seen = check(&lock(&self.0.state));
            if let Some(seen) = seen {
                return seen;
            }
            changed.await;
        }
    }

    fn exit_after(&self, after: Duration, status: i32) {
        let this = self.clone();
        tokio::spawn(async move {
            sleep(after).await;
            this.change(|state| _ = state.status.get_or_insert(status));
        });
    }

    fn end(&self, failure: Option<String>) {
        self.change(|state| {
            state.status.get_or_insert(KILLED);
            state.end.get_or_insert(ReplicaEnd { cause: Cause::Kept, failure, kill: None });
        });
    }

    pub(super) fn crash(&self, host: Host) {
        if self.0.host == host {
            self.end(None);
        }
    }

    pub(super) fn found(&self, host: Host) -> Option<FoundReplica> {
        let workload = self.0.workload.clone();
        let epoch = self.0.epoch;
        let is_left = self.0.host == host && lock(&self.0.state).end.is_none();
        is_left.then(|| FoundReplica { workload, epoch, handle: Arc::new(self.clone()) })
    }

    /// Returns the one-off's host, if it belongs to this workload and its command is running.
    pub(super) fn running_on(&self, workload: &Name) -> Option<Host> {
        let state = lock(&self.0.state);
        (self.0.workload == *workload && state.is_started && state.status.is_none()).then_some(self.0.host)
    }

    /// The keeper's process.
    async fn keep(self, clock: SimClock, mut keeper: Keeper, mut heard: mpsc::UnboundedReceiver<Order>) {
        let mut due = clock.now();
        let mut effects = Vec::new();
        let mut failure = None;
        while keeper.phase < Phase::Killing {
            let event = tokio::select! {
                biased;
                Some(order) = heard.recv() => order.into(),
                () = clock.sleep_until(due) => Event::Timer,
                _ = self.clone().until(|state| state.status), if keeper.phase > Phase::Running => break,
            };
            let may_expire = keeper.phase == Phase::Running && event == Event::Timer;
            keeper.on(Turn { now: clock.now(), ..Turn::default() }, event, &mut effects);
            if may_expire && keeper.phase > Phase::Running {
                failure = Some("its deadline has come".to_owned());
            }
            for effect in effects.drain(..) {
                match effect {
                    Effect::Terminate => self.exit_after(ENDS_AFTER, 0),
                    Effect::Kill => {}
                    Effect::WakeAt { at } => due = at,
                    Effect::Confirm(shortened) => lock(&self.0.state).shortened = Some(shortened),
                }
            }
        }
        self.end(failure);
    }
}

impl ReplicaHandle for SimOneOff {
    fn order(&self, order: Order) {
        // A keeper that has exited receives nothing.
        let _ = self.0.orders.send(order);
    }

    fn shortened(&self) -> Option<Shortened> {
        lock(&self.0.state).shortened
    }

    fn gap(&self) -> Option<String> {
        None
    }

    fn usage(&self) -> HostUsage {
        HostUsage::default()
    }

    fn ended(&self) -> EndFuture {
        Box::pin(self.clone().until(|state| state.end.clone()))
    }

    fn reload(&self, _signal: ProcessSignal) -> OutcomeFuture {
        Box::pin(ready(Err("a one-off cannot be reloaded".to_owned())))
    }
}

/// A handle to a command that only supports waiting. The node stops a one-off through its keeper, and simulated
/// commands have no terminal.
pub(super) struct Awaited<F>(pub(super) F);

impl<F: Fn() -> CommandFuture<i32> + Send + Sync> CommandControl for Awaited<F> {
    fn resize(&self, _size: TerminalSize) -> CommandFuture<()> {
        self.kill()
    }

    fn hang_up(&self) -> CommandFuture<()> {
        self.kill()
    }

    fn kill(&self) -> CommandFuture<()> {
        Box::pin(ready(Err("a simulated command only supports waiting".to_owned())))
    }

    fn ended(&self) -> CommandFuture<i32> {
        self.0()
    }
}
