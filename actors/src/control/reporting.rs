//! Sends this node's reports over a connection to a control node.

use std::time::Duration;

use postroad_cluster::{
    command::{Action, Command},
    control::wire::control::{ControlRequest, ControlResponse},
    delta::DeltaEncoder,
    id::NodeId,
    limits::{CALL_TIMEOUT, REPORT_INTERVAL, REPORT_INTERVAL_DRAINING, REPORT_INTERVAL_PENDING, SPARE_DELAY},
    relays::session::failure::SessionFailure,
    report::FleetReport,
    snapshot::NodeSnapshot,
};
use postroad_core::{codec, level::Level, time::Clock as _};
use postroad_runtime::locks::lock;
use postroad_transport::connection::{CallError, CallFailure, Connection};

use super::ControlContext;
use crate::{context::STOPPING_REASON, ports::sleep};

/// Sends a report periodically, unless the other connection is doing so, and whenever the leader needs an update soon.
/// Returns the reason for stopping.
pub(super) async fn report(context: &ControlContext, connection: &Connection) -> String {
    let node = &context.node;
    let mut encoder = DeltaEncoder::fine();
    let mut wait = CALL_TIMEOUT / 10;
    let mut due = node.now();
    // The first report is always sent. So is the report after an urgent one, because it tells the leader that the
    // urgent condition has cleared.
    let mut must_report = true;
    let soon = context.report_soon.notified();
    tokio::pin!(soon);
    loop {
        tokio::select! {
            biased;
            () = soon.as_mut() => {
                must_report = true;
                sleep(&*node.clock, CALL_TIMEOUT / 30).await;
            }
            () = sleep(&*node.clock, wait) => {}
        }
        // Any change while this report is in flight goes into the next report, which is then due immediately.
        soon.set(context.report_soon.notified());
        soon.as_mut().enable();
        let Some(reporter) = context.reporter() else { return STOPPING_REASON.to_owned() };
        let by_other = lock(&context.last_delivery).filter(|(control, _)| *control != connection.node());
        if let Some((_, at)) = by_other {
            due = due.max(at.saturating_add(REPORT_INTERVAL + SPARE_DELAY));
        }
        let now = node.now();
        let snapshot = node.snapshot();
        let watched =
            snapshot.filter(|snapshot| snapshot.content.relays.values().any(|relay| relay.draining || !relay.ready));
        must_report |= now >= due;
        let report = (must_report || watched.is_some()).then(|| reporter.report());
        let urgency =
            report.as_ref().zip(watched.as_ref()).and_then(|(report, snapshot)| urgency(report, &snapshot.content));
        if report.as_ref().is_some_and(|report| is_from_rejected_copy(report, node.me)) {
            due = now.saturating_add(REPORT_INTERVAL);
        } else if let Some(report) = report
            && (must_report || urgency.is_some())
        {
            match send(context, connection, &mut encoder, report).await {
                Ok(true) => {
                    *lock(&context.last_delivery) = Some((connection.node(), now));
                    *lock(&node.connections.confirmed_report) = Some(now);
                }
                Ok(false) => {}
                Err(error) if is_only_delayed(context, &error) => encoder.reset(),
                Err(error) => return error.to_string(),
            }
            propose(context, connection, reporter.proposals()).await;
            due = now.saturating_add(REPORT_INTERVAL);
        }
        must_report = urgency.is_some();
        let recheck_after = urgency.or(watched.map(|_| REPORT_INTERVAL_PENDING));
        wait = recheck_after.unwrap_or(Duration::MAX).min(due.duration_since(node.now()));
    }
}

/// Whether the relays reject this machine because the node is running on another machine. The leader keeps one report
/// per node, so this report would hide the other machine's. A relay always has a session with itself.
fn is_from_rejected_copy(report: &FleetReport, me: NodeId) -> bool {
    let mut results = report.relays.iter().filter(|(relay, _)| **relay != me).map(|(_, result)| result);
    results.clone().all(Result::is_err)
        && results.any(|result| result.as_ref().is_err_and(|reason| SessionFailure(reason).is_refused_as_duplicate()))
}

/// Whether a request merely timed out on a lagging node. The connection is kept in that case, because a new one would
/// cost the control node a handshake, and QUIC closes a connection whose peer is really dead.
fn is_only_delayed(context: &ControlContext, error: &CallError) -> bool {
    matches!(error.failure, CallFailure::TimedOut(_)) && !context.node.clock.grace().is_zero()
}

/// Returns how soon the next report should follow if the leader is waiting for this one: a draining relay still has
/// traffic, or a pending relay was reached.
fn urgency(report: &FleetReport, snapshot: &NodeSnapshot) -> Option<Duration> {
    let mut relays = snapshot.relays.iter();
    if relays.clone().any(|(relay, view)| view.draining && report.loads.contains_key(relay)) {
        return Some(REPORT_INTERVAL_DRAINING);
    }
    let is_reached = relays.any(|(relay, view)| !view.ready && report.relays.get(relay).is_some_and(Result::is_ok));
    is_reached.then_some(REPORT_INTERVAL_PENDING)
}

/// Returns whether the control node has confirmed that the leader has the report. At level 1 it never does.
async fn send(
    context: &ControlContext,
    connection: &Connection,
    encoder: &mut DeltaEncoder,
    report: FleetReport,
) -> Result<bool, CallError> {
    let level = context.level();
    let release = &context.node.settings.release;
    if level.min(connection.level()) == Level::FIRST {
        let request = match connection.level() {
            Level::FIRST => ControlRequest::Report(report),
            _ => ControlRequest::AnnouncedReport { release: release.clone(), report },
        };
        return connection.call_at::<_, ControlResponse>(level, &request, CALL_TIMEOUT).await.map(|_| false);
    }
    let bytes = codec::encode_at(level, &report);
    let wait = CALL_TIMEOUT + context.node.clock.patience.timeout_grace();
    // The second attempt sends the full report, for a control node that does not have the previous one.
    for _ in 0..2 {
        let request = ControlRequest::ReportUpdate { release: release.clone(), report: encoder.encode(&bytes) };
        match connection.call_at(level, &request, wait).await? {
            ControlResponse::Refused(_) => encoder.reset(),
            response => return Ok(response == ControlResponse::Done),
        }
    }
    Ok(false)
}

async fn propose(context: &ControlContext, connection: &Connection, actions: Vec<Action>) {
    for action in actions {
        let command = Box::new(Command { at: context.node.wall(), proposer: context.node.me, expected: None, action });
        let request = ControlRequest::Propose { command };
        let proposed = connection.call_at::<_, ControlResponse>(context.level(), &request, CALL_TIMEOUT).await;
        // Without quorum, the action is proposed again with the next report.
        tracing::debug!(?proposed, "proposed a change that this node observed");
    }
}
