//! Reads the current state of resources, which is needed both to plan a change and to wait for it.

use postroad_api::{
    Failure, Output, endpoint,
    types::{Server, ServerSpec, Workload, WorkloadHistory, WorkloadSpec},
};
use postroad_cluster::{id::Name, refusal::code};
use serde_json::Value;

use crate::{
    Client,
    answer::{read, read_to_change, with_exact_spec},
};

/// The current resources that were read for a plan. A resource that is not listed is assumed not to exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Present {
    pub workloads: Vec<Workload>,
    pub servers: Vec<Server>,
}

impl Present {
    pub(super) fn workload(&self, name: &Name) -> Option<&Workload> {
        self.workloads.iter().find(|workload| workload.name == *name)
    }

    pub(super) fn server(&self, name: &Name) -> Option<&Server> {
        self.servers.iter().find(|server| server.name == name.as_str())
    }
}

impl From<Workload> for Present {
    fn from(workload: Workload) -> Self {
        Self { workloads: vec![workload], ..Self::default() }
    }
}

impl From<Server> for Present {
    fn from(server: Server) -> Self {
        Self { servers: vec![server], ..Self::default() }
    }
}

/// Fetches a workload, and returns it together with the raw response.
pub fn workload(client: &Client, name: &Name) -> Result<(Workload, Output), Failure> {
    client.call(endpoint::WORKLOAD_SHOW.request(name))
}

/// Fetches a workload for a command that acts on its replicas. The node first waits for any reports that a new leader
/// is still missing.
#[doc(hidden)]
pub fn settled_workload(client: &Client, name: &Name) -> Result<Output, Failure> {
    client.send(endpoint::WORKLOAD_SHOW.request(name).query("reports", "settled"))
}

/// Fetches a workload in order to change it. Fails if it has an option that this release would drop. Its strings are
/// exactly as stored, and may not be safe to print.
pub fn workload_to_change(client: &Client, name: &Name) -> Result<(Workload, Output), Failure> {
    let response = settled_workload(client, name)?;
    Ok((read_to_change::<_, WorkloadSpec>(&with_exact_spec(response.clone()))?, response))
}

/// Fetches all workloads like [`workload_to_change`]. Falls back to one request per workload on older nodes.
#[doc(hidden)]
pub fn workloads_to_change(client: &Client) -> Result<Vec<Workload>, Failure> {
    let response = match client.send(endpoint::WORKLOAD_LIST.request()) {
        Err(failure) if failure.code == "NODE_TOO_OLD" => return workloads_one_by_one(client),
        result => result?,
    };
    let mut workloads = Vec::new();
    for item in read::<Vec<Value>>(&response)? {
        workloads.push(read_to_change::<_, WorkloadSpec>(&with_exact_spec(Output::new(item, "")))?);
    }
    Ok(workloads)
}

fn workloads_one_by_one(client: &Client) -> Result<Vec<Workload>, Failure> {
    let mut workloads = Vec::new();
    for status in client.call(endpoint::WORKLOAD_PAGE.request())?.0.workloads {
        match workload_to_change(client, &status.name) {
            Ok((workload, _)) => workloads.push(workload),
            Err(failure) if is_unknown_workload(&failure) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(workloads)
}

/// Whether a request failed because the workload does not exist.
pub fn is_unknown_workload(failure: &Failure) -> bool {
    failure.code == code::WORKLOAD_UNKNOWN.as_str()
}

/// Fetches a server in order to change it. Fails if it has an option that this release would drop.
pub fn server_to_change(client: &Client, name: &Name) -> Result<Server, Failure> {
    read_to_change::<_, ServerSpec>(&with_exact_spec(client.send(endpoint::SERVER_SHOW.request(name))?))
}

/// Fetches a workload's revisions and rollouts, and returns them together with the raw response.
pub fn history(client: &Client, name: &Name) -> Result<(WorkloadHistory, Output), Failure> {
    let mut response = client.send(endpoint::WORKLOAD_HISTORY.request(name))?;
    restore_lines(&mut response.data);
    Ok((read(&response)?, response))
}

/// Restores the newlines in each rollout's output. The client replaced them along with all other control characters.
fn restore_lines(history: &mut Value) {
    for record in history.get_mut("rollouts").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(lines) = record["output_lines"].as_array() {
            let text = lines.iter().filter_map(Value::as_str).collect::<Vec<_>>().join("\n");
            record["output"] = Value::String(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn failed_replica_output_keeps_line_breaks() {
        let mut history = json!({ "rollouts": [{ "output": "a·b", "output_lines": ["a", "b"] }, { "output": null }] });
        restore_lines(&mut history);
        assert_eq!(history["rollouts"][0]["output"], "a\nb");
        assert!(history["rollouts"][1]["output"].is_null());
    }
}
