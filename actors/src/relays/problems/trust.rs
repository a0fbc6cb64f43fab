//! Detects relays that trust none of the control nodes because a snapshot falsely revoked them (RP-51, RP-58).
//!
//! Such a relay sends no reports. The control nodes recognize it by the reason that it gives for rejecting their
//! sessions.

use postroad_cluster::{
    id::NodeId,
    relays::session::failure::{RUNS_ELSEWHERE, SessionFailure},
};
use postroad_core::level::Level;

use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, persistent},
    relays::status::{Relay, Session},
};

/// Reports up to level 3 have no field for this reason, so this exact text is part of the format.
const REFUSED_AS_REVOKED: &str = "the relay refuses this node as revoked";

/// Returns the reason that a node reports for a relay without a session. More specific reasons would change the report
/// on every dial.
pub(in crate::relays) fn reported_reason(last_error: Option<&str>) -> &'static str {
    match last_error {
        Some(error) if is_revoked(error) => REFUSED_AS_REVOKED,
        Some(error) if SessionFailure(error).is_refused_as_duplicate() => RUNS_ELSEWHERE,
        _ => "no session is established",
    }
}

pub(super) fn is_revoked(session_error: &str) -> bool {
    SessionFailure(session_error).is_refused_as_revoked()
}

pub(super) fn find(relays: &[Relay], input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    for relay in relays.iter().filter(|relay| refuses_all_controls(relay.id, input)) {
        let message = format!(
            "relay {} cannot receive policy updates, because it no longer trusts any of the cluster's signing keys: \
             its last snapshot revoked the control nodes, and the node that signed it may be compromised",
            relay.name
        );
        let kind = persistent(Severity::Degraded, "RELAY_DISTRUSTS_CLUSTER");
        collector.add(kind, format!("relay {}", relay.name), message, recovery_hint(relay, input));
    }
}

/// Detects that one control node has revoked another, as happens after `control recover`. Each still dials the other's
/// relay.
pub(super) fn revoked_control(session: &Session, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let Some((state, error)) = input.agreed.as_ref().zip(session.last_error.as_deref()) else { return };
    let name = &session.name;
    let subject = format!("control {}", session.name);
    if state.awaits_host(session.relay) && SessionFailure(error).is_about_revocation() {
        let message = format!(
            "control node {name} was declared lost but is running again at {}; this cluster rejects it, but it could \
             form a separate cluster with other lost control nodes and run duplicate workloads",
            session.address
        );
        let hint = format!(
            "Shut it down. To reuse its host, move its data directory away and re-enroll it: postroad node re-enroll \
             {name}"
        );
        collector.add_own(persistent(Severity::Degraded, "CONTROL_REMOVED_RUNS"), subject, message, hint);
    } else if state.issuers.contains_key(&session.relay) && is_revoked(error) {
        let message = format!("control node {name} rejects this node as removed from the cluster");
        let hint = format!(
            "If control recover was run on {name}, or this node was replaced, shut this node down: it is no longer \
             part of the cluster, and its status is outdated. To find out, run on {name}: postroad status"
        );
        collector.add_own(persistent(Severity::Degraded, "CONTROL_DISOWNED"), subject, message, hint);
    }
}

fn refuses_all_controls(relay: NodeId, input: &StatusInput<'_>) -> bool {
    let controls = input.control_voters.iter().filter(|control| **control != relay);
    let tried = controls.filter_map(|control| input.reports.get(control)?.relays.get(&relay));
    let is_refused = |result: &Result<u64, String>| result.as_ref().is_err_and(|reason| reason == REFUSED_AS_REVOKED);
    tried.clone().any(is_refused) && tried.clone().all(Result::is_err)
}

fn recovery_hint(relay: &Relay, input: &StatusInput<'_>) -> String {
    let name = &relay.name;
    if !relay.local {
        return format!(
            "First remove any compromised control node, then re-enroll the relay: postroad relay re-enroll {name}"
        );
    }
    let first = match input.releases.get(&relay.id).filter(|release| release.level == Level::FIRST) {
        Some(release) => format!(
            "Release {} cannot restore trust in the keys, so update the relays first, starting with a manual upgrade \
             of {name}",
            release.version
        ),
        None => format!("Restart {name}. It trusts the keys again if its log proves that they are valid"),
    };
    format!("{first}. Otherwise, remove the node and add it again: postroad control remove {name}")
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{
        control::releases::Release, failure_domain::FailureDomain, relays::view::RelayView, report::FleetReport,
    };

    use super::*;
    use crate::problem::ProblemAges;

    const RELAY: NodeId = NodeId(9);

    fn relay(local: bool) -> Relay {
        let name = "ber".parse().unwrap();
        let address = "ber:9443".to_owned();
        let domain = FailureDomain::default();
        Relay::agreed(
            RELAY,
            &RelayView {
                name,
                address,
                domain,
                local,
                ready: true,
                draining: false,
                is_unreachable: false,
                awaits_promotion: false,
            },
        )
    }

    // RP-51, with `local_relay_rejects_forged_policy_repins_keys_and_rate_limits_audit`
    // and `a_remote_relay_that_trusts_no_control_node_is_marked_until_it_is_reenrolled`.
    #[test]
    fn relay_is_marked_only_if_it_rejects_control_nodes_and_accepts_none() {
        let failed = |error| Err(reported_reason(Some(error)).to_owned());
        let refused = failed("lost: n1 was revoked (CERTIFICATE_REVOKED)");
        let unreachable = failed("no answer");
        assert_eq!(refused, Err("the relay refuses this node as revoked".to_owned()));
        let seen = ProblemAges::default();
        for (first, second, plain, is_marked) in [
            (&refused, &refused, &Ok(1), true),
            (&refused, &unreachable, &Ok(1), true),
            (&refused, &Ok(1), &Ok(1), false),
            (&unreachable, &unreachable, &refused, false),
        ] {
            let report = |result: &Result<u64, String>| FleetReport {
                relays: [(RELAY, result.clone())].into(),
                ..FleetReport::default()
            };
            let mut input =
                StatusInput::from_reports((1..).map(NodeId).zip([first, second, plain].map(report)).collect(), &seen);
            input.control_voters = [NodeId(1), NodeId(2)].into();
            assert_eq!(refuses_all_controls(RELAY, &input), is_marked, "{first:?}, {second:?}, {plain:?}");
        }
    }

    // RP-58, with `status_shows_manual_procedure_for_older_local_relay_that_cannot_repin`.
    #[test]
    fn hint_for_an_old_local_relay_says_to_upgrade_manually_and_update_relays_first() {
        let seen = ProblemAges::default();
        let mut input = StatusInput::from_reports([].into(), &seen);
        assert!(recovery_hint(&relay(false), &input).ends_with("postroad relay re-enroll ber"));
        assert!(recovery_hint(&relay(true), &input).starts_with("Restart ber. It trusts the keys again"));
        input.releases.insert(RELAY, Release::unannounced());
        assert_eq!(
            recovery_hint(&relay(true), &input),
            "Release 0.1.0 cannot restore trust in the keys, so update the relays first, starting with a manual \
             upgrade of ber. Otherwise, remove the node and add it again: postroad control remove ber"
        );
    }
}
