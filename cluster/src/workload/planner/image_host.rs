//! Which node backs up and restores the images of a workload without data.
//!
//! That node gets the credentials of the storage. So only one is chosen, and it stays for as long as it will do.

use super::{answer::Answer, facts::Facts};
use crate::{
    id::NodeId,
    workload::{backup::BackupCause, change::Change, limits::ERRAND_UNREPORTED_MAX},
};

pub(super) fn choose_image_host(facts: Facts<'_>) -> Answer {
    let backups = &facts.record.backups;
    if backups.password.is_none() || facts.record.has_data() {
        return Answer::Nothing;
    }
    let present = backups.image_host.filter(|node| is_available(facts, *node));
    let chosen = match present {
        Some(node) if should_give_way(facts, node) => host_with_images(facts),
        Some(_) => None,
        None => host_with_images(facts).or_else(|| node_for_restore(facts)),
    };
    match chosen {
        Some(node) if Some(node) != backups.image_host => Answer::Change(Change::ImageHost(node)),
        _ => Answer::Nothing,
    }
}

fn is_available(facts: Facts<'_>, node: NodeId) -> bool {
    facts.planner.is_member(node) && facts.silence(node) < ERRAND_UNREPORTED_MAX && facts.may_be_host(node)
}

/// A node that is no host any more would not get the images of the next revision.
fn should_give_way(facts: Facts<'_>, node: NodeId) -> bool {
    let record = facts.record;
    let is_busy = record.backups.run.is_some() || record.restores.current.is_some();
    let is_host = record.hosts().any(|host| host == node);
    !is_busy && (has_failed(facts, node) || !is_host)
}

/// Whether the last backup has failed there, for a cause that another host need not share.
fn has_failed(facts: Facts<'_>, node: NodeId) -> bool {
    let Some(failure) = &facts.record.backups.log.failure else { return false };
    failure.node == node && matches!(failure.error.cause, BackupCause::Data | BackupCause::NoRestic)
}

fn host_with_images(facts: Facts<'_>) -> Option<NodeId> {
    let images = facts.images(facts.record.history.active());
    facts
        .record
        .hosts()
        .find(|node| facts.planner.is_member(*node) && images.are_on(*node) && !has_failed(facts, *node))
}

/// After the loss of every server, no node has the images, and the workload's hosts may be gone. Any node will do that
/// may run it, since the others get the images from there.
fn node_for_restore(facts: Facts<'_>) -> Option<NodeId> {
    if !facts.could_all_report() {
        return None;
    }
    let record = facts.record;
    let allowed = facts.planner.reports.keys().copied().filter(|node| facts.may_stay(*node));
    let mut nodes = record.hosts().chain(record.image_sources()).chain(allowed);
    nodes.find(|node| facts.planner.is_member(*node) && facts.is_live_host(*node))
}
