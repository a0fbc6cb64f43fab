//! Chooses the node that backs up and restores the images of a workload without data.
//!
//! That node receives the storage credentials, so the planner chooses only one node and keeps it for as long as it is
//! suitable.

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
        Some(node) if should_be_replaced(facts, node) => host_with_images(facts),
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

/// Whether to replace the image host. It is replaced if its backup failed, or if it is no longer one of the workload's
/// hosts and so would not get the next revision's images. It is never replaced during a backup or a restore.
fn should_be_replaced(facts: Facts<'_>, node: NodeId) -> bool {
    let record = facts.record;
    let is_busy = record.backups.run.is_some() || record.restores.current.is_some();
    let is_host = record.hosts().any(|host| host == node);
    !is_busy && (has_failed(facts, node) || !is_host)
}

/// Whether the last backup failed on this node for a reason that may not apply to other hosts.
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

/// Chooses a node to restore the images on. After all servers are lost, no node has the images, and the workload's
/// hosts may be gone. Any node that may run the workload is suitable, because the other nodes get the images from it.
fn node_for_restore(facts: Facts<'_>) -> Option<NodeId> {
    if !facts.had_time_for_reports() {
        return None;
    }
    let record = facts.record;
    let allowed = facts.planner.reports.keys().copied().filter(|node| facts.may_stay(*node));
    let mut nodes = record.hosts().chain(record.image_sources()).chain(allowed);
    nodes.find(|node| facts.planner.is_member(*node) && facts.is_live_host(*node))
}
