//! Distributes release archives to nodes.
//!
//! Only control nodes are reachable from every node, so they store the archives, and each node downloads over its
//! existing connections. The control node does not have to be trusted, because the receiver verifies the hash.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_cluster::{
    archive::{ArchivePart, Digest},
    control::wire::control::{ControlRequest, ControlResponse},
    id::NodeId,
    limits::{ARCHIVE_PART_BYTES, ARCHIVE_PART_TIMEOUT, ARCHIVE_STALL_MAX, CALL_TIMEOUT},
    refusal::{Refusal, code},
};
use postroad_core::{collect::Collect, level::Level};
use tokio::task::JoinSet;

use super::{ControlContext, client::ControlError};
use crate::ports::{
    release::{ArchiveFetcher, Held, ReleaseFuture, ReleaseStore},
    sleep,
};

/// The pause after a round in which no control node had the archive. A control node that does not have it starts
/// fetching it when asked.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// How long a control node stops fetching archives for others after a failure. This limits log noise.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The maximum number of downloads that may end with a wrong hash. The first attempt may have resumed from another
/// control node's bytes, and each retry starts with the next control node.
const DAMAGED_MAX: usize = 4;

/// Returns the store of releases on this host.
///
/// # Errors
///
/// Fails if the node was started without a release store.
pub fn store(context: &ControlContext) -> Result<&Arc<dyn ReleaseStore>, Refusal> {
    let missing = || Refusal::new(code::RELEASE_UNAVAILABLE, "this node does not store releases", "Try another node");
    context.releases_here.as_ref().ok_or_else(missing)
}

/// Handles a request for part of an archive.
pub(super) async fn read_part(
    context: &Arc<ControlContext>,
    id: Digest,
    offset: u64,
    fetch_missing: bool,
    is_for_control: bool,
) -> Result<ArchivePart, Refusal> {
    let store = store(context)?;
    let held = store.held(id).await?;
    if held.is_whole {
        let bytes = store.read(id, offset.min(held.bytes), ARCHIVE_PART_BYTES).await?;
        return Ok(ArchivePart::Found { total: held.bytes, bytes });
    }
    // Plain nodes share one fetch permit, and control nodes have a separate one. Any node may request any hash, and
    // must not be able to block an upload that way.
    let fetching = Arc::clone(&context.fetching_archive[usize::from(is_for_control)]);
    if fetch_missing && let Ok(permit) = fetching.try_acquire_owned() {
        let context = Arc::clone(context);
        tokio::spawn(async move {
            if let Err(refusal) = (Download { context: &context, id, total: None, is_own: false }).run().await {
                tracing::warn!(archive = %id, %refusal, "cannot fetch an archive that a node requested");
                sleep(&*context.node.clock, RETRY_PAUSE).await;
            }
            drop(permit);
        });
    }
    Ok(ArchivePart::Missing { received: held.bytes })
}

/// Asks every other control node to fetch an archive that this node has, and returns the progress of each.
pub async fn spread(context: &Arc<ControlContext>, id: Digest) -> BTreeMap<NodeId, Result<Held, String>> {
    let mut pending_calls = JoinSet::new();
    for other in sources(context) {
        let context = Arc::clone(context);
        // The offset is past the end, so the response carries no data.
        let request = ControlRequest::ArchiveRead { id, offset: u64::MAX, fetch_missing: true };
        pending_calls.spawn(async move {
            let held = request_part(&context, other, &request, CALL_TIMEOUT).await.map(|part| match part {
                ArchivePart::Found { total, .. } => Held { bytes: total, is_whole: true },
                ArchivePart::Missing { received } => Held { bytes: received, is_whole: false },
            });
            (other, held)
        });
    }
    pending_calls.join_all().await.into_iter().collect_map()
}

/// The control nodes that this node can ask.
fn sources(context: &ControlContext) -> Vec<NodeId> {
    let all: Vec<NodeId> = match context.group() {
        Some(group) => group.state().controls().into_keys().collect(),
        None => context.connections().into_keys().collect(),
    };
    all.into_iter().filter(|other| *other != context.node.me).collect()
}

async fn request_part(
    context: &ControlContext,
    source: NodeId,
    request: &ControlRequest,
    wait: Duration,
) -> Result<ArchivePart, String> {
    let response = if context.group().is_some() {
        context.client.call_with(source, |level| (level > Level::FIRST).then_some(request), wait).await
    } else {
        match context.connections().remove(&source) {
            Some(connection) if connection.level() > Level::FIRST => {
                connection.call_at(context.level(), request, wait).await.map_err(ControlError::Call)
            }
            Some(_) => Err(ControlError::Older(source)),
            None => Err(ControlError::Silent(source)),
        }
    };
    match response.map_err(|error| error.to_string())? {
        ControlResponse::ArchivePart(part) => Ok(part),
        ControlResponse::Refused(refusal) => Err(format!("{source}: {}", refusal.message)),
        _ => Err(format!("{source} sent an unexpected response")),
    }
}

/// The download of one archive.
struct Download<'a> {
    context: &'a ControlContext,
    id: Digest,
    /// The archive's size, if the log has recorded it.
    total: Option<u64>,
    /// Whether this node needs the archive itself. Only then does it wait and ask others to fetch it. Otherwise two
    /// control nodes would keep each other searching for an archive that nobody has.
    is_own: bool,
}

impl Download<'_> {
    async fn run(&self) -> Result<(), Refusal> {
        let node = &self.context.node;
        let store = store(self.context)?;
        let mut damaged = 0;
        let mut furthest = 0;
        let mut progressed = node.now();
        // Nodes start with different control nodes to spread the load.
        let mut first = node.me.0 as usize;
        let mut why = "this node is not connected to any control node".to_owned();
        loop {
            if store.held(self.id).await?.is_whole {
                return Ok(());
            }
            let sources = sources(self.context);
            for source in sources.iter().cycle().skip(first % sources.len().max(1)).take(sources.len()) {
                first += 1;
                match self.pull(&**store, *source).await {
                    Ok(None) => return Ok(()),
                    Ok(Some(reason)) => why = reason,
                    Err(refusal) if refusal.code == code::RELEASE_DAMAGED && damaged + 1 < DAMAGED_MAX => {
                        tracing::warn!(archive = %self.id, %source, "the downloaded archive has the wrong hash");
                        damaged += 1;
                        furthest = 0;
                        progressed = node.now();
                        why = refusal.message;
                    }
                    Err(refusal) => return Err(refusal),
                }
            }
            let held = store.held(self.id).await?.bytes;
            if held > furthest {
                furthest = held;
                progressed = node.now();
            }
            if !self.is_own || node.now().duration_since(progressed) >= ARCHIVE_STALL_MAX {
                let hint =
                    "Start the control nodes that are down, or upload the archive again: postroad update start ARCHIVE";
                let message = format!("cannot get the archive from any control node: {why}");
                return Err(Refusal::new(code::RELEASE_UNAVAILABLE, message, hint));
            }
            sleep(&*node.clock, ROUND_PAUSE).await;
        }
    }

    /// Downloads parts from one control node. Returns `None` once the archive is complete, or the reason why that node
    /// stopped providing parts.
    async fn pull(&self, store: &dyn ReleaseStore, source: NodeId) -> Result<Option<String>, Refusal> {
        let id = self.id;
        let mut held = store.held(self.id).await?;
        let mut known = self.total;
        while !held.is_whole {
            let request = ControlRequest::ArchiveRead { id, offset: held.bytes, fetch_missing: self.is_own };
            let (total, bytes) = match request_part(self.context, source, &request, ARCHIVE_PART_TIMEOUT).await {
                Ok(ArchivePart::Found { total, bytes }) => (total, bytes),
                Ok(ArchivePart::Missing { .. }) => return Ok(Some(format!("{source} does not have it"))),
                Err(why) => return Ok(Some(why)),
            };
            // Reject short parts, because a control node could use them to keep this node busy forever.
            let expected = total.saturating_sub(held.bytes).min(ARCHIVE_PART_BYTES);
            if *known.get_or_insert(total) != total || bytes.len() as u64 != expected {
                return Ok(Some(format!("{source} sent a chunk of the wrong size")));
            }
            held = store.append(id, total, held.bytes, bytes).await?;
        }
        Ok(None)
    }
}

impl ArchiveFetcher for ControlContext {
    fn fetch(self: Arc<Self>, id: Digest, total: u64) -> ReleaseFuture<()> {
        Box::pin(async move { Download { context: &self, id, total: Some(total), is_own: true }.run().await })
    }
}
