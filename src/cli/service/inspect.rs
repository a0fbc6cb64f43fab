//! `postroad service inspect`: tells `postroad setup` which cluster this host belongs to, even if its node is stopped.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use postroad_actors::identity::{IdentityError, NodeIdentity};
use postroad_api::{endpoint, status::node::Status};
use postroad_client::Client;
use postroad_cluster::id::{Name, NodeId, Role};
use postroad_host::{
    config::Config,
    output::{errors::Failure, result::Output},
    system::owner,
};
use postroad_trust::Fingerprint;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::runtime::Handle;

use crate::{boot, cli::Context};

/// A starting or stopping node locks its directory without responding. This matches a reload's timeout for a worker.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A host's membership in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) cluster: Name,
    pub(crate) fingerprint: String,
    pub(crate) id: NodeId,
    pub(crate) name: Name,
    pub(crate) roles: Vec<Role>,
    pub(crate) is_running: bool,
}

impl From<Status> for Membership {
    fn from(Status { cluster, fingerprint, node, .. }: Status) -> Self {
        let fingerprint = fingerprint.unwrap_or_default();
        Self { cluster, fingerprint, id: node.id, name: node.name, roles: node.roles, is_running: true }
    }
}

pub(super) fn run(context: &Context) -> Result<Output, Failure> {
    let config = context.locate_node()?;
    let client = Client::new(config.api.socket.clone(), String::new());
    let started = Instant::now();
    let member = loop {
        if let Ok((status, _)) = client.call(endpoint::STATUS_SHOW.request()) {
            break Some(status.into());
        }
        match stored(context, &config) {
            Err(failure) if failure.code == "DATA_IN_USE" && started.elapsed() < TIMEOUT => {
                thread::sleep(Duration::from_millis(200));
            }
            stored => break stored?,
        }
    };
    let human = member.as_ref().map_or_else(
        || "this host does not belong to a cluster".to_owned(),
        |member: &Membership| format!("this host is {} of {}", member.name, member.cluster),
    );
    Ok(Output::new(json!({ "member": member }), human))
}

fn stored(context: &Context, config: &Config) -> Result<Option<Membership>, Failure> {
    // Check for an empty directory first, because opening it would create the store.
    if !fs::read_dir(&config.node.data).is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(None);
    }
    let _owner = owner::act_as(&config.node.data)?;
    context.block_on(async {
        match NodeIdentity::load(&boot::open(config, &Handle::current())?.databases.node) {
            Ok(kept) => Ok(Some(Membership {
                fingerprint: kept.authorities.first().map_or_default(|der| Fingerprint::of(der).to_string()),
                cluster: kept.cluster,
                id: kept.node,
                name: kept.name,
                roles: kept.roles.into_iter().collect(),
                is_running: false,
            })),
            Err(IdentityError::Absent) => Ok(None),
            Err(error) => Err(Failure::failed(error.code(), error.to_string())),
        }
    })
}
