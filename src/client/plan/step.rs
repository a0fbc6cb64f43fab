//! The steps of a plan, and how each is sent to a node.

use postroad_api::{
    Failure, Output, endpoint,
    types::{
        BalancerAdd, BalancerSet, LinkAdd, LinkRetarget, LinkSet, ServerAdd, ServerSet, ServerSpec, WorkloadAdd,
        WorkloadRollback, WorkloadSet, WorkloadSpec,
    },
};
use postroad_cluster::{id::Name, refusal::code, workload::secret::check_uses};

use crate::Client;

/// One request that changes the cluster. It has no `Debug`, because a definition of containers may hold secrets.
///
/// A step that replaces a whole resource names the `version` that was read, and the cluster refuses it if there is a
/// newer one. The other steps depend on nothing that was read: they name only what changes, and the node merges that.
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

/// Carries out the steps in their order, and returns the answer to the last. An empty plan has an empty answer.
///
/// # Errors
/// The failure of the first step that fails. The later steps are not sent.
pub fn carry_out(client: &Client, steps: &[Step]) -> Result<Output, Failure> {
    let mut answer = Output::default();
    for step in steps {
        answer = step.carry_out(client)?;
    }
    Ok(answer)
}

impl Step {
    /// The specification that this step gives a workload, and whether its containers get a new definition.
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
    /// When the node does not answer or the cluster refuses.
    pub fn carry_out(&self, client: &Client) -> Result<Output, Failure> {
        match self.clone() {
            Self::AddWorkload(new) => {
                let answer = client.send(endpoint::WORKLOAD_ADD.with(&new));
                answer.map_err(|failure| with_conversion_hint(failure, &new.name, &new.spec))
            }
            Self::ReplaceWorkload { name, version, spec, definition_base64 } => {
                let body = WorkloadSet { spec: *spec, changed: version, definition_base64 };
                let answer = client.send(endpoint::WORKLOAD_SET.with(&name, &body));
                answer.map_err(|failure| with_conversion_hint(failure, name.as_str(), &body.spec))
            }
            Self::RollBack { name, revision } => {
                client.send(endpoint::WORKLOAD_ROLLBACK.with(&name, &WorkloadRollback { revision }))
            }
            Self::AddServer(new) => client.send(endpoint::SERVER_ADD.with(&new)),
            Self::ReplaceServer { name, version, spec } => {
                client.send(endpoint::SERVER_SET.with(&name, &ServerSet { spec: *spec, changed: version }))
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

/// Adds a hint about UTF-16 when the cluster refuses a secret's value as binary, since it cannot tell the two apart.
///
/// `SECRET_INVALID` has two causes: the workload asks for its secrets wrongly, or it uses a binary value as a variable.
/// The first can be checked here. If that check passes, the refusal must be about a value.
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
