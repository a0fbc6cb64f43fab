//! The steps of a plan, and the API request that executes each step.

use postroad_api::{
    Failure, Output, endpoint,
    types::{
        BalancerAdd, BalancerSet, LinkAdd, LinkRetarget, LinkSet, ServerAdd, ServerSet, ServerSpec, WorkloadAdd,
        WorkloadRollback, WorkloadSet, WorkloadSpec,
    },
};
use postroad_cluster::{id::Name, refusal::code, workload::secret::check_uses};

use crate::Client;

/// One request that changes the cluster. It does not implement `Debug`, because a container definition may contain
/// secrets.
///
/// A step that replaces an entire resource includes the `version` that was read, and the cluster rejects it if there is
/// a newer version. The other steps do not depend on a previous read. They contain only the changes, which the node
/// merges.
#[derive(Clone, PartialEq, Eq)]
pub enum Step {
    AddWorkload(Box<WorkloadAdd>),
    ReplaceWorkload { name: Name, version: u64, spec: Box<WorkloadSpec>, definition_base64: Option<String> },
    RollBack { name: Name, revision: Option<u32> },
    AddServer(Box<ServerAdd>),
    ReplaceServer { name: Name, version: u64, spec: Box<ServerSpec> },
    RemoveServer(Name),
    AddLink(LinkAdd),
    ChangeLink { name: String, change: LinkSet },
    RetargetLink { name: String, address: String },
    RemoveLink(String),
    AddBalancer(BalancerAdd),
    ChangeBalancer { name: Name, change: BalancerSet },
    RemoveBalancer(Name),
}

/// Executes the steps in order, and returns the last response. An empty plan returns an empty response.
///
/// # Errors
///
/// Returns the error of the first step that fails. The remaining steps are not sent.
pub fn carry_out(client: &Client, steps: &[Step]) -> Result<Output, Failure> {
    let mut response = Output::default();
    for step in steps {
        response = step.carry_out(client)?;
    }
    Ok(response)
}

impl Step {
    /// The workload spec that this step sets, and whether it includes a new container definition.
    pub fn workload(&self) -> Option<(&WorkloadSpec, bool)> {
        match self {
            Self::AddWorkload(new) => Some((&new.spec, new.definition_base64.is_some())),
            Self::ReplaceWorkload { spec, definition_base64, .. } => Some((spec, definition_base64.is_some())),
            _ => None,
        }
    }

    /// Sends the step, and returns once the cluster has accepted it.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond or the cluster rejects the step.
    pub fn carry_out(&self, client: &Client) -> Result<Output, Failure> {
        self.send(client).map_err(|failure| {
            let (unknown_code, effect) = self.effect_of_rejection();
            // A node with outdated state may not find the resource when it reads back an accepted change.
            if failure.code == unknown_code { failure } else { failure.if_rejected(&effect) }
        })
    }

    /// Returns the error code for a missing resource of this kind, and what it means if the step is rejected.
    fn effect_of_rejection(&self) -> (&'static str, String) {
        let workload = |effect: String| ("WORKLOAD_UNKNOWN", effect);
        let server = |name: &str, verb: &str| ("SERVER_UNKNOWN", format!("server {name} was not {verb}"));
        let link = |name: &str, verb: &str| ("LINK_UNKNOWN", format!("link {name} was not {verb}"));
        let balancer = |name: &str, verb: &str| ("BALANCER_UNKNOWN", format!("balancer {name} was not {verb}"));
        match self {
            Self::AddWorkload(new) => workload(format!("workload {} was not added", new.name)),
            // This is only about the settings, because a project's files are deployed before the step.
            Self::ReplaceWorkload { name, .. } => workload(format!("the settings of workload {name} were not changed")),
            Self::RollBack { name, .. } => workload(format!("workload {name} was not rolled back")),
            Self::AddServer(new) => server(&new.name, "added"),
            Self::ReplaceServer { name, .. } => server(name.as_str(), "changed"),
            Self::RemoveServer(name) => server(name.as_str(), "removed"),
            Self::AddLink(new) => link(&new.name, "added"),
            Self::ChangeLink { name, .. } | Self::RetargetLink { name, .. } => link(name, "changed"),
            Self::RemoveLink(name) => link(name, "removed"),
            Self::AddBalancer(new) => balancer(&new.name, "added"),
            Self::ChangeBalancer { name, .. } => balancer(name.as_str(), "changed"),
            Self::RemoveBalancer(name) => balancer(name.as_str(), "removed"),
        }
    }

    fn send(&self, client: &Client) -> Result<Output, Failure> {
        match self.clone() {
            Self::AddWorkload(new) => {
                let response = client.send(endpoint::WORKLOAD_ADD.with(&new));
                response.map_err(|failure| with_conversion_hint(failure, &new.name, &new.spec))
            }
            Self::ReplaceWorkload { name, version, spec, definition_base64 } => {
                let body = WorkloadSet { spec: *spec, changed: version, definition_base64 };
                let response = client.send_if_unchanged(endpoint::WORKLOAD_SET.with(&name, &body));
                response.map_err(|failure| with_conversion_hint(failure, name.as_str(), &body.spec))
            }
            Self::RollBack { name, revision } => {
                client.send_if_unchanged(endpoint::WORKLOAD_ROLLBACK.with(&name, &WorkloadRollback { revision }))
            }
            Self::AddServer(new) => client.send(endpoint::SERVER_ADD.with(&new)),
            Self::ReplaceServer { name, version, spec } => {
                client.send_if_unchanged(endpoint::SERVER_SET.with(&name, &ServerSet { spec: *spec, changed: version }))
            }
            Self::RemoveServer(name) => client.send(endpoint::SERVER_REMOVE.request(&name)),
            Self::AddLink(new) => client.send(endpoint::LINK_ADD.with(&new)),
            Self::ChangeLink { name, change } => client.send(endpoint::LINK_SET.with(&name, &change)),
            Self::RetargetLink { name, address } => {
                client.send(endpoint::LINK_RETARGET.with(&name, &LinkRetarget { address }))
            }
            Self::RemoveLink(name) => client.send(endpoint::LINK_REMOVE.request(&name)),
            Self::AddBalancer(new) => client.send(endpoint::BALANCER_ADD.with(&new)),
            Self::ChangeBalancer { name, change } => client.send(endpoint::BALANCER_SET.with(&name, &change)),
            Self::RemoveBalancer(name) => client.send(endpoint::BALANCER_REMOVE.request(&name)),
        }
    }
}

/// Adds a hint about UTF-16 when the cluster rejects a secret's value as binary, because it cannot tell the two apart.
///
/// `SECRET_INVALID` has two causes: the workload's secret references are invalid, or it uses a binary value as a
/// variable. The first can be checked here. If that check passes, the error must be about a value.
pub(super) fn with_conversion_hint(failure: Failure, workload: &str, spec: &WorkloadSpec) -> Failure {
    if failure.code != code::SECRET_INVALID.as_str() || !has_valid_secret_uses(workload, spec) {
        return failure;
    }
    let advice = "if the value is UTF-16 text, convert it with iconv -f UTF-16 -t UTF-8 and set it again";
    let hint = match &failure.hint {
        Some(earlier) => format!("{earlier}; {advice}"),
        None => advice.to_owned(),
    };
    failure.hint(hint)
}

fn has_valid_secret_uses(workload: &str, spec: &WorkloadSpec) -> bool {
    let Ok(name) = workload.parse::<Name>() else { return false };
    check_uses(&name, &spec.secrets, &spec.program.environment).is_ok()
}
