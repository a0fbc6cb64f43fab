//! Chooses the host on which a workload's images are pinned.

use std::collections::BTreeMap;

use postroad_api::{
    Failure,
    types::{EngineHost, Task, UsedImage},
};
use postroad_cluster::{id::NodeId, printable::some};
use postroad_core::collect::Collect as _;

use crate::{Client, plan::jobs::Hosts};

/// The hosts that have an image with a given name, each with its local image ID.
pub(super) type Holders = Vec<(EngineHost, String)>;

/// Chooses the host that pins the images. A host that has an image takes precedence over a registry, where anyone could
/// have published something under the name of a locally built image.
pub(super) fn source(
    client: &Client,
    hosts: &mut Hosts,
    images: &BTreeMap<String, UsedImage>,
    preferred: Option<NodeId>,
) -> Result<EngineHost, Failure> {
    let mut holders = BTreeMap::new();
    if hosts.usable.len() > 1 {
        for reference in images.values().map(|image| image.reference.as_str()).collect_set() {
            let responses =
                hosts.ask::<Option<String>>(client, &Task::FindImage { reference: reference.to_owned() })?;
            holders.insert(reference, responses.into_iter().filter_map(|(host, found)| Some((host, found?))).collect());
        }
    }
    choose(&hosts.usable, &holders, preferred)
}

pub(super) fn choose(
    hosts: &[EngineHost],
    holders: &BTreeMap<&str, Holders>,
    preferred: Option<NodeId>,
) -> Result<EngineHost, Failure> {
    let ambiguous = |message: String| {
        Failure::refused("IMAGE_AMBIGUOUS", message).hint("Specify the node whose images to use with --host NODE")
    };
    let names = |holders: &Holders| some(holders.iter().map(|(host, _)| &host.node));
    let held = || holders.iter().filter(|(_, holders)| !holders.is_empty());
    if let Some((reference, holders)) = held().find(|(_, all)| all.iter().any(|(_, image)| *image != all[0].1)) {
        return Err(ambiguous(format!("{reference} is not the same image on {}", names(holders))));
    }
    let has_all =
        |host: &&EngineHost| held().all(|(_, holders)| holders.iter().any(|(holder, _)| holder.id == host.id));
    let best = hosts.iter().filter(has_all).min_by_key(|host| Some(host.id) != preferred);
    best.cloned().ok_or_else(|| {
        let places = held().map(|(reference, holders)| format!("{reference} is on {}", names(holders)));
        ambiguous(format!("no host has all of the images: {}", places.collect::<Vec<_>>().join("; ")))
    })
}
