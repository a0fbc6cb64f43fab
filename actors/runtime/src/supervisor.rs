//! The supervisor actor, which starts its children in order and stops them in reverse order.
//!
//! The `supervision` behavior decides when to restart a failed child and when to escalate to the parent. Children can
//! be added and removed by ID at run time.

mod child;
mod tree;

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex},
};

use postroad_core::{
    behavior::Behavior,
    limits::SUPERVISOR_CHILDREN_MAX,
    supervision::{Effect, Event, Exit, Restart, Supervision},
};

use self::child::SupervisedChild;
pub use self::{
    child::{ActorContext, ChildSpec},
    tree::ActorTree,
};
use crate::{
    actor::EffectHandler,
    handle::{EndedRuns, ExitReport, Handle, SendError},
    journal::panic_text,
    locks::lock,
    registry::{ActorRegistry, RuntimeContext, SupervisorData},
};

/// Why a child was not added.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddError {
    /// A child with this ID already exists. It may be in the process of stopping.
    #[error("{path} already exists. Remove it and wait until it has stopped")]
    Taken {
        /// The path of the existing child.
        path: Arc<str>,
    },
    /// The ID is invalid. It becomes part of a path, so it must have 1 to 100 characters and no `/`.
    #[error("{id:?} is not a valid child ID: use 1 to 100 characters without /")]
    BadId {
        /// The ID, truncated to 100 characters.
        id: String,
    },
    /// The supervisor already has the maximum number of children.
    #[error("{path} has reached its limit of {max} children. Remove one")]
    Full {
        /// The supervisor's path.
        path: Arc<str>,
        max: usize,
    },
    /// The supervisor rejected the event.
    #[error("{0}")]
    Refused(SendError),
}

impl AddError {
    /// Returns the stable error code.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Taken { .. } => "CHILD_TAKEN",
            Self::BadId { .. } => "CHILD_BAD_ID",
            Self::Full { .. } => "CHILD_FULL",
            Self::Refused(error) => error.code(),
        }
    }
}

impl From<SendError> for AddError {
    fn from(error: SendError) -> Self {
        Self::Refused(error)
    }
}

/// The child specifications. They are stored outside the supervisor so that children added at run time survive its
/// restart.
#[derive(Default)]
struct ChildTable {
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    by_order: BTreeMap<u64, Entry>,
    orders: BTreeMap<String, u64>,
    next: u64,
}

#[derive(Clone)]
struct Entry {
    spec: Arc<ChildSpec>,
    child: Arc<SupervisedChild>,
    added_at_run_time: bool,
}

impl ChildTable {
    fn get(&self, id: &str) -> Option<Entry> {
        let entries = lock(&self.entries);
        entries.by_order.get(entries.orders.get(id)?).cloned()
    }

    fn remove(&self, id: &str) -> Option<Entry> {
        let mut entries = lock(&self.entries);
        let order = entries.orders.remove(id)?;
        entries.by_order.remove(&order)
    }

    fn ids(&self) -> Vec<String> {
        lock(&self.entries).by_order.values().map(|entry| entry.spec.id.clone()).collect()
    }

    fn add(
        &self,
        context: &RuntimeContext,
        supervisor: &Arc<str>,
        spec: ChildSpec,
        added_at_run_time: bool,
    ) -> Result<Entry, AddError> {
        let path: Arc<str> = format!("{supervisor}/{}", spec.id).into();
        if spec.id.is_empty() || spec.id.chars().count() > 100 || spec.id.contains('/') {
            return Err(AddError::BadId { id: spec.id.chars().take(100).collect() });
        }
        let mut entries = lock(&self.entries);
        if entries.orders.contains_key(&spec.id) {
            return Err(AddError::Taken { path });
        }
        if entries.by_order.len() >= SUPERVISOR_CHILDREN_MAX {
            return Err(AddError::Full { path: supervisor.clone(), max: SUPERVISOR_CHILDREN_MAX });
        }
        let order = entries.next;
        entries.next += 1;
        let child = spec.register(context, &path, Some(supervisor.clone()), order);
        let entry = Entry { spec: Arc::new(spec), child, added_at_run_time };
        entries.orders.insert(entry.spec.id.clone(), order);
        entries.by_order.insert(order, entry.clone());
        Ok(entry)
    }
}

impl SupervisorData for ChildTable {
    fn clear(&self) {
        // Drop the entries after releasing the lock, because a child's factory may own arbitrary values.
        let entries = std::mem::take(&mut *lock(&self.entries));
        drop(entries);
    }

    fn as_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }
}

/// A handle to a supervisor, used to add and remove children.
#[derive(Clone)]
pub struct SupervisorHandle {
    handle: Handle<Supervision>,
    table: Arc<ChildTable>,
}

impl fmt::Debug for SupervisorHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SupervisorHandle({})", self.handle.path())
    }
}

impl SupervisorHandle {
    fn from_handle(handle: Handle<Supervision>, registry: &ActorRegistry) -> Option<Self> {
        let table = registry.supervisor_data(handle.path(), Arc::<ChildTable>::default)?;
        Some(Self { handle, table })
    }

    /// The supervisor at `path`.
    #[must_use]
    pub fn find(registry: &ActorRegistry, path: &str) -> Option<Self> {
        Self::from_handle(registry.find(path)?, registry)
    }

    #[must_use]
    pub fn path(&self) -> &Arc<str> {
        self.handle.path()
    }

    /// Returns the IDs of the children in start order, including children that are still starting or stopping.
    #[must_use]
    pub fn children(&self) -> Vec<String> {
        self.table.ids()
    }

    /// Adds a child, which starts after all existing children. Its handle is available in the registry immediately.
    pub fn add(&self, spec: ChildSpec) -> Result<(), AddError> {
        let handle = &self.handle;
        let down = || AddError::Refused(SendError::Down { path: handle.path().clone() });
        let registry = handle.registry().ok_or_else(down)?;
        if !handle.is_up() {
            return Err(down());
        }
        let context = RuntimeContext {
            clock: handle.clock().clone(),
            entropy: handle.entropy().clone(),
            registry,
            node: handle.entry().node.clone(),
        };
        let entry = self.table.add(&context, handle.path(), spec, true)?;
        let id = entry.spec.id.clone();
        let rule = entry.spec.rule;
        handle.send(Event::Add { id: id.clone(), rule }).map_err(|error| {
            self.table.remove(&id);
            context.registry.unregister(entry.child.entry().path(), false);
            AddError::Refused(error)
        })
    }

    /// Adds an actor and returns its handle. `Latest` events that are sent before the actor starts are queued.
    pub fn add_actor<B, P, F>(&self, id: &str, restart: Restart, make: F) -> Result<Handle<B, P::Reply>, AddError>
    where
        B: Behavior,
        P: EffectHandler<B>,
        F: Fn(&ActorContext<B, P::Reply>) -> Result<(B, P), String> + Send + Sync + 'static,
    {
        self.add(ChildSpec::actor(id, restart, make))?;
        let path = format!("{}/{id}", self.path());
        let found = self.handle.registry().and_then(|registry| registry.find(&path));
        found.ok_or(AddError::Refused(SendError::Down { path: path.into() }))
    }

    /// Stops and removes the child `id`. Does nothing if there is no such child.
    pub fn remove(&self, id: &str) -> Result<(), SendError> {
        self.handle.send(Event::Remove { id: id.to_owned() })
    }
}

/// Performs the effects of the `supervision` behavior.
pub(crate) struct ChildrenHandler {
    context: RuntimeContext,
    table: Arc<ChildTable>,
    /// Maps the run number of each starting or running child to its ID.
    running: BTreeMap<u64, String>,
    /// The exits that the children's entries have reported.
    ended: Arc<EndedRuns>,
}

impl ChildrenHandler {
    /// Builds a supervisor's behavior and handler. Its children are `initial` plus those that were added to the
    /// previous incarnation at run time.
    fn assemble(
        context: &RuntimeContext,
        path: &Arc<str>,
        table: Arc<ChildTable>,
        initial: Vec<ChildSpec>,
    ) -> Result<(Supervision, Self), String> {
        let last = std::mem::take(&mut *lock(&table.entries)).by_order;
        let taken: BTreeSet<String> = initial.iter().map(|spec| spec.id.clone()).collect();
        let added = last.values().filter(|entry| entry.added_at_run_time && !taken.contains(&entry.spec.id));
        let added: Vec<ChildSpec> = added.map(|entry| ChildSpec::clone(&entry.spec)).collect();
        let mut children = Vec::new();
        for (specs, added_at_run_time) in [(initial, false), (added, true)] {
            for spec in specs {
                let entry = table.add(context, path, spec, added_at_run_time).map_err(|error| error.to_string())?;
                children.push((entry.spec.id.clone(), entry.spec.rule));
            }
        }
        for gone in last.into_values().filter(|entry| table.get(&entry.spec.id).is_none()) {
            context.registry.unregister(gone.child.entry().path(), false);
        }
        let handler = Self { context: context.clone(), table, running: BTreeMap::new(), ended: Arc::default() };
        Ok((Supervision::new(children), handler))
    }

    fn start(&mut self, id: String, run: u64, me: &Handle<Supervision>) {
        self.running.insert(run, id.clone());
        let Some(cell) = me.entry().cell() else { return };
        let launching = self.table.get(&id).ok_or_else(|| "it was removed".to_owned()).and_then(|entry| {
            catch_unwind(AssertUnwindSafe(|| entry.child.launch(cell, ExitReport { run, ended: self.ended.clone() })))
                .unwrap_or_else(|panic| Err(format!("while creating it: {}", panic_text(&*panic))))
        });
        let back = me.clone();
        let outcome = launching.and_then(|launching| {
            let id = id.clone();
            let back = back.clone();
            let started = async move {
                let event = match launching.await {
                    Ok(()) => Event::Started { id, run },
                    Err(error) => Event::Exited { id, run, exit: Exit::Failed(error) },
                };
                // If the supervisor has exited, so has the child, and the event is not needed.
                let _ = back.send(event);
            };
            me.try_spawn_in_trace(started).map_err(|error| error.to_string())
        });
        if let Err(error) = outcome {
            self.running.remove(&run);
            let _ = back.send(Event::Exited { id, run, exit: Exit::Failed(error) });
        }
    }

    fn forget(&mut self, id: &str, exit: &Exit) {
        if let Some(entry) = self.table.remove(id) {
            let failed = !matches!(exit, Exit::Normal);
            self.context.registry.unregister(entry.child.entry().path(), failed);
        }
    }

    fn path_of(&self, id: &str) -> Option<Arc<str>> {
        self.table.get(id).map(|entry| entry.child.entry().path().clone())
    }
}

/// The key of the stop timeout timer. One key is enough because only one child stops at a time.
const OVERDUE: u64 = 0;

impl EffectHandler<Supervision> for ChildrenHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<Supervision>) {
        match effect {
            Effect::Start { id, run } => self.start(id, run, me),
            Effect::Stop { id, .. } => {
                if let Some(entry) = self.table.get(&id) {
                    entry.child.entry().ask_to_stop();
                }
            }
            Effect::Kill { id, .. } => {
                if let Some(path) = self.path_of(&id) {
                    tracing::warn!(node = %self.context.node, path = %path, "actor did not stop in time and was \
                        killed");
                    self.context.registry.kill_under(&path);
                }
            }
            Effect::Restart { id, run, exit, backoff, at } => {
                self.running.remove(&run);
                if let Some(entry) = self.table.get(&id) {
                    let child = entry.child.entry();
                    tracing::warn!(node = %self.context.node, path = %child.path(), ?exit, ?backoff, "actor restarts");
                    child.note_restart(&exit, backoff);
                }
                me.set_timer(at, run, Event::Due { id, run });
            }
            Effect::OverdueAt { id, run, at } => me.set_timer(at, OVERDUE, Event::Overdue { id, run }),
            Effect::Forget { id, exit } => self.forget(&id, &exit),
            Effect::Ready => me.ready(),
            Effect::Finish => me.stop(),
            Effect::FailUpwards { reason } => me.fail(reason),
        }
    }

    fn on_start(&mut self, _: &Handle<Supervision>) -> Option<Event> {
        Some(Event::Begin)
    }

    fn signals_ready(&self) -> bool {
        true
    }

    fn on_stop(&self) -> Option<Event> {
        Some(Event::Stop)
    }

    fn children_ended(&mut self) -> Vec<Event> {
        let ended = self.ended.take().into_iter();
        let known = ended.filter_map(|(run, exit)| Some((self.running.remove(&run)?, run, exit)));
        known.map(|(id, run, exit)| Event::Exited { id, run, exit }).collect()
    }

    fn on_failure(&mut self) {
        // After an orderly shutdown no children remain. Otherwise kill them here, because ractor would do it in hash
        // map order.
        if std::mem::take(&mut self.running).is_empty() {
            return;
        }
        let entries: Vec<Entry> = lock(&self.table.entries).by_order.values().rev().cloned().collect();
        for entry in entries {
            self.context.registry.kill_under(entry.child.entry().path());
        }
    }
}

#[cfg(test)]
mod tests;
