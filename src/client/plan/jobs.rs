//! Runs jobs (remote tasks on a host's container engine) through a control node, and polls for their results.

use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use postroad_api::{
    Failure, Output, endpoint, pick, segment,
    types::{EngineHost, EnginePage, Job, JobRequest, Task},
};
use postroad_cluster::{printable::some, refusal::code};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::{Client, answer::read, runtime};

/// The delay between polls for a job. These are long polls, which the host holds open for a while.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a host may be unreachable during a job. Reconnecting to a control node takes less.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// How many hosts are queried concurrently. A control node allows only a few concurrent requests to other nodes.
const CONCURRENT_HOSTS_MAX: usize = 8;

/// The hosts that have a container engine.
pub fn engines(client: &Client) -> Result<EnginePage, Failure> {
    Ok(client.call(endpoint::ENGINE_LIST.request())?.0)
}

/// The hosts that a command can query, and a warning for each host that it has to skip.
#[derive(Debug)]
pub struct Hosts {
    /// The hosts with a working engine. Never empty.
    pub usable: Vec<EngineHost>,
    pub warnings: Vec<String>,
}

impl Hosts {
    /// Selects the `--host` node if given, and otherwise the nodes of `on` in order. An empty `on` allows every node.
    pub fn choose(page: &EnginePage, host: Option<&str>, on: &[String]) -> Result<Self, Failure> {
        let names: Vec<&str> = host.map_or_else(|| on.iter().map(String::as_str).collect(), |host| vec![host]);
        let named = |name: &&str| pick(name, page.hosts.iter().map(|host| (host.id, host.node.as_str(), host)));
        let all: Vec<&EngineHost> =
            if names.is_empty() { page.hosts.iter().collect() } else { names.iter().filter_map(named).collect() };
        let problem = |host: &&EngineHost| Some(format!("{}: {}", host.node, host.engine.problem.as_ref()?));
        let problems: Vec<String> = all.iter().filter_map(problem).collect();
        let usable: Vec<EngineHost> = all.into_iter().filter(|host| host.engine.problem.is_none()).cloned().collect();
        if !usable.is_empty() {
            let warnings = problems.iter().map(|problem| format!("skipped a host: {problem}")).collect();
            return Ok(Self { usable, warnings });
        }
        if let Some(problem) = problems.first() {
            return Err(Failure::failed("ENGINE_FAILED", format!("no working container engine was found: {problem}"))
                .hint("Fix the engine on that host, and try again"));
        }
        let among = if names.is_empty() { "no node".to_owned() } else { format!("no node named {}", some(&names)) };
        Err(Failure::refused("NO_ENGINE", format!("{among} has a container engine")).hint(
            "On each host, set run = \"on\" and engine = \"/run/docker.sock\" under [workload] in its postroad.toml, \
             and restart the node",
        ))
    }

    /// Runs the same task on all hosts, and returns the results in host order. A host that fails is skipped from then
    /// on. If all hosts fail, returns the first error.
    pub fn ask<T: DeserializeOwned>(&mut self, client: &Client, task: &Task) -> Result<Vec<(EngineHost, T)>, Failure> {
        let results = run_on_all(client, &self.usable, task)?;
        let results: Vec<Result<T, Failure>> = results.into_iter().map(|result| read(&result?)).collect();
        if let Some(Err(failure)) = results.first()
            && results.iter().all(Result::is_err)
        {
            return Err(failure.clone());
        }
        let mut responses = Vec::new();
        for (host, result) in std::mem::take(&mut self.usable).into_iter().zip(results) {
            match result {
                Ok(response) => {
                    self.usable.push(host.clone());
                    responses.push((host, response));
                }
                Err(failure) => {
                    self.warnings.push(format!("skipped a host because the request failed: {}", failure.message));
                }
            }
        }
        Ok(responses)
    }
}

/// Runs a task on one host and waits for the result.
pub fn run<T: DeserializeOwned>(client: &Client, node: &str, task: Task) -> Result<T, Failure> {
    read(&run_on(client, node, task)?)
}

/// Whether a task failed because the cluster, the control node or the host is too old to support it.
#[doc(hidden)]
pub fn is_too_old(failure: &Failure) -> bool {
    [code::LEVEL_TOO_LOW.as_str(), "NODE_TOO_OLD"].contains(&&*failure.code)
}

fn run_on(client: &Client, node: &str, task: Task) -> Result<Output, Failure> {
    runtime()?.block_on(follow(client, node, task))
}

fn run_on_all(client: &Client, hosts: &[EngineHost], task: &Task) -> Result<Vec<Result<Output, Failure>>, Failure> {
    let asked = stream::iter(hosts).map(|host| follow(client, &host.node, task.clone()));
    Ok(runtime()?.block_on(asked.buffered(CONCURRENT_HOSTS_MAX).collect()))
}

/// A node's name and its response.
type HostResponse = (String, Result<Output, Failure>);

/// Runs a read-only task on all hosts, with `wait` as the overall timeout. The responses are unordered, so that an
/// unresponsive host does not delay the others.
#[doc(hidden)]
pub fn run_on_all_within(
    client: &Client,
    hosts: &[EngineHost],
    task: &Task,
    wait: Duration,
) -> Result<Vec<HostResponse>, Failure> {
    let deadline = Instant::now() + wait;
    let asked = stream::iter(hosts).map(|host| follow_until(client, &host.node, task.clone(), deadline));
    Ok(runtime()?.block_on(asked.buffer_unordered(CONCURRENT_HOSTS_MAX).collect()))
}

/// Runs tasks that change nothing, each on its node, and waits no longer than `wait` for all of them together. The
/// results are in the order of the tasks.
pub(super) fn run_each_within(
    client: &Client,
    tasks: &[(&str, Task)],
    wait: Duration,
) -> Result<Vec<Result<Output, Failure>>, Failure> {
    let deadline = Instant::now() + wait;
    let asked = stream::iter(tasks).map(|(node, task)| follow_until(client, node, task.clone(), deadline));
    Ok(runtime()?.block_on(asked.buffered(CONCURRENT_HOSTS_MAX).map(|(_, result)| result).collect()))
}

async fn follow_until(client: &Client, node: &str, task: Task, deadline: Instant) -> HostResponse {
    let left = deadline.saturating_duration_since(Instant::now());
    let response = timeout(left, follow(client, node, task)).await;
    (node.to_owned(), response.unwrap_or_else(|_| Err(Failure::timed_out(format!("{node}: the request timed out")))))
}

/// Starts a job and polls until it is done. The output's data is the job's result.
async fn follow(client: &Client, node: &str, task: Task) -> Result<Output, Failure> {
    let at_node = |failure: Failure| Failure { message: format!("{node}: {}", failure.message), ..failure };
    let deadline = Instant::now() + task.time_limit() + UNRESPONSIVE_TIMEOUT;
    let begin = endpoint::JOB_BEGIN.with(&JobRequest { node: node.to_owned(), task });
    let mut job: Job = read(&client.fetch(&begin).await.map_err(at_node)?)?;
    let again = endpoint::JOB_FOLLOW.request(segment(&job.id)?).query("node", node);
    let mut last_response = Instant::now();
    while !job.is_done {
        if Instant::now() > deadline {
            return Err(at_node(Failure::timed_out("the task timed out").hint("Check that node's log")));
        }
        sleep(POLL_INTERVAL).await;
        let is_transient =
            |failure: &Failure| [code::NODE_SILENT, code::REMOTE_BUSY].iter().any(|code| failure.code == code.as_str());
        match client.fetch(&again).await {
            Ok(response) => {
                job = read(&response)?;
                last_response = Instant::now();
            }
            Err(failure) if is_transient(&failure) && last_response.elapsed() < UNRESPONSIVE_TIMEOUT => {}
            Err(failure) => return Err(at_node(failure)),
        }
    }
    Ok(Output::new(job.result, ""))
}

#[cfg(test)]
pub(super) mod tests {
    use postroad_cluster::{id::NodeId, workload::container::EngineReport};

    use super::*;

    /// Hosts that each have an engine. The engine is broken if the host's name ends in `!`.
    pub(in crate::plan) fn page(names: &[&str]) -> EnginePage {
        let host = |(name, number): (&&str, u64)| EngineHost {
            id: NodeId(number),
            is_control: name.starts_with('C'),
            node: name.trim_end_matches('!').to_owned(),
            engine: EngineReport {
                version: "Docker 28.5.2".to_owned(),
                platform: "linux/amd64".to_owned(),
                problem: name.ends_with('!').then(|| "it hangs".to_owned()),
            },
        };
        EnginePage { hosts: names.iter().zip(1..).map(host).collect(), relays: 3 }
    }

    #[test]
    fn host_name_takes_precedence_over_another_hosts_id() {
        let hosts = Hosts::choose(&page(&["ams", "n1"]), Some("n1"), &[]).unwrap();
        assert_eq!(hosts.usable[0].node, "n1");
    }

    #[test]
    fn selects_only_allowed_hosts_with_a_working_engine() {
        let page = page(&["a", "b!", "c"]);
        let chosen = |host, on: &[&str]| {
            let on: Vec<String> = on.iter().map(|node| (*node).to_owned()).collect();
            match Hosts::choose(&page, host, &on) {
                Ok(hosts) => (hosts.usable.iter().map(|host| host.node.as_str()).collect(), hosts.warnings.len()),
                Err(failure) => (failure.code.into_owned(), 0),
            }
        };
        assert_eq!(chosen(None, &[]), ("ac".to_owned(), 1));
        assert_eq!(chosen(None, &["c", "d", "a"]), ("ca".to_owned(), 0));
        assert_eq!(chosen(Some("a"), &["c"]), ("a".to_owned(), 0));
        assert_eq!(chosen(Some("b"), &[]).0, "ENGINE_FAILED");
        assert_eq!(chosen(None, &["d"]).0, "NO_ENGINE");
    }
}
