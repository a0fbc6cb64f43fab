//! The root supervisor of an actor tree. It has no parent, so it reports its failure through a callback.

use std::sync::Arc;

use postroad_core::{
    limits::{SUPERVISION_KILL_WITHIN, SUPERVISOR_STOP_WITHIN},
    supervision::{Exit, Supervision},
};
use tokio::sync::oneshot;

use super::{ActorContext, ChildSpec, SupervisorHandle, child};
use crate::{
    actor::{ActorStart, erase},
    handle::{ActorEntry, ActorType, Handle},
    journal::panic_text,
    registry::{ActorRegistry, AnyActor, RuntimeContext},
};

/// A tree of actors. It runs until it is stopped, is killed or fails. Dropping this value does not stop the tree.
#[derive(Debug)]
pub struct ActorTree {
    context: RuntimeContext,
    supervisor: SupervisorHandle,
    ended: oneshot::Receiver<Exit>,
    exit: Option<Exit>,
}

impl ActorTree {
    /// Starts a root supervisor at the path `id` and waits for the children that `children` returns to start. If the
    /// supervisor fails, `failed` is called with the reason after all its descendants have exited.
    ///
    /// Returns an error only if the supervisor itself cannot start. A child that cannot start counts as a failure of
    /// that child.
    pub async fn start(
        context: RuntimeContext,
        id: &str,
        children: impl FnOnce(&ActorContext<Supervision>) -> Vec<ChildSpec> + Send,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Result<Self, String> {
        let path: Arc<str> = id.into();
        let entry = ActorEntry::register(&context, &path, None, 0, ActorType::new::<Supervision, ()>());
        let own = ActorContext { context: context.clone(), me: Handle::from_entry(entry.clone()), supervisor: None };
        let supervisor = SupervisorHandle::from_handle(own.me.clone(), &context.registry)
            .ok_or_else(|| format!("{path} was removed while it was starting"))?;
        let listed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| children(&own)))
            .map_err(|panic| format!("listing the children of {path}: {}", panic_text(&*panic)))?;
        let (behavior, handler) = child::assemble(&own, listed)?;
        let parts = erase(behavior, handler, own.me);
        let task = ActorStart { entry: entry.clone(), parts, report: None, trace: None }.start(None).await?;
        let (send_exit, ended) = oneshot::channel();
        tokio::spawn(async move {
            // ractor's task never panics, and it is canceled only when the runtime shuts down.
            let _ = task.await;
            let exit = entry.exit().unwrap_or(Exit::Killed);
            if let Exit::Failed(reason) = &exit {
                failed(reason.clone());
            }
            // The receiver may have been dropped.
            let _ = send_exit.send(exit);
        });
        Ok(Self { context, supervisor, ended, exit: None })
    }

    /// The root supervisor, used to add and remove children.
    #[must_use]
    pub const fn supervisor(&self) -> &SupervisorHandle {
        &self.supervisor
    }

    /// The context shared by all actors of the tree.
    #[must_use]
    pub const fn context(&self) -> &RuntimeContext {
        &self.context
    }

    /// The actors of the tree.
    #[must_use]
    pub const fn registry(&self) -> &ActorRegistry {
        &self.context.registry
    }

    /// Waits for the tree to exit and returns the reason.
    pub async fn ended(&mut self) -> Exit {
        if let Some(exit) = &self.exit {
            return exit.clone();
        }
        let exit = (&mut self.ended).await.unwrap_or(Exit::Killed);
        self.exit.insert(exit).clone()
    }

    /// Stops all actors in reverse start order, and kills any that do not stop in time.
    pub async fn stop(&mut self) -> Exit {
        let clock = self.context.clock.clone();
        self.supervisor.handle.entry().ask_to_stop();
        let limit = clock.sleep_until(clock.now().saturating_add(SUPERVISOR_STOP_WITHIN));
        let exit = tokio::select! {
            biased;
            exit = self.ended() => Some(exit),
            () = limit => None,
        };
        let exit = if let Some(exit) = exit {
            exit
        } else {
            self.crash();
            let limit = clock.sleep_until(clock.now().saturating_add(SUPERVISION_KILL_WITHIN));
            tokio::select! {
                biased;
                exit = self.ended() => exit,
                // An actor is stuck in a turn. It has been killed, so it can do nothing but exit.
                () = limit => Exit::Killed,
            }
        };
        self.context.registry.unregister(self.supervisor.path(), exit != Exit::Normal);
        exit
    }

    /// Kills all actors immediately, as a crash would. See [`ActorRegistry::kill_all`].
    pub fn crash(&self) {
        self.context.registry.kill_all();
    }
}
