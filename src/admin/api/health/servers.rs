//! Handlers for `/api/health/servers`, which manage the definitions of health-checked servers.

use postroad_api::{
    endpoint,
    types::{Server, ServerList},
};
use postroad_cluster::{
    command::Action,
    health::{
        HealthAction,
        server::{ServerRecord, ServerSpec},
    },
    id::{Name, Version},
    state::ClusterState,
};
use postroad_host::output::errors::Failure;

use crate::api::{ApiResult, ApiState, node_of, request::ApiRequest, types, unknown};

impl ApiState {
    pub(super) async fn server_list(&self, _: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let servers: Vec<Server> =
            state.health.servers.iter().map(|(name, record)| to_api_server(&state, name, record)).collect();
        Ok(endpoint::SERVER_LIST.answer(&ServerList { servers }).warn(warnings))
    }

    pub(super) async fn server_show(&self, call: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        Ok(endpoint::SERVER_SHOW.answer(&find(&state, &call.parameter)?).warn(warnings))
    }

    pub(super) async fn server_add(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::SERVER_ADD)?;
        let name: Name = wanted.name.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        let (state, _) = self.state().await?;
        let spec = to_stored_spec(&state, wanted.spec)?;
        self.change_server(call, HealthAction::Add { name: name.clone(), spec: Box::new(spec) }, &name).await
    }

    pub(super) async fn server_set(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::SERVER_SET)?;
        let (state, _) = self.state().await?;
        let name = name_of(&state, &call.parameter)?;
        let action = HealthAction::Set {
            name: name.clone(),
            spec: Box::new(to_stored_spec(&state, wanted.spec)?),
            changed: Version(wanted.changed),
        };
        self.change_server(call, action, name).await
    }

    pub(super) async fn server_remove(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        let server = find(&state, &call.parameter)?;
        let name = name_of(&state, &call.parameter)?.clone();
        self.propose(Action::Capability(HealthAction::Remove { name }.into())).await?;
        Ok(endpoint::SERVER_REMOVE.answer(&server))
    }

    /// Applies a change and returns the updated server.
    async fn change_server(&self, call: &ApiRequest, action: HealthAction, name: &Name) -> ApiResult {
        let version = |state: &ClusterState| state.health.servers.get(name).map(|record| record.changed.0);
        self.propose_if_unchanged(call, Action::Capability(action.into()), version).await?;
        let (state, warnings) = self.state().await?;
        Ok(endpoint::SERVER_SHOW.answer(&find(&state, name.as_str())?).warn(warnings))
    }
}

fn to_api_server(state: &ClusterState, name: &Name, record: &ServerRecord) -> Server {
    let ServerSpec { node, address, probe, local, domain, routes, checker } = record.spec.clone();
    let node =
        node.map(|node| state.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.name.to_string()));
    let spec = types::ServerSpec { address, probe, node, local, domain, routes, checker };
    Server { name: name.to_string(), spec, made: record.made, changed: record.changed.0 }
}

fn to_stored_spec(state: &ClusterState, spec: types::ServerSpec) -> Result<ServerSpec, Failure> {
    let types::ServerSpec { address, probe, node, local, domain, routes, checker } = spec;
    let node = node.map(|node| node_of(state, &node).map(|(node, _)| node)).transpose()?;
    Ok(ServerSpec { node, address, probe, local, domain, routes, checker })
}

fn name_of<'a>(state: &'a ClusterState, text: &str) -> Result<&'a Name, Failure> {
    let servers = &state.health.servers;
    let found = text.parse::<Name>().ok().and_then(|name| servers.get_key_value(&name));
    found.map(|(name, _)| name).ok_or_else(|| {
        let names = servers.keys().map(Name::as_str);
        unknown("SERVER_UNKNOWN", "server", text, names, "List the servers: postroad health server list")
    })
}

fn find(state: &ClusterState, text: &str) -> Result<Server, Failure> {
    let name = name_of(state, text)?;
    Ok(to_api_server(state, name, &state.health.servers[name]))
}
