//! Handlers for `/api/relays`, which list, drain, resume, disconnect and remove relays, and renew their certificates.

mod load;

use std::time::Duration;

use postroad_actors::{control::renewal, relays::status::Relay};
use postroad_api::{endpoint, pick};
use postroad_cluster::{
    command::Action,
    id::{NodeId, Role},
    refusal::{Refusal, code},
    state::ClusterState,
};
use postroad_host::{api::exchange, output::errors::Failure};
use serde_json::json;

use super::{
    ApiResult, ApiState, node_of,
    request::{ApiRequest, OpenTo, Route, data, serve},
    status::reachable_reports,
    types, unknown,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::RELAY_LIST.pattern, &ApiState::relay_list),
    serve(endpoint::RELAY_SHOW.pattern, &ApiState::relay_show),
    serve(endpoint::RELAY_DRAIN.pattern, &ApiState::relay_drain),
    serve(endpoint::RELAY_RESUME.pattern, &ApiState::relay_resume),
    serve(endpoint::RELAY_DISCONNECT.pattern, &ApiState::relay_disconnect),
    serve(endpoint::RELAY_REMOVE.pattern, &ApiState::relay_remove),
    serve(endpoint::RELAY_RENEW.pattern, &ApiState::relay_renew),
    serve(endpoint::RELAY_LOAD.pattern, &ApiState::relay_load).open_to(OpenTo::ThisHost),
    serve(endpoint::LOAD_FOR_CONTROL.pattern, &ApiState::load_for_control).open_to(OpenTo::ControlNodes),
    serve(endpoint::RENEW_HERE.pattern, &ApiState::renew_here).open_to(OpenTo::ControlNodes),
];

impl ApiState {
    async fn relay_list(&self, _: &ApiRequest) -> ApiResult {
        let found = self.status().await;
        Ok(endpoint::RELAY_LIST.answer(found.relays()))
    }

    async fn relay_show(&self, call: &ApiRequest) -> ApiResult {
        let name = call.parameter.as_str();
        let found = self.status().await;
        let relays = &found.relays().list;
        let relay = pick(name, relays.iter().map(|relay| (relay.id, relay.name.as_str(), relay))).ok_or_else(|| {
            let names = relays.iter().map(|relay| relay.name.as_str());
            unknown("RELAY_UNKNOWN", "relay", name, names, "List the relays: postroad relay list")
        })?;
        let shared = found.relays().shared.iter().filter(|pair| pair.one == relay.name || pair.other == relay.name);
        let shares = shared.cloned().collect();
        let session = found.session(relay.id).cloned();
        let named = Some(&relay.name);
        let circuits = found.relays().circuits.iter().filter(|circuit| circuit.relay.as_ref() == named);
        let carries = circuits.cloned().collect();
        Ok(endpoint::RELAY_SHOW.answer(&types::RelayDetails { relay: relay.clone(), shares, session, carries }))
    }

    /// Looks up a relay by name in the cluster state, and returns its ID and status.
    async fn relay_of(&self, name: &str) -> Result<(NodeId, Option<Relay>, Vec<String>), Failure> {
        let (state, warnings) = self.state().await?;
        let (id, record) = node_of(&state, name)?;
        if !record.roles.contains(&Role::Relay) {
            return Err(Failure::refused(code::ROLE_MISSING, format!("{} is not a relay", record.name))
                .hint("List the relays: postroad relay list"));
        }
        let found = self.status().await;
        let relay = found.relays().list.iter().find(|relay| relay.id == id).cloned();
        Ok((id, relay, warnings))
    }

    // RP-40; RP-41: a relay that is not connected drains as soon as it is.
    async fn relay_drain(&self, call: &ApiRequest) -> ApiResult {
        let name = call.parameter.as_str();
        let (id, before, mut warnings) = self.relay_of(name).await?;
        self.propose(Action::RelayDrain { relay: id, draining: true }).await?;
        let connected = before.as_ref().and_then(|relay| relay.connected);
        if connected == Some(false) {
            warnings
                .push(format!("{name} is not connected to the control nodes; it will drain as soon as it reconnects"));
        }
        let changed = before.is_none_or(|relay| relay.drain.is_none());
        Ok(endpoint::RELAY_DRAIN
            .answer(&types::RelayDrainResult { id, name: name.to_owned(), changed, connected })
            .warn(warnings))
    }

    async fn relay_resume(&self, call: &ApiRequest) -> ApiResult {
        let name = call.parameter.as_str();
        let (id, before, warnings) = self.connected_relay(name, "resume").await?;
        self.propose(Action::RelayDrain { relay: id, draining: false }).await?;
        let changed = before.drain.is_some();
        Ok(endpoint::RELAY_RESUME
            .answer(&types::RelayDrainResult { id, name: name.to_owned(), changed, connected: Some(true) })
            .warn(warnings))
    }

    async fn relay_disconnect(&self, call: &ApiRequest) -> ApiResult {
        let name = call.parameter.as_str();
        let (id, before, warnings) = self.connected_relay(name, "force-disconnect").await?;
        self.propose(Action::RelayDisconnect { relay: id }).await?;
        let now = self.context().wall();
        let changed = before.drain.is_some_and(|drain| drain.ends > now);
        Ok(endpoint::RELAY_DISCONNECT
            .answer(&types::RelayDrainResult { id, name: name.to_owned(), changed, connected: Some(true) })
            .warn(warnings))
    }

    // RP-48, RP-49
    async fn relay_remove(&self, call: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let (id, record) = node_of(&state, &call.parameter)?;
        self.check_removable_relay(&state, id).await?;
        self.propose(Action::NodeRemove { node: id }).await?;
        Ok(data(json!({ "name": record.name, "id": id })).warn(warnings))
    }

    pub(super) async fn check_removable_relay(&self, state: &ClusterState, id: NodeId) -> Result<(), Failure> {
        let Some(facts) = self.settled_facts().await else {
            let message = "cannot get the relay's traffic, because the leader did not respond";
            return Err(Refusal::new(
                code::NO_LEADER,
                message,
                "Try again in a few seconds, or check the control nodes: postroad control list",
            )
            .into());
        };
        let now = self.context().wall();
        let last_seen = facts.silent_ms.get(&id).map(|ms| now.before(Duration::from_millis(*ms)));
        state.check_relay_removal(id, &reachable_reports(&facts), last_seen, now).map_err(|refusal| {
            let after = state.removable_after(id, last_seen, now);
            let details = match refusal.code {
                code::RELAY_OFFLINE_REMOVAL_UNSAFE => json!({ "removableAfter": after }),
                _ => json!(null),
            };
            Failure::from(refusal).details(details)
        })
    }

    // RP-57. A relay with an expired certificate cannot connect to anyone, so this also works on the relay's own host.
    async fn relay_renew(&self, call: &ApiRequest) -> ApiResult {
        let name = call.parameter.as_str();
        if name == self.context().name.as_str() {
            return self.renew_here(call).await;
        }
        let (id, _, warnings) = self.connected_relay(name, "renew-certificate").await?;
        let (status, body) = self.service()?.act_with_body(id, renewal::PATH.to_owned(), Vec::new()).await?;
        Ok(exchange::parse(status, &body)?.warn(warnings))
    }

    async fn renew_here(&self, _: &ApiRequest) -> ApiResult {
        let name = &self.context().name;
        let certificate = renewal::renew_now(self.control()).await.map_err(|reason| {
            Failure::failed(
                "CERTIFICATE_RENEWAL_FAILED",
                format!("could not renew the certificate of {name}: {reason}"),
            )
            .hint("It must be able to reach a promoted control node. List them: postroad control list")
        })?;
        Ok(endpoint::RENEW_HERE.answer(&types::RelayRenewed { name: name.clone(), expires: certificate.expires }))
    }

    // RP-41
    async fn connected_relay(&self, name: &str, verb: &str) -> Result<(NodeId, Relay, Vec<String>), Failure> {
        let (id, relay, warnings) = self.relay_of(name).await?;
        match relay {
            Some(relay) if relay.connected == Some(true) => Ok((id, relay, warnings)),
            Some(Relay { connected: Some(false), .. }) => {
                let message = format!(
                    "{verb} requires a connection to the relay, but {name} is not connected to the control nodes"
                );
                Err(Failure::refused(code::RELAY_NOT_CONNECTED, message).hint(format!(
                    "On {name}, check whether the node is running: postroad status. If it is, find the cause: \
                     postroad relay show {name}"
                )))
            }
            _ => Err(Failure::unreachable(format!(
                "cannot tell whether {name} is connected, because the leader did not respond"
            ))
            .hint("Try again in a few seconds, or check the control nodes: postroad control list")),
        }
    }
}
