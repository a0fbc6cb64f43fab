//! Updates: one run replaces the program on every node, a few nodes at a time.
//!
//! | what | where |
//! |---|---|
//! | the run as the cluster has agreed on it | [`record`] |
//! | how operators and the leader change it | `rules` |
//! | a node's order, and what it reports | [`view`] |
//! | what the leader knows of the fleet, and what may go out of service | [`fleet`] |
//! | what a run would do | [`plan`] |
//! | the leader's part | [`coordinator`] |
//! | each node's part | [`installer`] |
//! | every bound of it and its reason | [`limits`] |

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::{
    record::{Options, Transition, UpdateRecords, no_run},
    view::{UpdateReport, UpdateView},
};
use crate::{
    archive::Archive,
    capability::{Applied, Capability, ClusterInfo, Entry},
    id::{Name, NodeId, Version},
    refusal::Refusal,
};

pub mod coordinator;
pub mod fleet;
pub mod installer;
pub mod limits;
pub mod plan;
pub mod record;
mod rules;
pub mod view;

/// Updates as a capability of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Update;

/// What changes the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateAction {
    /// Begins a run, in place of one that has stopped.
    Start {
        /// One archive for each architecture, all of one release.
        archives: Vec<Archive>,
        options: Options,
    },
    /// Begins no further node.
    Pause,
    /// Continues a run, with the nodes that failed or were skipped.
    Retry { skip: BTreeSet<NodeId>, force: bool },
    /// Ends a run, and leaves each node on the release that it runs.
    Abandon,
    /// Takes every node that the run has changed back to its previous release.
    Restore { force: bool },
    /// Gives up the way back.
    Confirm,
    /// The leader moves nodes to their next phase.
    Advance {
        /// The run's last change as the leader saw it. A decision about an earlier state is dropped.
        seen: Version,
        transitions: BTreeMap<NodeId, Transition>,
    },
}

impl Capability for Update {
    type Records = UpdateRecords;
    type View = UpdateView;
    type Report = UpdateReport;
    type Action = UpdateAction;

    fn apply(
        records: &mut UpdateRecords,
        entry: Entry,
        action: UpdateAction,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal> {
        let run = records.run.as_deref_mut();
        let applied = match action {
            UpdateAction::Start { archives, options } => rules::start(records, entry, archives, options, cluster),
            UpdateAction::Pause => rules::pause(run.ok_or_else(no_run)?, entry),
            UpdateAction::Retry { skip, force } => rules::retry(run.ok_or_else(no_run)?, entry, &skip, force, cluster),
            UpdateAction::Abandon => rules::abandon(run.ok_or_else(no_run)?, entry, cluster),
            UpdateAction::Restore { force } => rules::restore(run.ok_or_else(no_run)?, entry, force, cluster),
            UpdateAction::Confirm => rules::confirm(run.ok_or_else(no_run)?, cluster),
            UpdateAction::Advance { seen, transitions } => {
                let run = run.filter(|run| run.changed == seen);
                Ok(run.map_or(Applied::Unchanged, |run| rules::advance(run, entry, transitions, cluster)))
            }
        }?;
        if let Some(run) = records.run.as_mut()
            && applied != Applied::Unchanged
        {
            run.changed = entry.version;
        }
        Ok(applied)
    }

    fn view(records: &UpdateRecords, node: NodeId, _cluster: &dyn ClusterInfo) -> UpdateView {
        records.run.as_ref().map(|run| UpdateView::of(run, node)).unwrap_or_default()
    }

    fn check(records: &UpdateRecords, _cluster: &dyn ClusterInfo) -> Result<(), String> {
        records.run.as_deref().map_or(Ok(()), rules::check)
    }

    /// The run skips a node that is removed.
    fn check_removal(_records: &UpdateRecords, _node: NodeId, _name: &Name) -> Result<(), Refusal> {
        Ok(())
    }
}
