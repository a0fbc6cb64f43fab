//! Handlers that change a node's role. Each request performs the next step that is missing from the cluster state. The
//! handlers are therefore stateless, and any control node can resume the change.

use std::time::Duration;

use postroad_actors::control::{role, secret_keys};
use postroad_api::endpoint;
use postroad_cluster::{
    command::{Action, highest_role},
    id::{NodeId, Role},
    printable::some,
    refusal::code,
    relays::drain::{self, Phase},
    state::{ClusterState, NodeRecord},
};
use postroad_core::collect::Collect;
use postroad_host::{api::exchange, output::errors::Failure, system::handover::worker};
use postroad_trust::ControlKeys;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::sleep;

use super::{
    ApiResult, ApiState,
    control::Change,
    node_of,
    request::{ApiRequest, OpenTo, Route, data, serve},
    status::reachable_reports,
    types::{RoleChange, RoleProgress},
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::NODE_ROLE.pattern, &ApiState::node_role),
    serve(endpoint::ROLE_HERE.pattern, &ApiState::role_here).open_to(OpenTo::ControlNodes),
];

/// The tag of the reload that switches a node to its new role.
pub const ROLE_RELOAD: &str = "role";

/// How many times the relay port must be found busy before a role change is rejected. Each check binds it, and the
/// socket can briefly outlive the check, for example in a child process that was forked at that moment.
const PORT_CHECKS: u32 = 5;
const PORT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The progress of a role change, as reported by the node itself.
#[derive(Serialize, Deserialize)]
struct RoleChangeStatus {
    running: Role,
    /// Its own `relay.advertised`.
    advertised: Option<String>,
    obstacle: Option<String>,
    to_certify: Option<ControlKeys>,
}

impl RoleChangeStatus {
    fn waits_for(&self, name: &str, role: Role) -> Option<String> {
        let obstacle = self.obstacle.as_ref().map_or_else(String::new, |obstacle| format!(": {obstacle}"));
        (self.running != role).then(|| format!("{name} to replace its worker{obstacle}"))
    }
}

impl ApiState {
    async fn node_role(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::NODE_ROLE)?;
        let me = self.context();
        let role = wanted.role;
        let has_role = me.snapshot().is_some_and(|accepted| {
            let address = accepted.content.relays.get(&me.me).map(|relay| &relay.address);
            let is_moved = wanted.advertise.as_ref().zip(address).is_some_and(|(new, old)| new != old);
            highest_role(&accepted.content.me.roles) == role && !is_moved
        });
        // A control node that gave up its own control role no longer has the cluster state to respond from.
        if call.parameter == me.name.as_str() && role != Role::Control && has_role {
            let waits_for = self.role_change_status().waits_for(me.name.as_str(), role);
            return Ok(data(RoleProgress { node: me.name.to_string(), id: me.me, role, waits_for, to_certify: None }));
        }
        let (state, warnings) = self.state().await?;
        let (id, record) = node_of(&state, &call.parameter)?;
        let mut progress = RoleProgress { node: record.name.to_string(), id, role, waits_for: None, to_certify: None };
        let is_moved = role != Role::Node && wanted.advertise.is_some() && wanted.advertise != record.advertised;
        if highest_role(&record.roles) != role || is_moved {
            progress.waits_for = Some(self.start_role_change(call, &state, id, &wanted).await?);
        } else if id == me.me && role != Role::Control {
            progress.waits_for = self.role_change_status().waits_for(&progress.node, role);
        } else {
            self.complete_role(call, record, &wanted, &mut progress).await?;
        }
        Ok(data(progress).warn(warnings))
    }

    /// Starts a role change. Demotes the node and drains its relay if the new role requires that, and then commits the
    /// role. All checks that can reject the change run before the first step. Returns what the change is waiting for.
    async fn start_role_change(
        &self,
        call: &ApiRequest,
        state: &ClusterState,
        id: NodeId,
        wanted: &RoleChange,
    ) -> Result<String, Failure> {
        let record = state.node(id)?;
        let role = wanted.role;
        let name = &record.name;
        let current = highest_role(&record.roles);
        // A missing address may be in the node's configuration.
        match state.check_new_role(id, role, wanted.advertise.as_deref()) {
            Err(refusal) if refusal.code != code::ADDRESS_MISSING => return Err(refusal.into()),
            _ => {}
        }
        let configured = self.fetch_role_change_status(id, &RoleChange::new(role, None)).await?.advertised;
        if let Some((given, own)) = wanted.advertise.as_ref().zip(configured.as_ref()).filter(|(a, b)| a != b) {
            let message = format!("the configuration of {name} sets relay.advertised to {own}, not to {given}");
            return Err(Failure::usage(message).hint("Omit --advertise, or change that key"));
        }
        let advertised = wanted.advertise.clone().or(configured).filter(|_| role != Role::Node);
        state.check_new_role(id, role, advertised.as_deref())?;
        let mut relay_waits = None;
        if role == Role::Node && current != Role::Node {
            relay_waits = self.relay_waits_for(state, id).await?;
        }
        let members = self.consensus()?.status();
        if current == Role::Control && role != Role::Control && members.voters.contains_key(&id) {
            if !secret_keys::fetch_missing(self.control()).await {
                return Ok("this control node to get all the secret encryption keys".to_owned());
            }
            self.change(call, Change::Demote(id)).await?;
        } else if current != Role::Control && members.learners.contains_key(&id) {
            // The leader would mistake the node's empty log for lost entries.
            return Ok(format!("the leader to forget {name} as a control node"));
        }
        if let Some(waits_for) = relay_waits {
            if record.drain.is_none() {
                self.propose(Action::RelayDrain { relay: id, draining: true }).await?;
            }
            return Ok(waits_for);
        }
        self.propose(Action::NodeRole { node: id, role, advertised }).await?;
        Ok(format!("{name} to replace its worker"))
    }

    /// Describes what still depends on a relay that is becoming a plain node.
    async fn relay_waits_for(&self, state: &ClusterState, id: NodeId) -> Result<Option<String>, Failure> {
        // A relay that just replaced its worker is briefly missing from the reports.
        let facts = self.facts_when(|facts| state.check_orphans(id, &reachable_reports(facts)).is_ok()).await;
        let Some(facts) = facts else { return Ok(Some("the leader to respond".to_owned())) };
        let reports = reachable_reports(&facts);
        let record = state.node(id)?;
        state.check_orphans(id, &reports)?;
        let reporting = reports.keys().copied().collect_set();
        let now = self.context().wall();
        let phase = record.drain.map(|drain| drain::progress(&drain, id, &reports, &reporting, now).phase);
        let name = &record.name;
        let leases = state.leases_of(id);
        Ok(if phase == Some(Phase::Over) {
            (!leases.is_empty()).then(|| format!("other relays to vote on {} in place of {name}", some(leases)))
        } else {
            Some(format!("connections to move off the relay {name}"))
        })
    }

    /// Continues a change after the role is committed. Records in `progress` what it is waiting for, or promotes a new
    /// control node to a voter.
    async fn complete_role(
        &self,
        call: &ApiRequest,
        record: &NodeRecord,
        wanted: &RoleChange,
        progress: &mut RoleProgress,
    ) -> Result<(), Failure> {
        let name = record.name.as_str();
        let id = progress.id;
        let role = wanted.role;
        let role_status = self.fetch_role_change_status(id, wanted).await?;
        let members = self.consensus()?.status();
        let votes = members.voters.contains_key(&id);
        if role_status.running != role {
            progress.waits_for = role_status.waits_for(name, role);
        } else if role != Role::Node && !record.ready {
            let address = record.advertised.as_deref().unwrap_or_default();
            progress.waits_for = Some(format!("another node to reach {name} at {address}, over UDP or TCP"));
        } else if role != Role::Control && (votes || members.learners.contains_key(&id)) {
            progress.waits_for = Some(format!("the leader to forget {name} as a control node"));
        } else if role_status.to_certify.is_some() {
            progress.waits_for = Some(format!("the authority to certify the keys of {name}"));
            progress.to_certify = role_status.to_certify;
        } else if role == Role::Control && !votes {
            self.change(call, Change::Promote(id)).await?;
        }
        Ok(())
    }

    async fn fetch_role_change_status(&self, node: NodeId, wanted: &RoleChange) -> Result<RoleChangeStatus, Failure> {
        let body = json!(wanted).to_string().into_bytes();
        let (status, body) = self.service()?.act_with_body(node, "/api/role".to_owned(), body).await?;
        serde_json::from_value(exchange::parse(status, &body)?.data)
            .map_err(|_| Failure::failed("ANSWER_MALFORMED", format!("{node} sent an unexpected response")))
    }

    /// Reports this node's progress toward a role, and accepts the certificate for a new control node.
    async fn role_here(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::ROLE_HERE)?;
        let me = self.context();
        let is_plain = || me.snapshot().is_some_and(|accepted| !accepted.content.me.roles.contains(&Role::Relay));
        let needs_port = wanted.role != Role::Node && self.node.role() == Role::Node && is_plain();
        // The new role may arrive during the check. The node then binds the port itself and reports any error.
        if needs_port
            && let Err(reason) = check_with_retries(|| role::check_port(me)).await
            && is_plain()
        {
            let message = format!("{} cannot listen for other nodes: {reason}", me.name);
            return Err(Failure::refused("HOST_PORT_BUSY", message)
                .hint("Free that port, or set listen.relay there and run: postroad node reload"));
        }
        let mut progress = self.role_change_status();
        if (wanted.role, progress.running) == (Role::Control, Role::Control) && !self.is_certified() {
            let service = self.service()?;
            let keys = service.keys_to_certify()?;
            // Once the cluster has the keys, only this node's log is missing.
            let agreed = me
                .snapshot()
                .and_then(|snapshot| snapshot.content.issuers.get(&me.me).map(|issuer| issuer.snapshot_key));
            match wanted.certificate {
                _ if agreed == Some(keys.snapshot.0) => {}
                Some(issuer) => service.certify(issuer).await?,
                None => progress.to_certify = Some(keys),
            }
        }
        Ok(data(progress))
    }

    fn role_change_status(&self) -> RoleChangeStatus {
        let reload = || worker::report()?.reload(ROLE_RELOAD)?.reason.clone();
        RoleChangeStatus {
            running: self.node.role(),
            advertised: self.context().settings.advertised.clone(),
            obstacle: role::obstacle(self.control()).or_else(reload),
            to_certify: None,
        }
    }
}

/// Runs a port check until it passes, at most [`PORT_CHECKS`] times. Returns the last result.
async fn check_with_retries(mut check: impl FnMut() -> Result<(), String>) -> Result<(), String> {
    for _ in 1..PORT_CHECKS {
        if check().is_ok() {
            return Ok(());
        }
        sleep(PORT_CHECK_INTERVAL).await;
    }
    check()
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn port_is_busy_only_if_it_stays_in_use() {
        for (in_use_ms, is_free) in [(0, true), (900, true), (5_000, false)] {
            let freed = Instant::now() + Duration::from_millis(in_use_ms);
            let check = || if Instant::now() >= freed { Ok(()) } else { Err("in use".to_owned()) };
            assert_eq!(check_with_retries(check).await.is_ok(), is_free, "in use for {in_use_ms} ms");
        }
    }
}
