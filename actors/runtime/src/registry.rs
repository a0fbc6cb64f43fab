//! The registry that looks up the actors of a tree by path, and the context that all of them share.
//!
//! Nothing here is global, so one process can hold many trees, each with its own registry and clock.

use std::{
    any::Any,
    collections::{BTreeMap, VecDeque},
    fmt,
    ops::Bound,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use postroad_core::{
    limits::{POST_MORTEMS_MAX, TRACE_STEPS_MAX},
    recording::RecordingFile,
    supervision::Exit,
    time::{Clock, Entropy},
    trace::TraceId,
};

use crate::{
    clock_offset::ClockOffset,
    inspect::{ActorRow, ActorView, JournalEntryView, StateView},
    journal::ReplayError,
    locks::lock,
    mailbox::activity::SECONDS,
};

/// The context shared by all actors of a tree: the clock, the random source and the registry.
#[derive(Clone, Debug)]
pub struct RuntimeContext {
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// The actors of the tree.
    pub registry: ActorRegistry,
    /// The name of the node that owns the tree, for logs and recordings.
    pub node: Arc<str>,
}

impl RuntimeContext {
    /// Creates the context for an empty tree.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>, node: &str) -> Self {
        Self { clock, entropy, registry: ActorRegistry::default(), node: node.into() }
    }
}

/// The type-erased interface to an actor that the registry and supervisors use.
pub(crate) trait AnyActor: Send + Sync {
    fn path(&self) -> &Arc<str>;
    fn view(&self, place: &TreePosition) -> ActorView;
    fn row(&self, supervisor: Option<Arc<str>>, children: usize, seconds: usize) -> ActorRow;
    fn state(&self) -> Option<StateView>;
    fn state_at(&self, number: u64) -> Result<serde_json::Value, ReplayError>;
    fn journal(&self, max: usize) -> Vec<JournalEntryView>;
    /// Returns the journal entries of a trace, oldest first. The clock readings of all entries are added to `times`.
    fn traced(&self, trace: TraceId, max: usize, times: &mut ClockOffset) -> Vec<JournalEntryView>;
    /// The first and last event whose state can be replayed.
    fn replayable_range(&self) -> Option<(u64, u64)>;
    fn recording(&self, to: u64) -> Result<RecordingFile, ReplayError>;
    /// Adds the actor's turn count of each recent second to `sums`.
    fn add_turns(&self, sums: &mut [u32]);
    /// How its last incarnation ended, if it did.
    fn exit(&self) -> Option<Exit>;
    fn ask_to_stop(&self);
    /// Fails the actor before its next event. Returns false if it is not running.
    fn fail(&self, reason: &str) -> bool;
    /// Kills the actor immediately. None of its events, effects, timers or tasks runs afterwards.
    fn kill(&self);
    fn note_restart(&self, exit: &Exit, backoff: Duration);
    fn as_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync>;
}

/// Extra data that a supervisor stores with its entry. It must be cleared when the supervisor is removed permanently.
pub(crate) trait SupervisorData: Any + Send + Sync {
    fn clear(&self);
    fn as_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync>;
}

/// An actor's place in the tree.
#[derive(Clone, Debug, Default)]
pub(crate) struct TreePosition {
    pub(crate) supervisor: Option<Arc<str>>,
    pub(crate) order: u64,
    /// The actor's children, in start order.
    pub(crate) children: BTreeMap<u64, Arc<str>>,
}

struct Record {
    actor: Arc<dyn AnyActor>,
    position: TreePosition,
    supervisor_data: Option<Arc<dyn SupervisorData>>,
}

#[derive(Default)]
struct Table {
    records: BTreeMap<Arc<str>, Record>,
    /// Failed actors that will not be restarted, oldest first.
    post_mortems: VecDeque<Arc<str>>,
}

#[derive(Default)]
pub(crate) struct Inner {
    table: Mutex<Table>,
    halted: Arc<AtomicBool>,
    uninstrumented: AtomicBool,
    /// The most recent turns of sampled traces with their actors' paths, oldest first. They are kept here because a
    /// busy actor's journal drops them within a minute.
    sampled: Mutex<VecDeque<(Arc<str>, JournalEntryView)>>,
}

/// The actors of one tree, indexed by path. A path, such as `root/workers/3`, consists of the supervisor's path and the
/// child's ID. It does not change across restarts.
#[derive(Clone, Default)]
pub struct ActorRegistry(Arc<Inner>);

impl fmt::Debug for ActorRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(lock(&self.0.table).records.keys()).finish()
    }
}

impl ActorRegistry {
    /// Returns the details of every actor, sorted by path.
    #[must_use]
    pub fn inspect(&self) -> Vec<ActorView> {
        let records: Vec<_> = {
            let table = lock(&self.0.table);
            table.records.values().map(|record| (record.actor.clone(), record.position.clone())).collect()
        };
        records.into_iter().map(|(actor, place)| actor.view(&place)).collect()
    }

    /// Returns a row for every actor, sorted by path. Rates cover the last `seconds` (1 to 59).
    #[must_use]
    pub fn rows(&self, seconds: usize) -> Vec<ActorRow> {
        let summarize = |record: &Record| {
            let place = &record.position;
            (record.actor.clone(), place.supervisor.clone(), place.children.len())
        };
        let records: Vec<_> = lock(&self.0.table).records.values().map(summarize).collect();
        records.into_iter().map(|(actor, above, children)| actor.row(above, children, seconds)).collect()
    }

    /// Returns the details of the actor at `path`.
    #[must_use]
    pub fn view(&self, path: &str) -> Option<ActorView> {
        let (actor, place) = {
            let table = lock(&self.0.table);
            let record = table.records.get(path)?;
            (record.actor.clone(), record.position.clone())
        };
        Some(actor.view(&place))
    }

    /// Returns the last published state of the actor at `path`. This also works while the actor is stuck or dead.
    #[must_use]
    pub fn state(&self, path: &str) -> Option<StateView> {
        self.actor(path)?.state()
    }

    /// Replays the journal of the actor at `path` and returns its state after event `number`.
    #[must_use]
    pub fn state_at(&self, path: &str, number: u64) -> Option<Result<serde_json::Value, ReplayError>> {
        Some(self.actor(path)?.state_at(number))
    }

    /// The newest `max` events of the actor at `path`, oldest first.
    #[must_use]
    pub fn journal(&self, path: &str, max: usize) -> Option<Vec<JournalEntryView>> {
        Some(self.actor(path)?.journal(max))
    }

    /// At most `max` events of a trace, from all actors and with their paths. Also returns the offset between the wall
    /// clock and the monotonic clock.
    #[must_use]
    pub fn traced(&self, trace: TraceId, max: usize) -> (Vec<(Arc<str>, JournalEntryView)>, ClockOffset) {
        let actors: Vec<_> = lock(&self.0.table).records.values().map(|record| record.actor.clone()).collect();
        let mut found = Vec::new();
        let mut times = ClockOffset::default();
        for actor in actors {
            let events = actor.traced(trace, max.saturating_sub(found.len()), &mut times);
            found.extend(events.into_iter().map(|event| (actor.path().clone(), event)));
        }
        let sampled = lock(&self.0.sampled);
        for (path, event) in sampled.iter().filter(|(_, event)| event.trace == trace) {
            let known =
                found.iter().any(|(found_path, found_event)| found_path == path && found_event.number == event.number);
            if !known && found.len() < max {
                found.push((path.clone(), event.clone()));
            }
        }
        drop(sampled);
        (found, times)
    }

    /// Returns the first and last event whose state can be replayed for the actor at `path`.
    #[must_use]
    pub fn replayable(&self, path: &str) -> Option<(u64, u64)> {
        self.actor(path)?.replayable_range()
    }

    /// Exports a recording of the actor at `path` up to event `to`, which can be replayed elsewhere.
    #[must_use]
    pub fn recording(&self, path: &str, to: u64) -> Option<Result<RecordingFile, ReplayError>> {
        Some(self.actor(path)?.recording(to))
    }

    /// Returns the total turn count of all actors for each recent second, oldest first.
    #[must_use]
    pub fn turns(&self) -> Vec<u32> {
        let actors: Vec<_> = lock(&self.0.table).records.values().map(|record| record.actor.clone()).collect();
        let mut sums = vec![0; SECONDS - 1];
        for actor in actors {
            actor.add_turns(&mut sums);
        }
        sums
    }

    /// Fails the actor at `path` with `reason` and leaves the rest to its supervisor. Returns `Some(false)` if the
    /// actor is not running.
    #[must_use]
    pub fn fail(&self, path: &str, reason: &str) -> Option<bool> {
        Some(self.actor(path)?.fail(reason))
    }

    /// Kills all actors immediately, as a crash would. From then on, no actor of this tree handles an event, performs
    /// an effect, sends anything or starts. Their published state remains readable.
    pub fn kill_all(&self) {
        self.0.halted.store(true, Ordering::SeqCst);
        let (actors, all_data): (Vec<_>, Vec<_>) = {
            let table = lock(&self.0.table);
            let all_data = table.records.values().filter_map(|record| record.supervisor_data.clone()).collect();
            (table.records.values().map(|record| record.actor.clone()).collect(), all_data)
        };
        for actor in actors {
            actor.kill();
        }
        for data in all_data {
            data.clear();
        }
    }

    /// Whether [`ActorRegistry::kill_all`] has been called.
    #[must_use]
    pub fn is_halted(&self) -> bool {
        self.0.halted.load(Ordering::SeqCst)
    }

    /// Disables counters, journals and state publishing for actors created from now on. Benchmarks use this as a
    /// baseline.
    pub fn disable_instruments(&self) {
        self.0.uninstrumented.store(true, Ordering::Relaxed);
    }

    /// Remembers a turn of a sampled trace.
    pub(crate) fn keep_sampled(&self, path: &Arc<str>, turn: JournalEntryView) {
        let mut sampled = lock(&self.0.sampled);
        if sampled.len() >= TRACE_STEPS_MAX {
            sampled.pop_front();
        }
        sampled.push_back((path.clone(), turn));
    }

    pub(crate) fn is_uninstrumented(&self) -> bool {
        self.0.uninstrumented.load(Ordering::Relaxed)
    }

    pub(crate) fn halt_flag(&self) -> Arc<AtomicBool> {
        self.0.halted.clone()
    }

    pub(crate) fn downgrade(&self) -> Weak<Inner> {
        Arc::downgrade(&self.0)
    }

    pub(crate) fn upgrade(inner: &Weak<Inner>) -> Option<Self> {
        inner.upgrade().map(Self)
    }

    pub(crate) fn actor(&self, path: &str) -> Option<Arc<dyn AnyActor>> {
        lock(&self.0.table).records.get(path).map(|record| record.actor.clone())
    }

    /// Registers an actor at `path`, and returns its entry. An earlier actor's entry is reused if `fits` accepts it,
    /// and otherwise `new` makes one.
    pub(crate) fn register<A: AnyActor + 'static>(
        &self,
        path: &Arc<str>,
        supervisor: Option<Arc<str>>,
        order: u64,
        fits: impl FnOnce(&A) -> bool,
        new: impl FnOnce() -> A,
    ) -> Arc<A> {
        let mut table = lock(&self.0.table);
        table.post_mortems.retain(|dead| dead != path);
        let known = table.records.remove(path);
        let entry = known
            .as_ref()
            .and_then(|record| record.actor.clone().as_any().downcast::<A>().ok())
            .filter(|known| fits(known))
            .unwrap_or_else(|| Arc::new(new()));
        let last = known.as_ref().map_or_default(|record| record.position.clone());
        if let Some(parent) = supervisor.as_ref().and_then(|supervisor| table.records.get_mut(supervisor)) {
            if parent.position.children.get(&last.order).is_some_and(|child| child == path) {
                parent.position.children.remove(&last.order);
            }
            parent.position.children.insert(order, path.clone());
        }
        let supervisor_data = known.and_then(|record| record.supervisor_data);
        let position = TreePosition { supervisor, order, children: last.children };
        table.records.insert(path.clone(), Record { actor: entry.clone(), position, supervisor_data });
        entry
    }

    /// Returns the extra data of the supervisor at `path`, and creates it with `new` if it does not exist.
    pub(crate) fn supervisor_data<A: SupervisorData>(
        &self,
        path: &str,
        new: impl FnOnce() -> Arc<A>,
    ) -> Option<Arc<A>> {
        let mut table = lock(&self.0.table);
        let record = table.records.get_mut(path)?;
        let known = record.supervisor_data.clone().and_then(|data| data.as_any().downcast::<A>().ok());
        Some(known.unwrap_or_else(|| {
            let data = new();
            record.supervisor_data = Some(data.clone());
            data
        }))
    }

    /// Removes the actor at `path` and its descendants. A failed actor remains available for inspection for a while.
    pub(crate) fn unregister(&self, path: &str, failed: bool) {
        let mut gone = Vec::new();
        let mut table = lock(&self.0.table);
        let under = format!("{path}/");
        let below: Vec<Arc<str>> = table
            .records
            .range::<str, _>((Bound::Included(under.as_str()), Bound::Unbounded))
            .map(|(path, _)| path.clone())
            .collect();
        for path in below.into_iter().take_while(|path| path.starts_with(&under)) {
            table.post_mortems.retain(|dead| *dead != path);
            gone.extend(table.records.remove(&path));
        }
        if let Some(record) = table.records.get_mut(path) {
            record.position.children.clear();
            let supervisor = record.position.supervisor.clone();
            let order = record.position.order;
            if failed {
                let path = record.actor.path().clone();
                let data = record.supervisor_data.take();
                data.inspect(|data| data.clear());
                table.post_mortems.push_back(path);
            } else {
                gone.extend(table.records.remove(path));
            }
            if let Some(parent) = supervisor.and_then(|supervisor| table.records.get_mut(&supervisor)) {
                parent.position.children.remove(&order);
            }
        }
        while table.post_mortems.len() > POST_MORTEMS_MAX {
            if let Some(oldest) = table.post_mortems.pop_front() {
                gone.extend(table.records.remove(&oldest));
            }
        }
        drop(table);
        for data in gone.into_iter().filter_map(|record| record.supervisor_data) {
            data.clear();
        }
    }

    /// Kills the actor at `path` and its descendants, in reverse start order.
    pub(crate) fn kill_under(&self, path: &str) {
        let (actor, children) = {
            let table = lock(&self.0.table);
            let Some(record) = table.records.get(path) else { return };
            (record.actor.clone(), record.position.children.values().rev().cloned().collect::<Vec<_>>())
        };
        for child in children {
            self.kill_under(&child);
        }
        actor.kill();
    }
}
