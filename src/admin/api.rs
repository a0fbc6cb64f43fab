//! The node's HTTP API. The same routes are served on a Unix socket for local clients, and over the control protocol
//! for other control nodes.
//!
//! - [`server`]: accepts requests, and applies timeouts and tracing
//! - [`client`]: re-exports the API client under its former path
//! - `route`: the route table and request dispatch
//! - `request`: the request and route types
//! - [`compat`]: compatibility with the names and responses of other releases
//! - `conditional`: conditional requests and long polling
//! - `precondition`: changes that apply only if their subject is still as the client saw it
//! - `console`: the console's pages as JSON, for the cluster and for individual nodes
//! - `actions`: operator actions
//! - `lookup`: resolves names and IDs
//! - [`stop`]: stops a node that has left the cluster
//! - `failing`: responds to commands while no worker can start
//! - [`types`]: the JSON types of lists and items
//!
//! The remaining modules contain the handlers, one for each part of the API.

#![allow(clippy::unused_async, reason = "handlers are async, also those that need not wait")]

mod actions;
mod actors;
mod alert;
mod balancer;
mod certificates;
pub mod client;
mod commands;
pub mod compat;
mod conditional;
mod console;
mod control;
mod deploy_key;
#[doc(hidden)]
pub mod failing;
mod health;
mod hosts;
mod jobs;
mod leave;
mod links;
mod listeners;
mod lookup;
mod media;
mod names;
mod nodes;
mod output;
mod precondition;
mod process;
mod rebalance;
mod recovery;
mod relays;
mod releases;
mod removal;
mod request;
mod roles;
mod route;
mod secrets;
pub mod server;
mod settings;
mod ssh_user;
mod status;
pub mod stop;
mod tokens;
pub mod types;
mod update;
mod workload;

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use postroad_actors::{
    context::NodeContext,
    control::{ControlContext, service::ControlService},
    problem::ProblemAges,
    relays::RelaysContext,
    start::NodeHandle,
};
use postroad_api::types::Definition;
use postroad_cluster::{
    command::{Action, Outcome},
    state::ClusterState as Agreed,
};
pub use postroad_host::api::{admin, socket};
use postroad_host::{
    config::keys::closest_match,
    output::{errors::Failure, result::Output},
};
use postroad_raft::Consensus;
use tokio::time::{sleep, timeout};

use console::FleetCache;
use lookup::node_of;
#[doc(hidden)]
pub use roles::ROLE_RELOAD;
pub(crate) use route::is_for_operators;
pub use route::routes;
pub use stop::StopSignal;

/// How long a read waits for a leader. An election takes less, and without a quorum, stale state is better than none.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of an API call.
pub(crate) type ApiResult = Result<Output, Failure>;

/// Lists the host access that a definition grants its containers. It is passed in as a function, because only the
/// engine driver knows the definition's format.
type HostAccess = fn(&Definition) -> Result<Vec<String>, String>;

/// The state shared by all handlers.
pub(crate) struct ApiState {
    /// Held during a link test, because concurrent tests would skew each other's results.
    link_test: tokio::sync::Mutex<()>,
    /// Limits the number of concurrent long-polling requests.
    waiting: tokio::sync::Semaphore,
    node: Arc<NodeHandle>,
    seen: ProblemAges,
    stop: StopSignal,
    /// Whether control nodes may restart this node's actors on behalf of console operators.
    acts: bool,
    cache: FleetCache,
    jobs: jobs::Jobs,
    host_access: OnceLock<HostAccess>,
    /// The path of the API socket.
    socket: PathBuf,
    /// A reference to itself, for tasks spawned by a request.
    me: Weak<ApiState>,
}

impl ApiState {
    fn context(&self) -> &Arc<NodeContext> {
        self.node.context()
    }

    fn relays(&self) -> &Arc<RelaysContext> {
        self.node.relays()
    }

    fn control(&self) -> &Arc<ControlContext> {
        self.node.control()
    }

    fn service(&self) -> Result<&Arc<ControlService>, Failure> {
        self.node.service().ok_or_else(|| self.not_control())
    }

    fn consensus(&self) -> Result<&Consensus, Failure> {
        match &self.control().consensus {
            None => Err(self.not_control()),
            Some(_) => self.control().group().ok_or_else(|| self.not_promoted()),
        }
    }

    fn not_promoted(&self) -> Failure {
        let name = &self.context().name;
        let hint = format!(
            "Run the command on a voting control node, or on the machine where you ran setup. With two hosts, setup \
             makes only the first a voter. To get three voters, add a third host from that machine: postroad node add \
             TARGET. Or promote this node here: postroad control promote {name} --authority FILE"
        );
        Failure::refused("NOT_CERTIFIED", format!("{name} joined as a control node but has not been promoted yet"))
            .hint(hint)
    }

    fn not_control(&self) -> Failure {
        let name = &self.context().name;
        let addresses: Vec<String> = self.context().stored_identity().controls.into_values().collect();
        let message = format!("this command requires a control node, and {name} is not one");
        let mut hint = format!("Run the command on one of the control nodes: {}", addresses.join(", "));
        if self.control().connections().is_empty() {
            hint = format!("{hint}. {name} cannot reach any of them, so first check that they are running");
        }
        Failure::refused("NOT_CONTROL", message).hint(hint)
    }

    /// Reads the cluster state, including every change acknowledged before this call. If the leader cannot confirm
    /// that, the state is returned with a warning that it may be stale.
    async fn state(&self) -> Result<(Arc<Agreed>, Vec<String>), Failure> {
        let consensus = self.consensus()?;
        // A node that just started may be missing the last entries that it had applied, until a leader confirms them.
        let election = async {
            while consensus.leader().is_none() && consensus.leaderless_for() < ELECTION_TIMEOUT {
                sleep(ELECTION_TIMEOUT / 100).await;
            }
        };
        _ = timeout(ELECTION_TIMEOUT, election).await;
        let warnings = match consensus.read_index().await {
            Ok(_) => Vec::new(),
            Err(error) => vec![format!("this may be out of date because the leader did not respond: {error}")],
        };
        Ok((consensus.state(), warnings))
    }

    async fn propose(&self, action: Action) -> Result<Outcome, Failure> {
        self.service()?.propose(action, None).await.map_err(Failure::from)
    }
}

/// The most names that a not-found error lists. More would bury the message, and the hint shows how to list them all.
const LISTED_NAMES_MAX: usize = 6;

/// A not-found error that suggests a similar name, or lists the existing names if there are only a few.
fn unknown<'a>(
    code: &'static str,
    noun: &str,
    text: &str,
    names: impl IntoIterator<Item = &'a str>,
    hint: &str,
) -> Failure {
    let shown: String = text.chars().take(80).collect();
    let names: Vec<&str> = names.into_iter().collect();
    let alternatives = match closest_match(&shown, names.iter().copied()) {
        Some(near) => format!("; did you mean {near}?"),
        None if (1..=LISTED_NAMES_MAX).contains(&names.len()) => format!(", only {}", names.join(", ")),
        None => String::new(),
    };
    Failure::not_found(code, format!("there is no {noun} {shown:?}{alternatives}")).hint(hint)
}
