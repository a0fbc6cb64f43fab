//! Records trace spans for proposing and applying Raft log entries.

use std::{sync::Arc, time::Duration};

use postroad_cluster::command::{Command, Outcome};
use postroad_raft::{Consensus, ProposeError};

use super::ControlContext;
use crate::{agreement, trace::TraceSpan};

/// Proposes a command to the local Raft member as part of the current trace, and records a span.
///
/// The command is stamped with this node's time. The cluster's time never goes back, so only the leader's clock may
/// advance it, and only as far as a majority of the group agrees.
pub(crate) async fn propose(
    context: &ControlContext,
    consensus: &Consensus,
    command: Command,
) -> Result<(u64, Outcome), ProposeError> {
    let command = Command { at: context.node.wall(), ..command };
    agreement::propose_in_trace(&context.node, consensus, command).await
}

/// Records a span for each traced log entry once this member has applied it. Runs for the lifetime of the member.
pub(crate) async fn record_applied_entries(context: Arc<ControlContext>, consensus: Consensus) {
    let mut applied = consensus.applied();
    let mut seen = 0;
    loop {
        for entry in consensus.traced_after(seen) {
            seen = entry.index;
            context.node.trace_spans.note(TraceSpan {
                trace: entry.trace,
                place: "group",
                kind: format!("apply {}", entry.kind),
                by: "log".into(),
                at: context.node.now(),
                took: Duration::ZERO,
                outcome: format!("entry {}", entry.index),
                failed: entry.refused,
            });
        }
        if !applied.changed().await {
            return;
        }
    }
}
