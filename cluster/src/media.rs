//! The media balancer for Media over QUIC. It places each track namespace on a media relay, according to a table that
//! all balancers share.
//!
//! | Topic | Module |
//! |---|---|
//! | Track namespaces | [`namespace`] |
//! | The operator's placement table | [`table`] |
//! | Choosing the relay for a namespace | [`placement`] |
//! | The records in the cluster state, and changes to them | [`record`] |
//! | A balancer's view and report | [`view`] |
//! | The configuration agent, which publishes the relays' health and load | [`agent`] |
//! | A balancer's snapshot, its age, and the balancer's own view of the relays | [`balancer`] |
//! | Which relay's objects a viewer gets while a subscription moves | [`handover`] |
//! | Rate limiting | [`budget`] |
//! | Limits and their reasons | [`limits`] |

use self::{
    record::{MediaAction, MediaRecords},
    view::{MediaReport, MediaView},
};
use crate::{
    capability::{Applied, Capability, ClusterInfo, Entry, holds},
    id::{Name, NodeId},
    refusal::{Refusal, code},
};

pub mod agent;
pub mod balancer;
pub mod budget;
pub mod handover;
pub mod limits;
pub mod namespace;
pub mod placement;
pub mod record;
pub mod table;
#[cfg(test)]
mod tests;
pub mod view;

/// Media balancers as a capability of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Media;

impl Capability for Media {
    type Records = MediaRecords;
    type View = MediaView;
    type Report = MediaReport;
    type Action = MediaAction;

    fn apply(
        records: &mut MediaRecords,
        entry: Entry,
        action: MediaAction,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal> {
        match action {
            MediaAction::Publish { table, reason } => records.publish(entry, *table, &reason, cluster),
            MediaAction::Restore { version, reason } => records.restore(entry, version, &reason, cluster),
            MediaAction::Confirm(confirmation) => Ok(records.confirm(entry, *confirmation)),
        }
    }

    fn view(records: &MediaRecords, node: NodeId, cluster: &dyn ClusterInfo) -> MediaView {
        MediaView { balancer: cluster.node_name(node).and_then(|name| records.view(name)).map(Box::new) }
    }

    fn check(records: &MediaRecords, _cluster: &dyn ClusterInfo) -> Result<(), String> {
        for published in &records.history {
            holds(records.tables.contains_key(&published.table), || {
                format!("{} has no media table", published.version)
            })?;
        }
        records.current().map_or(Ok(()), |(published, table)| view::check(table, &published.findings))
    }

    fn check_removal(records: &MediaRecords, _node: NodeId, name: &Name) -> Result<(), Refusal> {
        if records.current().is_none_or(|(_, table)| !table.balancers.contains(name)) {
            return Ok(());
        }
        let hint = "Publish a table without it first: postroad media publish FILE";
        Err(Refusal::new(code::NODE_HAS_BALANCERS, format!("{name} is a media balancer"), hint))
    }
}
