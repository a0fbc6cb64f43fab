//! The node's own actor, which stores the snapshot, passes it to the capabilities, and renews the certificate.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    command::Action,
    limits::{CALL_TIMEOUT, JOIN_ANSWER_TIMEOUT},
    node::{Effect, Event, Node, description::Description},
    refusal::code,
    snapshot::{ActiveSnapshot, HeldSnapshot},
};
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use crate::{
    components::Components,
    context::NodeContext,
    control::{certificate, client},
    snapshot,
};

type Me = Handle<Node>;

/// The overall timeout for certificate renewal. It allows for several control nodes that are down, and one that
/// responds.
const RENEW_TIMEOUT: Duration = CALL_TIMEOUT.saturating_mul(4).saturating_add(JOIN_ANSWER_TIMEOUT);

/// How often the node checks whether its certificate is due for renewal. The due time is a wall-clock time, which a
/// timer of several days would miss if the clock is set forward or the virtual machine is paused.
const RENEW_CHECK_INTERVAL: Duration = Duration::from_mins(5);

/// Executes the node's effects.
pub(crate) struct NodeHandler {
    context: Arc<NodeContext>,
    components: Arc<Components>,
    /// The last snapshot that was applied to the components since this actor was last started.
    applied: Option<Arc<ActiveSnapshot>>,
}

impl NodeHandler {
    pub(crate) const fn new(context: Arc<NodeContext>, components: Arc<Components>) -> Self {
        Self { context, components, applied: None }
    }

    fn apply(&mut self) {
        let Some(accepted) = self.context.snapshot() else { return };
        self.components.apply(self.applied.as_deref(), &accepted);
        if let Some(before) = &self.applied {
            self.context.connections.close_replaced(&before.content, &accepted.content);
        }
        self.applied = Some(accepted);
    }

    fn renew(&self, me: &Me) {
        let control = Arc::clone(&self.components.control);
        let late = Event::RenewFailed { reason: "no control node responded in time".to_owned() };
        let work = async move {
            match certificate::renew(&control).await {
                Ok(certificate) => Event::Renewed { certificate },
                Err(error) => Event::RenewFailed { reason: error.to_string() },
            }
        };
        me.spawn_for_event(RENEW_TIMEOUT, late, work);
    }

    fn describe(&self, description: Description, me: &Me) {
        let control = Arc::clone(&self.components.control);
        let work = async move {
            let Description { advertised, domain } = description.clone();
            let action = Action::NodeUpdate { node: control.node.me, advertised, domain };
            match client::propose_own(&control, action).await {
                Ok(()) => {
                    tracing::info!(%description, "the cluster accepted this node's configuration change");
                    Event::Described
                }
                // `TOO_MANY` is the control node's rate limit, which says nothing about the description.
                Err(refusal) if refusal.code.kind().may_help_elsewhere() || refusal.code == code::TOO_MANY => {
                    tracing::debug!(%refusal, "cannot propose this node's configuration change yet");
                    Event::DescribeFailed
                }
                Err(refusal) => {
                    tracing::warn!(%description, %refusal, "the cluster rejected this node's configuration change");
                    Event::DescribeRefused { reason: refusal.to_string() }
                }
            }
        };
        me.spawn_for_event(JOIN_ANSWER_TIMEOUT * 2, Event::DescribeFailed, work);
    }
}

impl EffectHandler<Node> for NodeHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Snapshot { accepted } => {
                // The task that fetched the snapshot has already set it, along with its signed bytes.
                let held =
                    HeldSnapshot { active: Arc::from(accepted), signed: None, signature: None, unreadable: Vec::new() };
                self.context.set_snapshot_if_newer(held);
            }
            Effect::StoreSnapshot => snapshot::store_then(&self.context, || {}),
            Effect::UpdateTrust => self.context.update_trust(),
            Effect::Apply => self.apply(),
            Effect::Renew => self.renew(me),
            Effect::RenewAfter { after_ms } => {
                me.set_timer_after(Duration::from_millis(after_ms).min(RENEW_CHECK_INTERVAL), 0, Event::RenewTimer);
            }
            Effect::Describe { description } => self.describe(description, me),
            Effect::DescribeAfter { after_ms } => {
                me.set_timer_after(Duration::from_millis(after_ms), 1, Event::DescribeTimer);
            }
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        me.spawn(Arc::clone(&self.components.disks).watch());
        Some(Event::Started)
    }
}
