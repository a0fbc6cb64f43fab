//! Loads the subject of a form: its current values, and the stamp that detects a stale form.

use std::collections::BTreeMap;

use postroad_api::{
    endpoint,
    status::workload::WorkloadStatus,
    types::{Setting, Workload, hosts::HostPage},
};
use postroad_cluster::id::Name;
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::{Value, json};

use super::source::Source;
use crate::{
    console::{
        operate::{
            catalog::{NodeChoice, Operation, Subject},
            form::{Form, current_values},
            inputs::describe,
        },
        page::read,
        sessions::hash,
    },
    model::overview::Overview,
};

impl Source {
    /// Builds an operation's form from the current state of `subject`.
    pub(super) async fn form(&self, operation: &'static Operation, subject: &str) -> Result<Form, Failure> {
        Ok(self.form_and_version(operation, subject).await?.0)
    }

    /// Like [`Self::form`], and also returns the version of the subject that the form is based on, if it has one.
    pub(super) async fn form_and_version(
        &self,
        operation: &'static Operation,
        subject: &str,
    ) -> Result<(Form, Option<u64>), Failure> {
        let description = describe(operation)?;
        let subject = if operation.subject.has_name() { check_name(subject)? } else { "" };
        let (address, fields) = state_of(operation.subject, subject);
        let state = match address {
            Some(address) => self.get(&address).await?,
            None => Output::default(),
        };
        let stamped: Vec<Option<&Value>> = fields.iter().map(|pointer| state.data.pointer(pointer)).collect();
        let mut form = Form {
            operation,
            description,
            of: subject.to_owned(),
            stamp: hash(&json!(stamped).to_string()),
            present: BTreeMap::new(),
        };
        if operation.edits_workload {
            form.present = current_values(&read::<Workload>(&state)?.spec, operation.fields);
        }
        let version = match operation.subject {
            Subject::Workload | Subject::Server => state.data["changed"].as_u64(),
            Subject::Setting(_) => {
                let value = read::<Setting>(&state)?.value;
                form.present.insert("value", vec![value.to_string()]);
                Some(value)
            }
            _ => None,
        };
        Ok((form, version))
    }

    /// The nodes that a form offers.
    pub(super) async fn nodes_for(&self, form: &Form, overview: Option<&Overview>) -> Vec<String> {
        match form.operation.nodes {
            NodeChoice::All => {}
            NodeChoice::TakingWorkloads => {
                if let Ok(page) = self.model::<HostPage>(&endpoint::HOST_LIST.request().call.address()).await {
                    return page.hosts.into_iter().filter(|host| host.takes_workloads).map(|host| host.node).collect();
                }
            }
            NodeChoice::Candidates | NodeChoice::IdleCandidates | NodeChoice::CandidatesAndOriginal => {
                if let Ok(workload) = self.model::<Workload>(&endpoint::WORKLOAD_SHOW.pattern.path_with(&form.of)).await
                    && let Some(status) = workload.status
                {
                    return nodes_of_workload(form.operation.nodes, &status);
                }
            }
        }
        // If the request failed, offer all nodes. The command rejects an unsuitable node.
        overview.iter().flat_map(|overview| &overview.cards).map(|card| card.name.clone()).collect()
    }
}

fn nodes_of_workload(choice: NodeChoice, status: &WorkloadStatus) -> Vec<String> {
    let mut nodes: Vec<String> = status.candidates.iter().map(|candidate| candidate.node.clone()).collect();
    if choice == NodeChoice::IdleCandidates {
        nodes.retain(|node| status.replicas.iter().all(|replica| replica.node != *node));
    } else if choice == NodeChoice::CandidatesAndOriginal
        && let Some(original) = &status.original
        && !nodes.contains(&original.node)
    {
        nodes.push(original.node.clone());
    }
    nodes
}

/// Validates a name, because it is inserted into an API path and must not select another route.
fn check_name(name: &str) -> Result<&str, Failure> {
    match name.parse::<Name>() {
        Ok(_) => Ok(name),
        Err(error) => Err(Failure::usage(format!("the form's URL does not specify a valid target: {error}"))
            .hint("Open the form with its button on the page")),
    }
}

/// The API path for a subject, and the JSON pointers of the fields that make up its stamp.
fn state_of(subject: Subject, name: &str) -> (Option<String>, &'static [&'static str]) {
    match subject {
        Subject::Workload => (Some(endpoint::WORKLOAD_SHOW.pattern.path_with(name)), &["/made", "/changed"]),
        Subject::Node => (Some(endpoint::NODE_SHOW.pattern.path_with(name)), &["/id"]),
        Subject::Link => (Some(endpoint::LINK_SHOW.pattern.path_with(name)), &["/id", "/generation", "/to"]),
        Subject::Server => (Some(endpoint::SERVER_SHOW.pattern.path_with(name)), &["/made", "/changed"]),
        Subject::Update => (Some(endpoint::UPDATE_PAGE.pattern.path_with("")), &["/run/id", "/run/is_restore"]),
        Subject::Setting(setting) => (Some(endpoint::SETTING_SHOW.pattern.path_with(setting)), &["/value"]),
        Subject::Nothing => (None, &[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::operate::catalog::{DISABLE, MOVE, PROMOTE};

    #[test]
    fn form_offers_only_nodes_valid_for_its_command() {
        for (operation, original, expected) in
            [(PROMOTE, "c", "a b"), (MOVE, "c", "b"), (DISABLE, "c", "a b c"), (DISABLE, "a", "a b")]
        {
            let status = json!({
                "name": "shop", "state": "running", "wanted": 1, "failover": "fast", "voters": [],
                "copies": [{ "node": "a", "epoch": 7, "since": 0, "is_old": false, "usage": { "starts": 1 } }],
                "candidates": [{ "node": "a" }, { "node": "b" }],
                "original": { "node": original, "name": "shop", "state": "adopted" },
            });
            let nodes = nodes_of_workload(operation.nodes, &serde_json::from_value(status).unwrap());
            assert_eq!(nodes.join(" "), expected, "{}", operation.id);
        }
    }
}
