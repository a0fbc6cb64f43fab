//! The specification of a supervised child: its ID, its restart policy and the factory that creates each incarnation.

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

/// The argument of an actor's factory.
pub struct ActorContext<B: Behavior, R = ()> {
    /// The clock, the random source and the registry.
    pub context: RuntimeContext,
    /// A handle to the actor that is being created. It stays valid across restarts.
    pub me: Handle<B, R>,
    /// The path of its supervisor.
    pub supervisor: Option<Arc<str>>,
}

/// Resolves when the incarnation is running, or with an error message if it fails to start.
pub(super) type StartFuture = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// Creates the behavior and handler of an incarnation. The last argument is the supervisor's path.
type MakeParts =
    dyn Fn(RuntimeContext, Arc<ActorEntry>, Option<Arc<str>>) -> Result<Box<dyn AnyParts>, String> + Send + Sync;

/// Specifies a child: its ID, when it is restarted, and how it is created.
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
    /// Specifies an actor. `make` is called for every incarnation, and an error from it counts as a failure of the
    /// child.
    pub fn actor<B, P, F>(id: &str, restart: Restart, make: F) -> Self
    where
        B: Behavior,
        P: EffectHandler<B>,
        F: Fn(&ActorContext<B, P::Reply>) -> Result<(B, P), String> + Send + Sync + 'static,
    {
        let make = move |context: RuntimeContext, entry: Arc<ActorEntry>, supervisor: Option<Arc<str>>| {
            let context = ActorContext { context, me: Handle::from_entry(entry), supervisor };
            let (behavior, handler) = make(&context)?;
            Ok(erase(behavior, handler, context.me))
        };
        let rule = Rule { restart, strategy: Strategy::OneForOne, stop_within: ACTOR_STOP_WITHIN };
        Self { id: id.to_owned(), rule, actor_type: ActorType::new::<B, P::Reply>(), make: Arc::new(make) }
    }

    /// Registers the child in the tree at `path`. `order` is its position among the supervisor's children.
    pub(super) fn register(
        &self,
        context: &RuntimeContext,
        path: &Arc<str>,
        supervisor: Option<Arc<str>>,
        order: u64,
    ) -> Arc<SupervisedChild> {
        let entry = ActorEntry::register(context, path, supervisor.clone(), order, self.actor_type);
        Arc::new(SupervisedChild { entry, supervisor, make: self.make.clone() })
    }

    /// Specifies a nested supervisor. `children` is called for every incarnation to list its children. Children added
    /// at run time are preserved across restarts automatically.
    pub fn supervisor<F>(id: &str, restart: Restart, children: F) -> Self
    where
        F: Fn(&ActorContext<Supervision>) -> Vec<Self> + Send + Sync + 'static,
    {
        Self::actor(id, restart, move |context: &ActorContext<Supervision>| assemble(context, children(context)))
            .stop_within(SUPERVISOR_STOP_WITHIN)
    }

    /// When this child restarts, also restarts all children that were started after it, because they depend on it.
    #[must_use]
    pub const fn rest_for_one(mut self) -> Self {
        self.rule.strategy = Strategy::RestForOne;
        self
    }

    /// Sets how long the child may take to stop before it is killed. The default is 5 s, or 60 s for a supervisor.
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
    let handle = SupervisorHandle::from_handle(context.me.clone(), &context.context.registry);
    let table = handle.ok_or_else(|| "it was removed".to_owned())?.table;
    ChildrenHandler::assemble(&context.context, context.me.path(), table, children)
}

/// A child that is registered in the tree.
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
        let registry =
            ActorRegistry::upgrade(&entry.registry).ok_or_else(|| "its supervision tree is gone".to_owned())?;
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
