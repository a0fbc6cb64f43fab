//! The worker's connection to its supervisor. A process has at most one, and a dedicated thread reads from it.

use std::{
    collections::VecDeque,
    io, mem,
    os::fd::{BorrowedFd, OwnedFd},
    sync::{Condvar, Mutex, OnceLock},
    time::Duration,
};

use postroad_runtime::locks::lock;
use rustix::process::{Signal, getpid, kill_process};
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};

use super::{
    channel::{Channel, Received},
    message::{Launch, Note, Order, Reload, Report},
    store::Store,
};

/// How long a bind waits for the supervisor to close a socket. The supervisor replies immediately unless it is stopped.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The queue capacity for [`Order::Refresh`] and [`Order::HandOver`]. The supervisor waits for a reply to one such
/// order before it sends the next.
const TASKS_MAX: usize = 2;

static LINK: OnceLock<Link> = OnceLock::new();

/// Returns the connection to the supervisor, or `None` if this process is not a worker.
pub(crate) fn link() -> Option<&'static Link> {
    LINK.get()
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(super) channel: Channel,
    pub(super) launch: Launch,
    pub(super) inventory: Mutex<UnusedDescriptors>,
    pub(super) view: watch::Sender<View>,
    /// The number of [`Order::Stop`] messages received, and whether the last was caused by SIGINT.
    pub(super) stops: watch::Sender<(u32, bool)>,
    /// [`Order::Refresh`] and [`Order::HandOver`].
    tasks: mpsc::Sender<Order>,
    pub(super) task_receiver: tokio::sync::Mutex<mpsc::Receiver<Order>>,
    /// The runtimes that must each run a task before a ping is answered, so that the supervisor notices one that hangs.
    runtimes: Mutex<Vec<Handle>>,
    synced: (Mutex<u64>, Condvar),
}

/// The descriptors that the supervisor holds and that nothing in this worker uses.
#[derive(Debug, Default)]
pub(super) struct UnusedDescriptors {
    pub(super) unused: Store,
    pub(super) last_id: u64,
    /// Whether the worker is neither starting nor handing over. If so, a listener that it drops is no longer needed.
    pub(super) is_settled: bool,
    /// Counts the changes of `is_settled`.
    pub(super) period: u64,
    /// How many descriptors the supervisor was told to close.
    closes: u64,
}

#[derive(Debug, Default)]
pub(super) struct View {
    report: Report,
    /// This worker's reload requests that may not be in the report yet.
    pub(super) unconfirmed: VecDeque<Reload>,
    pub(super) warnings: Vec<String>,
}

impl View {
    pub(super) fn report(&self) -> Report {
        let mut report = self.report.clone();
        report.reloads.extend(self.unconfirmed.iter().cloned());
        report.warnings.clone_from(&self.warnings);
        report
    }
}

impl Link {
    pub(super) fn install(channel: Channel, launch: Launch) {
        let (tasks, task_receiver) = mpsc::channel(TASKS_MAX);
        LINK.get_or_init(|| Self {
            channel,
            launch,
            inventory: Mutex::default(),
            view: watch::Sender::default(),
            stops: watch::Sender::default(),
            tasks,
            task_receiver: task_receiver.into(),
            runtimes: Mutex::default(),
            synced: Default::default(),
        });
    }

    /// Sends a note and ignores errors. Sending fails only if the supervisor has exited, which also kills this process.
    pub(crate) fn notify(&self, note: &Note) {
        let _ = self.send(note, &[]);
    }

    pub(super) fn send(&self, note: &Note, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        self.channel.send(note, descriptors)
    }

    pub(crate) fn watch_runtime(&self, runtime: &Handle) {
        lock(&self.runtimes).push(runtime.clone());
    }

    /// Handles orders until the supervisor exits.
    pub(super) fn listen(&'static self) {
        loop {
            match self.channel.receive() {
                Received::Message(order, descriptors) => self.follow(order, descriptors),
                Received::Unreadable(_) | Received::Nothing => {}
                Received::Closed => {
                    // The kernel sends the same signal, unless the supervisor exited before this process requested it.
                    let _ = kill_process(getpid(), Signal::KILL);
                    return;
                }
            }
        }
    }

    pub(super) fn follow(&'static self, order: Order, descriptors: Vec<OwnedFd>) {
        match order {
            Order::Launch(..) => {}
            Order::Start(index) => {
                let unused = Store::assemble(index, &mut descriptors.into_iter());
                let mut inventory = lock(&self.inventory);
                inventory.last_id = unused.kept.keys().next_back().copied().unwrap_or_default();
                inventory.unused = unused;
            }
            Order::Report(report) => self.view.send_modify(|view| view.report = report),
            Order::Confirm => self.view.send_modify(|view| drop(view.unconfirmed.pop_front())),
            Order::Ping => {
                let runtimes = lock(&self.runtimes).clone();
                self.reply_through(runtimes);
            }
            Order::Synced(count) => {
                let mut synced = lock(&self.synced.0);
                *synced = count.max(*synced);
                self.synced.1.notify_all();
            }
            Order::Refresh | Order::HandOver { .. } => drop(self.tasks.try_send(order)),
            Order::Stop { is_interrupt } => self.stops.send_modify(|stops| *stops = (stops.0 + 1, is_interrupt)),
        }
    }

    fn reply_through(&'static self, mut runtimes: Vec<Handle>) {
        match runtimes.pop() {
            Some(runtime) => drop(runtime.spawn(async move { self.reply_through(runtimes) })),
            None => self.notify(&Note::Pong),
        }
    }

    /// Sets [`UnusedDescriptors::is_settled`], and returns the number of the period that begins with that.
    pub(super) fn set_settled(&self, is_settled: bool) -> u64 {
        let mut inventory = lock(&self.inventory);
        inventory.is_settled = is_settled;
        inventory.period += 1;
        inventory.period
    }

    /// Closes a kept descriptor here and in the supervisor.
    pub(super) fn close(&self, inventory: &mut UnusedDescriptors, id: u64) {
        inventory.unused.kept.remove(&id);
        inventory.closes += 1;
        self.notify(&Note::Close { id });
    }

    /// Closes the kept descriptors and parcels that this worker has not claimed. It does nothing if
    /// [`Self::set_settled`] has been called again since it returned `period`.
    pub(super) fn close_unused(&self, period: u64) {
        let mut inventory = lock(&self.inventory);
        if inventory.period != period {
            return;
        }
        let Store { kept, parcels } = mem::take(&mut inventory.unused);
        for id in kept.into_keys() {
            self.close(&mut inventory, id);
        }
        for (kind, _) in parcels {
            tracing::warn!(kind, "resetting connections from the previous worker that this worker does not use");
            self.notify(&Note::Taken { kind });
        }
    }

    /// Waits until the supervisor has processed all requests to close descriptors.
    pub(super) fn sync(&self) {
        let closes = lock(&self.inventory).closes;
        if *lock(&self.synced.0) < closes {
            self.notify(&Note::Sync(closes));
            drop(self.synced.1.wait_timeout_while(lock(&self.synced.0), SYNC_TIMEOUT, |synced| *synced < closes));
        }
    }
}
