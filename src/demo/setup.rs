//! Creates the demo's cluster with the same commands that set up a real cluster.

use postroad_host::output::{errors::Failure, progress::ProgressOutput};
use serde_json::Value;
use tokio::task::JoinSet;

use super::{
    fleet::{Fleet, Role, Step, write_private},
    story,
    timeouts::WAIT_TIMEOUT,
    traffic,
};

/// The name of the cluster.
pub const CLUSTER: &str = "harbour";
/// The name of the link.
pub const LINK: &str = "files";
/// The first control node, which creates the cluster.
pub const FIRST: &str = "control-1";
/// The node that listens for the link.
pub const CONSUMER: &str = "web";
/// The node that connects to its target.
pub const TARGET: &str = "db";

/// Sets up the cluster and the link, and waits until the link carries data to `target_port`.
///
/// # Errors
/// Fails if a step fails. The error names the log to read.
pub async fn set_up(fleet: &mut Fleet, progress: &ProgressOutput, target_port: u16) -> Result<(), Failure> {
    form_cluster(fleet, progress).await?;
    open_link(fleet, progress, target_port).await
}

/// Creates the cluster and joins all other nodes to it.
pub(super) async fn form_cluster(fleet: &mut Fleet, progress: &ProgressOutput) -> Result<(), Failure> {
    let fingerprint = found(fleet).await?;
    let seed = fleet.member(FIRST)?.address();
    story::note(progress, &format!("{FIRST} creates the cluster {CLUSTER}; {seed} is the first seed address"));
    let others = control_nodes(fleet, &fingerprint).await?;
    if !others.is_empty() {
        let count = others.len() + 1;
        let others = listed(&others);
        story::observed(
            progress,
            &format!("{others} join through that seed: {count} control nodes replicate the state with Raft"),
        );
    }
    let ready = relays_and_nodes(fleet, &fingerprint).await?;
    let joining_nodes = listed(&[fleet.names(Role::Relay), fleet.names(Role::Node)].concat());
    story::observed(progress, &format!("{joining_nodes} join, using the control nodes as seeds"));
    let plain = fleet.names(Role::Node);
    let exceptions = if plain.is_empty() { String::new() } else { format!(" except {}", listed(&plain)) };
    story::note(progress, &format!("all nodes{exceptions} are relays: {ready} are ready to forward encrypted packets"));
    Ok(())
}

/// Adds the link, and waits until it carries bytes to `target_port`.
pub(super) async fn open_link(fleet: &mut Fleet, progress: &ProgressOutput, target_port: u16) -> Result<(), Failure> {
    link(fleet, target_port).await?;
    let port = fleet.link_port;
    story::note(
        progress,
        &format!("a link forwards port {port} on {CONSUMER} through a relay to port {target_port} on {TARGET}"),
    );
    Ok(())
}

/// Joins names into an English list, such as "a, b and c".
fn listed(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [max @ .., last] => format!("{} and {last}", max.join(", ")),
    }
}

/// Generates a passphrase for the demo's short-lived root CA. In a real cluster, the operator chooses it.
fn passphrase() -> String {
    use postroad_core::time::Entropy as _;
    let mut bytes = [0; 16];
    postroad_host::system::entropy::SystemEntropy.fill(&mut bytes);
    format!("{:032x}", u128::from_be_bytes(bytes))
}

fn step_with_authority(fleet: &Fleet, name: &str, words: &[&str]) -> Result<Step, Failure> {
    let [authority, passphrase] =
        ["authority", "passphrase"].map(|file| fleet.directory.join(file).display().to_string());
    fleet.step(name, &[words, &["--authority", &authority, "--passphrase-file", &passphrase]].concat(), None)
}

/// Creates the cluster on its first node, and returns its fingerprint.
pub(super) async fn found(fleet: &mut Fleet) -> Result<String, Failure> {
    write_private(&fleet.directory.join("passphrase"), &passphrase())?;
    let address = fleet.member(FIRST)?.address();
    let words = ["init", CLUSTER, "--name", FIRST, "--advertise", &address];
    let created = step_with_authority(fleet, FIRST, &words)?.run().await?;
    fleet.start(FIRST)?;
    fleet.wait_until(FIRST, "the first control node is the leader", WAIT_TIMEOUT, |seen| seen.agrees_with(1)).await?;
    text(&created, "fingerprint", FIRST)
}

async fn control_nodes(fleet: &mut Fleet, fingerprint: &str) -> Result<Vec<&'static str>, Failure> {
    let others: Vec<&'static str> = fleet.names(Role::Control).into_iter().filter(|name| *name != FIRST).collect();
    let seeds = [fleet.member(FIRST)?.address()];
    join(fleet, &others, &seeds, fingerprint).await?;
    for name in &others {
        fleet.start(name)?;
    }
    for name in &others {
        fleet.wait_until(name, &format!("{name} is running"), WAIT_TIMEOUT, |_| true).await?;
        let words = ["control", "promote", name];
        step_with_authority(fleet, name, &words)?.run().await?;
    }
    let count = fleet.names(Role::Control).len();
    let agree = |seen: &super::status::NodeStatus| seen.agrees_with(count);
    fleet.wait_until(FIRST, "all control nodes agree", WAIT_TIMEOUT, agree).await?;
    Ok(others)
}

async fn relays_and_nodes(fleet: &mut Fleet, fingerprint: &str) -> Result<usize, Failure> {
    let joining_nodes = [fleet.names(Role::Relay), fleet.names(Role::Node)].concat();
    let controls = fleet.names(Role::Control);
    let seeds = controls.iter().map(|name| fleet.member(name).map(super::member::Member::address));
    let seeds = seeds.collect::<Result<Vec<_>, _>>()?;
    join(fleet, &joining_nodes, &seeds, fingerprint).await?;
    for name in &joining_nodes {
        fleet.start(name)?;
    }
    let count = fleet.members().iter().filter(|member| member.port.is_some()).count();
    let ready = |seen: &super::status::NodeStatus| seen.relays_ready() == count;
    fleet.wait_until(FIRST, "all relays are ready", WAIT_TIMEOUT, ready).await?;
    Ok(count)
}

/// Joins nodes in parallel: creates a token for each node, and then runs `join` on each.
async fn join(fleet: &Fleet, names: &[&str], seeds: &[String], fingerprint: &str) -> Result<(), Failure> {
    let token = |name: &&str| {
        let role = fleet.member(name)?.role.as_str();
        fleet.step(FIRST, &["token", "create", "--role", role], None)
    };
    let tokens = all(names.iter().map(token)).await?;
    let joining = names.iter().zip(&tokens).map(|(name, token)| {
        let secret = text(token, "token", FIRST)?;
        let mut words = vec!["join", "--name", name, "--fingerprint", fingerprint];
        for seed in seeds {
            words.extend(["--seed", seed]);
        }
        fleet.step(name, &words, Some(&secret))
    });
    all(joining).await.map(|_| ())
}

/// Runs steps in parallel, and returns their results in order.
async fn all(steps: impl Iterator<Item = Result<Step, Failure>>) -> Result<Vec<Value>, Failure> {
    let steps = steps.collect::<Result<Vec<_>, _>>()?;
    let mut responses = vec![Value::Null; steps.len()];
    let mut running = JoinSet::new();
    for (number, step) in steps.into_iter().enumerate() {
        running.spawn(async move { (number, step.run().await) });
    }
    while let Some(ended) = running.join_next().await {
        let ended = ended.map_err(|error| Failure::failed("DEMO_STEP_FAILED", format!("a step failed: {error}")));
        let (number, response) = ended?;
        responses[number] = response?;
    }
    Ok(responses)
}

async fn link(fleet: &mut Fleet, target_port: u16) -> Result<(), Failure> {
    let from = format!("{CONSUMER}=127.0.0.1:{}", fleet.link_port);
    let to = format!("{TARGET}=127.0.0.1:{target_port}");
    fleet.step(FIRST, &["link", "add", LINK, "--from", &from, "--to", &to], None)?.run().await?;
    fleet
        .wait_until(TARGET, "the link's endpoint is registered with a relay", WAIT_TIMEOUT, |seen| {
            seen.registered_at() > 0
        })
        .await?;
    fleet.wait_until(CONSUMER, "the consumer is listening", WAIT_TIMEOUT, super::status::NodeStatus::listens).await?;
    let listener = (std::net::Ipv4Addr::LOCALHOST, fleet.link_port).into();
    if let Err(error) = traffic::probe(listener, WAIT_TIMEOUT).await {
        let message = format!("the link is open but carries no data: {error}");
        return Err(fleet.with_log(Failure::failed("DEMO_LINK_SILENT", message), CONSUMER));
    }
    let what = "the circuit has a ready path over a second relay";
    fleet.wait_until(CONSUMER, what, WAIT_TIMEOUT, super::status::NodeStatus::has_spares).await?;
    Ok(())
}

fn text(response: &Value, key: &str, name: &str) -> Result<String, Failure> {
    response[key].as_str().map(str::to_owned).ok_or_else(|| {
        Failure::failed("DEMO_STEP_FAILED", format!("the response from {name} is missing `{key}`: {response}"))
    })
}
