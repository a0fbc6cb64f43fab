//! Reads what is present, which a plan starts from and a wait ends with.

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

/// The resources that were read for a plan. One that is not here counts as absent.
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

/// A workload as it is now, and the answer that describes it.
pub fn workload(client: &Client, name: &Name) -> Result<(Workload, Output), Failure> {
    client.call(endpoint::WORKLOAD_SHOW.request(name))
}

/// The same for a command that acts on its replicas. The answer waits for reports that a new leader still lacks.
#[doc(hidden)]
pub fn settled_workload(client: &Client, name: &Name) -> Result<Output, Failure> {
    client.send(endpoint::WORKLOAD_SHOW.request(name).query("reports", "settled"))
}

/// The same for a plan. It refuses a workload with an option that this release would drop. Its texts are as they
/// are stored, and may not be printable.
pub fn workload_to_change(client: &Client, name: &Name) -> Result<(Workload, Output), Failure> {
    let answer = settled_workload(client, name)?;
    Ok((read_to_change::<_, WorkloadSpec>(&with_exact_spec(answer.clone()))?, answer))
}

/// Every workload as [`workload_to_change`] gives it. A node of an earlier release is asked for each by itself.
#[doc(hidden)]
pub fn workloads_to_change(client: &Client) -> Result<Vec<Workload>, Failure> {
    let answer = match client.send(endpoint::WORKLOAD_LIST.request()) {
        Err(failure) if failure.code == "NODE_TOO_OLD" => return workloads_one_by_one(client),
        answer => answer?,
    };
    let mut workloads = Vec::new();
    for item in read::<Vec<Value>>(&answer)? {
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

/// Whether a request has failed because there is no such workload.
pub fn is_unknown_workload(failure: &Failure) -> bool {
    failure.code == code::WORKLOAD_UNKNOWN.as_str()
}

/// A server for a plan. It refuses one with an option that this release would drop.
pub fn server_to_change(client: &Client, name: &Name) -> Result<Server, Failure> {
    read_to_change::<_, ServerSpec>(&with_exact_spec(client.send(endpoint::SERVER_SHOW.request(name))?))
}

/// A workload's revisions and rollouts, and the answer that describes them.
pub fn history(client: &Client, name: &Name) -> Result<(WorkloadHistory, Output), Failure> {
    let mut answer = client.send(endpoint::WORKLOAD_HISTORY.request(name))?;
    restore_lines(&mut answer.data);
    Ok((read(&answer)?, answer))
}

/// Gives each rollout's output its line ends back, which the client has replaced like every control character.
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
    fn the_output_of_a_failed_replica_keeps_its_lines() {
        let mut history = json!({ "rollouts": [{ "output": "a·b", "output_lines": ["a", "b"] }, { "output": null }] });
        restore_lines(&mut history);
        assert_eq!(history["rollouts"][0]["output"], "a\nb");
        assert!(history["rollouts"][1]["output"].is_null());
    }
}
