//! How the leader orders certificates by ACME (RFC 8555). `postroad_cluster::certificate::schedule` decides which, and
//! when.
//!
//! - `order`: one order, from the account to the certificate; `transport`: its requests

mod order;
mod transport;

use std::{sync::Arc, time::Duration};

use postroad_actors::start::NodeHandle;
use postroad_cluster::{
    certificate::{CertificateAction, Progress, limits::ORDER_PAUSE, schedule::Step},
    refusal::Refusal,
};
use postroad_core::time::WallTime;
use tokio::time::sleep;

/// The longest wait without a look at the wall clock, which may jump.
const WAIT_MAX: Duration = Duration::from_mins(1);

/// Orders certificates whenever this node leads. It ends at once on a node that is no control node.
pub(crate) async fn run(node: Arc<NodeHandle>) {
    let Some(consensus) = &node.control().consensus else { return };
    let (mut applied, mut leadership) = (consensus.applied(), consensus.leadership());
    let (certificates, me) = (&node.components().certificates, node.context().me);
    loop {
        let (news, state) = (certificates.next_news(), consensus.state());
        let step = if consensus.is_leader() && state.certificates.is_enabled {
            certificates.decide(&state, |situation| situation.next(me))
        } else {
            Step::Wait(None)
        };
        drop(state);
        let done: Result<(), Refusal> = match step {
            Step::Order { host } => order::run(&node, host).await,
            Step::Abandon { order, failure } => {
                let action = CertificateAction::Advance { order, progress: Progress::Failed(failure) };
                order::propose(&node, action).await.map(drop)
            }
            Step::Wait(until) => {
                let left = |until: WallTime| until.since(node.context().wall()).min(WAIT_MAX);
                let is_running = tokio::select! {
                    biased;
                    is_running = applied.changed() => is_running,
                    is_running = leadership.changed() => is_running,
                    () = news => true,
                    () = sleep(until.map_or(WAIT_MAX, left)), if until.is_some() => true,
                };
                if !is_running {
                    return;
                }
                Ok(())
            }
        };
        if let Err(refusal) = done {
            tracing::warn!(%refusal, "the cluster did not record a step of a certificate's order");
            sleep(ORDER_PAUSE).await;
        }
    }
}
