//! Detects problems with relays, sessions, links and circuits for `status`.

mod assignment;
mod duplicate;
mod listeners;
mod outage;
mod packet_size;
mod targets;
pub(super) mod trust;
mod udp;

use std::collections::BTreeSet;

use super::status::{Relay, RelayState, Relays, Session, Status};
use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate, persistent, plural, some},
};

pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    // Only a control node reports the problems of relays. Any other node knows a relay only by its own session, whose
    // failure is reported separately.
    if input.agreed.is_some() {
        relays(collector, &status.relays, input);
        independence(collector, &status.relays, input);
        trust::find(&status.relays.list, input, collector);
    }
    duplicate::find(status, input, collector);
    assignment::find(status, input, collector);
    outage::find(status, input, collector);
    targets::find(status, input, collector);
    listeners::find(status, input, collector);
    sessions(collector, status, input);
    udp::find(status, input, collector);
    links(collector, status);
    packet_size::find(status, input, collector);
    circuits(collector, status);
}

fn relays(collector: &mut ProblemCollector<'_>, relays: &Relays, input: &StatusInput<'_>) {
    for relay in relays.list.iter().filter(|relay| !input.awaits_host(relay.id)) {
        let subject = format!("relay {}", relay.name);
        let name = &relay.name;
        let address = &relay.address;
        let reasons = || {
            let first = relay.unreachable_from.iter().next();
            first.map_or_else(String::new, |(_, reason)| format!(": {reason}"))
        };
        match relay.state {
            RelayState::Pending => {
                let message = format!("relay {name} is pending: no other node has reached {address}{}", reasons());
                let hint = "Check that the relay is running, that its relay.advertised address leads to listen.relay, \
                    and that the port forward and firewall allow UDP";
                collector.add(persistent(Severity::Degraded, "RELAY_PENDING"), subject, message, hint);
            }
            // Without the leader's reports, it is unknown which nodes cannot reach the relay. If this node cannot, its
            // session reports that.
            RelayState::Unreachable if input.present.is_none() => {}
            // RP-62: the text is kept stable.
            RelayState::Unreachable => {
                let observers = relay.unreachable_from.len() + relay.reachable_from.len();
                let message = format!(
                    "relay {name} unreachable from {} of {observers} nodes ({}): nodes cannot reach {address}{}",
                    relay.unreachable_from.len(),
                    some(relay.unreachable_from.keys()),
                    reasons()
                );
                let mut hint = "The relay gets no connections until this is fixed. Check the port forward and \
                    firewall, and that its relay.advertised address leads to listen.relay"
                    .to_owned();
                // A relay that still reports is running, so only the path to it can be broken.
                if input.is_silent(relay.id) {
                    hint = format!("First check that the host {name} is up and that its node is running. {hint}");
                }
                collector.add(persistent(Severity::Degraded, "RELAY_UNREACHABLE"), subject, message, hint);
            }
            RelayState::Ready | RelayState::Draining => {}
        }
        revocations(collector, relay);
    }
}

// RP-35, RP-62: the texts are kept stable.
fn revocations(collector: &mut ProblemCollector<'_>, relay: &Relay) {
    let Some(found) = relay.revocations else { return };
    let name = &relay.name;
    let subject = format!("relay {}", relay.name);
    let hint = format!("Check whether the relay can reach a control node: postroad relay show {name}");
    if found.stale > 0 {
        let message = format!(
            "relay {name} is stale for {}: it is not used for new connections on these links, because it did not apply \
             their revocation within 90 s",
            plural(found.stale, "link route", "link routes")
        );
        collector.add(immediate(Severity::Degraded, "RELAY_STALE"), subject.clone(), message, hint.clone());
    }
    if found.pending > 0 {
        let message =
            format!("revocation of {} pending at relay {name}", plural(found.pending, "link route", "link routes"));
        collector.add(persistent(Severity::AtRisk, "RELAY_REVOCATION_PENDING"), subject, message, hint);
    }
}

fn independence(collector: &mut ProblemCollector<'_>, relays: &Relays, input: &StatusInput<'_>) {
    let ready: Vec<_> = relays.list.iter().filter(|relay| relay.state == RelayState::Ready).collect();
    if ready.is_empty() {
        let message = "no relay is ready, so links cannot open new connections";
        let hint = "See why each relay is not ready: postroad relay list";
        return collector.add(persistent(Severity::Failing, "RELAYS_NONE"), "relays", message, hint);
    }
    // RP-4
    if ready.len() == 1 {
        let message = format!("{} is the only ready relay: if its host fails, every link stops", ready[0].name);
        let hint = if relays.list.len() > 1 {
            "See why the other relays are not ready: postroad relay list"
        } else {
            "Add hosts (the first three become relays): postroad node add root@HOST"
        };
        return collector.add(immediate(Severity::AtRisk, "RELAYS_ONE"), "relays", message, hint);
    }
    // RP-3
    if relays.independent < 2 {
        let pairs = relays.shared.iter().map(|shared| format!("{} and {}: {}", shared.one, shared.other, shared.what));
        let message = format!(
            "a single failure might stop every link: {} are ready, but no two are known to be independent ({})",
            plural(ready.len(), "relay", "relays"),
            some(pairs)
        );
        let hint = "Set host, power and network under [domain] in each relay's postroad.toml, then reload the relay. \
            Postroad does not guess failure domains, so two ready relays must differ in all three";
        return collector.add(immediate(Severity::AtRisk, "RELAYS_NOT_INDEPENDENT"), "relays", message, hint);
    }
    // RP-61. Three voters survive the loss of any one host, so in that case only `diagnose` mentions this. Without a
    // leader, the voters are unknown.
    if relays.off_control_independent < 2 && matches!(input.control_voters.len(), 1 | 2) {
        let message = format!(
            "one failed or overloaded host can affect both links and the control plane, because {}",
            match relays.off_control {
                0 => "every ready relay runs on a control node".to_owned(),
                1 => "only one ready relay runs outside the control nodes".to_owned(),
                count => format!("the {count} ready relays outside the control nodes are not known to be independent"),
            }
        );
        let hint = "Links still survive the loss of any one relay. This warning clears once there are three voting \
            control nodes. To add one: postroad node add root@HOST";
        collector.add(immediate(Severity::AtRisk, "RELAYS_ON_CONTROL"), "relays", message, hint);
    }
}

fn sessions(collector: &mut ProblemCollector<'_>, status: &Status, input: &StatusInput<'_>) {
    // A rejected copy has its own problem, and its network is not at fault.
    let is_down = |session: &&Session| !session.up && duplicate::rejection(session).is_none();
    let down: Vec<&Session> = status.sessions.iter().filter(is_down).collect();
    if !status.sessions.is_empty() && down.len() == status.sessions.len() {
        let message = "all connections through relays are paused, because this node cannot reach any relay".to_owned();
        let hint = "Check that this node's network allows outgoing UDP to the relays' ports, and that its MTU is at \
            least 1280";
        collector.add_own(persistent(Severity::Failing, "SESSIONS_NONE"), "sessions", message, hint);
    }
    for session in down {
        trust::revoked_control(session, input, collector);
        if input.awaits_host(session.relay) {
            continue;
        }
        let reason = session.last_error.as_deref().unwrap_or("connecting");
        let message = format!("this node is not connected to relay {} at {}: {reason}", session.name, session.address);
        let hint = if trust::is_revoked(reason) {
            "If all other relays report the same, this node was removed or replaced by a restore. In that case, shut \
             it down"
                .to_owned()
        } else {
            format!(
                "Check that the host {0} is up, and then the network path to it. This node reconnects automatically. \
                 For details: postroad relay show {0}",
                session.name
            )
        };
        collector.add_own(
            persistent(Severity::Degraded, "SESSION_DOWN"),
            format!("relay {}", session.name),
            message,
            hint,
        );
    }
    for session in &status.sessions {
        for (link, refusal) in &session.refused {
            let message = format!("relay {} rejected this node's registration of {link}: {refusal}", session.name);
            let subject = format!("relay {} {link}", session.name);
            collector.add_own(
                persistent(Severity::Degraded, "REGISTRATION_REFUSED"),
                subject,
                message,
                "It is retried automatically",
            );
        }
    }
}

fn links(collector: &mut ProblemCollector<'_>, status: &Status) {
    for link in &status.links {
        let name = &link.name;
        let subject = format!("link {}", link.name);
        if link.target_address.is_some() && link.registered_at.is_empty() && !status.sessions.is_empty() {
            let message =
                format!("link {name} cannot accept connections, because its endpoint is not registered with any relay");
            collector.add_own(
                persistent(Severity::Failing, "LINK_UNREGISTERED"),
                subject,
                message,
                "Check this node's relay sessions: postroad status --verbose",
            );
        }
    }
}

fn circuits(collector: &mut ProblemCollector<'_>, status: &Status) {
    // Several circuits of a pair use the same relays, so report each problem only once.
    let mut reported = BTreeSet::new();
    for circuit in status.circuits.iter().filter(|circuit| circuit.connected && !circuit.stranded) {
        let candidates = circuit.channels.iter().filter(|channel| channel.candidate).count();
        let peer = &circuit.peer_name;
        if candidates < 2 && status.relays.ready > 1 && reported.insert(circuit.peer) {
            let relay = circuit.relay_name.as_deref().unwrap_or_default();
            let message = format!("the circuit to {peer} has no fallback if relay {relay} fails");
            let hint = "On both nodes, check which relays are reachable: postroad status --verbose";
            let subject = format!("circuit to {peer}");
            collector.add_own(persistent(Severity::AtRisk, "CIRCUIT_NO_SPARE"), subject, message, hint);
        }
    }
}
