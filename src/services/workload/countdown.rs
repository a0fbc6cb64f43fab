//! Logic that process keepers and container keepers share: making the keeper discoverable by the node, and executing
//! the decisions of [`Keeper`] on time.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};

use postroad_actors::ports::replica::StopKill;
use postroad_cluster::workload::lease::keeper::{Deadline, Effect, Event, Keeper, Phase};
use postroad_core::{
    behavior::{Behavior, Turn},
    time::{Clock, Timer},
};
use postroad_host::system::clock::BootClock;
use tokio::net::{UnixListener, UnixStream};

use super::{
    connection::{Incoming, Outgoing, split},
    freezer::Freezer,
    kill_timer::KillTimer,
    message::{KeeperRecord, Pause, ReplicaEnd, ReplicaLabel, Report, Request, StartError, line},
};

const STOPPING: &str = "the replica is stopping";

/// The connection to the node process that connected most recently.
pub(crate) struct Node {
    pub(super) incoming: Incoming,
    outgoing: Outgoing,
}

impl Node {
    pub(super) fn new(stream: UnixStream) -> Self {
        let (incoming, outgoing) = split(stream);
        Self { incoming, outgoing }
    }

    /// Sends a report. Errors are ignored, because a node that has exited is not waiting for anything.
    pub(super) fn send_report(&self, report: &Report) {
        let _ = self.outgoing.send(report);
    }

    pub(super) fn replace(&mut self, stream: UnixStream) {
        // Tell the previous node process why its connection closes. It may still be shutting down, and would otherwise
        // conclude that the keeper has died.
        self.send_report(&Report::Replaced);
        *self = Self::new(stream);
    }
}

/// Creates the socket and the record through which later node processes find the keeper and its replica.
pub(super) fn publish(record: &KeeperRecord) -> io::Result<UnixListener> {
    let label = &record.label;
    let listener = UnixListener::bind(label.socket_file())?;
    fs::set_permissions(label.socket_file(), Permissions::from_mode(0o600))?;
    let unfinished = label.record_file().with_extension("new");
    fs::write(&unfinished, line(record))?;
    fs::rename(unfinished, label.record_file())?;
    Ok(listener)
}

/// Undoes [`publish`], even if it only partly succeeded.
pub(super) fn withdraw(label: &ReplicaLabel) {
    for file in [label.record_file(), label.socket_file()] {
        let _ = fs::remove_file(file);
    }
}

/// The processes of a replica, as seen by the keeper that has to stop them.
pub(super) trait Subject {
    /// Returns the reason if the replica has exited on its own.
    fn exit_reason(&self) -> Option<ReplicaEnd>;

    /// Returns whether a program that should receive the stop signal is still running.
    fn is_running(&self) -> bool;

    /// Asks the replica to stop.
    fn terminate(&mut self);

    /// Kills everything. Returns `true` only if it is certain that nothing is left and nothing can start.
    fn kill_all(&mut self) -> bool;
}

/// A replica's deadline, with the timers that enforce it.
pub(super) struct Countdown<'a> {
    keeper: Keeper,
    clock: BootClock,
    kill_timer: &'a mut KillTimer,
    /// [`Event::Timer`] is due when this timer fires.
    pub(super) timer: Timer,
    pub(super) freezer: Freezer,
    /// Why the replica is stopping, or `None` while it is running.
    pub(super) end: Option<ReplicaEnd>,
}

impl<'a> Countdown<'a> {
    /// Starts the countdown. Fails if the node has closed its connection, or if there is too little time left to stop
    /// the replica. The caller must publish its record first, or a starting node could miss this replica when it scans
    /// for replicas.
    pub(super) fn start(deadline: Deadline, node: &Node, kill_timer: &'a mut KillTimer) -> Result<Self, StartError> {
        if node.outgoing.is_closed() {
            return Err(StartError::NoKeeper { error: "the node has stopped".to_owned() });
        }
        let clock = BootClock::start()?;
        // Read the clock as late as possible, because preparation may have been slow or the host may have been
        // suspended.
        let keeper = Keeper::new(clock.now(), deadline).ok_or(StartError::TooLate)?;
        kill_timer.set(keeper.killed_at(clock.now()))?;
        let timer = clock.sleep_until(deadline.ends_from());
        Ok(Self { keeper, freezer: Freezer::new(clock.clone()), clock, kill_timer, timer, end: None })
    }

    pub(super) const fn phase(&self) -> Phase {
        self.keeper.phase
    }

    /// Returns whether the replica is being stopped on request and there is still time before its deadline forces the
    /// stop.
    pub(super) fn has_time(&self) -> bool {
        matches!(self.keeper.phase, Phase::Stopping { .. }) && self.clock.now() < self.keeper.deadline.ends_from()
    }

    /// Handles a freeze or thaw request. `groups` is the replica's cgroups, or the reason why it has none.
    pub(super) fn on_pause(&mut self, requested: &Request<Pause>, groups: Result<Vec<PathBuf>, &str>, node: &Node) {
        let groups = if self.keeper.phase == Phase::Running { groups } else { Err(STOPPING) };
        match requested.action {
            Pause::Freeze(at_most) => self.freezer.freeze(requested.request, groups, at_most),
            Pause::Thaw => node.send_report(&Report::Answer(self.freezer.thaw(requested.request))),
        }
    }

    /// Passes an event to the [`Keeper`] state machine, and executes the resulting effects.
    pub(super) fn on(&mut self, event: Event, subject: &mut impl Subject, node: &Node) {
        let before = self.keeper.phase;
        let now = self.clock.now();
        let mut effects = Vec::new();
        let end = match event {
            Event::Stop => ReplicaEnd::Stopped,
            Event::Kill => subject.exit_reason().unwrap_or(ReplicaEnd::Killed),
            _ => ReplicaEnd::Expired,
        };
        self.keeper.on(Turn { now, ..Turn::default() }, event, &mut effects);
        if before == Phase::Running && self.keeper.phase != Phase::Running {
            self.end.get_or_insert(end);
            // Thaw the replica, because a frozen program cannot shut down gracefully.
            self.freezer.interrupt(STOPPING);
        }
        if let Some(kill) = StopKill::of(before, self.keeper.phase, now)
            && subject.is_running()
        {
            self.end = Some(ReplicaEnd::StoppedByKill(kill));
        }
        let mut response = None;
        for effect in effects {
            match effect {
                Effect::Terminate => subject.terminate(),
                Effect::Kill => {
                    if subject.kill_all() {
                        return self.on(Event::Emptied, subject, node);
                    }
                }
                Effect::WakeAt { at } => self.timer = self.clock.sleep_until(at),
                Effect::Confirm(shortened) => response = Some(shortened),
            }
        }
        // If this fails, the kill timer keeps its previous expiry. That is safe unless the node relies on a shorter
        // deadline, so a shortened deadline is confirmed only if the timer was set.
        let is_timer_set = self.kill_timer.set(self.keeper.killed_at(now)).is_ok();
        if is_timer_set && let Some(shortened) = response {
            node.send_report(&Report::Shortened(shortened));
        }
    }
}
