//! What a supervisor needs to know of a child: its id, its rule, and how an incarnation of it is made.

use std::{fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

use postroad_core::{
    behavior::Behavior,
    context,
    limits::{ACTOR_STOP_WITHIN, SUPERVISOR_STOP_WITHIN},
    supervision::{Restart, Rule, Strategy, Supervision},
};
use ractor::ActorCell;

use super::{ChildrenHandler, SupervisorHandle};
use crate::{
    actor::{ActorStart, AnyParts, EffectHandler, erase},
    handle::{ActorEntry, ActorType, ExitReport, Handle},
    registry::{ActorRegistry, AnyActor, RuntimeContext},
};

/// What the maker of an actor is given.
pub struct ActorContext<B: Behavior, R = ()> {
    /// Time, randomness and the other actors.
    pub context: RuntimeContext,
    /// A handle of the actor that is being made; it stays good through restarts.
    pub me: Handle<B, R>,
    /// The path of its supervisor.
    pub supervisor: Option<Arc<str>>,
}

/// An incarnation on its way: done once it runs, or an error with its text.
pub(super) type StartFuture = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// Makes the behavior and the handler of an incarnation. The path is that of its supervisor.
type MakeParts =
    dyn Fn(RuntimeContext, Arc<ActorEntry>, Option<Arc<str>>) -> Result<Box<dyn AnyParts>, String> + Send + Sync;

/// A child: its id, when it is restarted, and how it is made.
#[derive(Clone)]
pub struct ChildSpec {
    pub(super) id: String,
    pub(super) rule: Rule,
    actor_type: ActorType,
    make: Arc<MakeParts>,
}

impl fmt::Debug for ChildSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChildSpec").field("id", &self.id).field("rule", &self.rule).finish_non_exhaustive()
    }
}

impl ChildSpec {
    /// An actor. `make` is called for every incarnation; an error counts as a failure of the child.
    pub fn actor<B, P, F>(id: &str, restart: Restart, make: F) -> Self
    where
        B: Behavior,
        P: EffectHandler<B>,
        F: Fn(&ActorContext<B, P::Reply>) -> Result<(B, P), String> + Send + Sync + 'static,
    {
        let make = move |context: RuntimeContext, entry: Arc<ActorEntry>, supervisor: Option<Arc<str>>| {
            let context = ActorContext { context, me: Handle::to(entry), supervisor };
            let (behavior, handler) = make(&context)?;
            Ok(erase(behavior, handler, context.me))
        };
        let rule = Rule { restart, strategy: Strategy::OneForOne, stop_within: ACTOR_STOP_WITHIN };
        Self { id: id.to_owned(), rule, actor_type: ActorType::new::<B, P::Reply>(), make: Arc::new(make) }
    }

    /// Gives the child its place in the tree: its path, its supervisor's path, and its number among the children.
    pub(super) fn place(
        &self,
        context: &RuntimeContext,
        path: &Arc<str>,
        supervisor: Option<Arc<str>>,
        order: u64,
    ) -> Arc<SupervisedChild> {
        let entry = ActorEntry::settle(context, path, supervisor.clone(), order, self.actor_type);
        Arc::new(SupervisedChild { entry, supervisor, make: self.make.clone() })
    }

    /// A supervisor of its own with the children that `children` lists, called for every incarnation. Those that are added
    /// at run time are kept through its restarts by themselves.
    pub fn supervisor<F>(id: &str, restart: Restart, children: F) -> Self
    where
        F: Fn(&ActorContext<Supervision>) -> Vec<Self> + Send + Sync + 'static,
    {
        Self::actor(id, restart, move |context: &ActorContext<Supervision>| assemble(context, children(context)))
            .stop_within(SUPERVISOR_STOP_WITHIN)
    }

    /// With it, every child that was started after it is restarted, since those rely on it.
    #[must_use]
    pub const fn rest_for_one(mut self) -> Self {
        self.rule.strategy = Strategy::RestForOne;
        self
    }

    /// How long a stop may take before the child is killed; 5 s if not said, 60 s for a supervisor.
    #[must_use]
    pub const fn stop_within(mut self, duration: Duration) -> Self {
        self.rule.stop_within = duration;
        self
    }
}

/// The behavior and handler of a supervisor.
pub(super) fn assemble(
    context: &ActorContext<Supervision>,
    children: Vec<ChildSpec>,
) -> Result<(Supervision, ChildrenHandler), String> {
    let handle = SupervisorHandle::to(context.me.clone(), &context.context.registry);
    let table = handle.ok_or_else(|| "it was removed".to_owned())?.table;
    ChildrenHandler::assemble(&context.context, context.me.path(), table, children)
}

/// A child at its place in the tree.
pub(super) struct SupervisedChild {
    entry: Arc<ActorEntry>,
    supervisor: Option<Arc<str>>,
    make: Arc<MakeParts>,
}

impl SupervisedChild {
    pub(super) fn entry(&self) -> Arc<dyn AnyActor> {
        self.entry.clone()
    }

    pub(super) fn launch(&self, supervisor: ActorCell, report: ExitReport) -> Result<StartFuture, String> {
        let entry = self.entry.clone();
        let registry = ActorRegistry::upgrade(&entry.registry).ok_or_else(|| "its tree is gone".to_owned())?;
        let context = RuntimeContext {
            clock: entry.clock.clone(),
            entropy: entry.entropy.clone(),
            registry,
            node: entry.node.clone(),
        };
        let parts = (self.make)(context, entry.clone(), self.supervisor.clone())?;
        let launch = ActorStart { entry, parts, report: Some(report), trace: context::trace_id() };
        Ok(Box::pin(async move { launch.start(Some(supervisor)).await.map(|_| ()) }))
    }
}
