//! Rolling updates. An update *run* replaces the binary on every node, a few nodes at a time.
//!
//! | Topic | Module |
//! |---|---|
//! | The run's record in the cluster state | [`record`] |
//! | Changes to the run by operators and the leader | `rules` |
//! | A node's order and report | [`view`] |
//! | The leader's view of the fleet, and which nodes may be taken out of service | [`fleet`] |
//! | Planning a run | [`plan`] |
//! | The leader's behavior | [`coordinator`] |
//! | Each node's behavior | [`installer`] |
//! | Limits and their reasons | [`limits`] |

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

/// A change to the update run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateAction {
    /// Starts a run, replacing a stopped run if there is one.
    Start {
        /// One archive for each architecture, all of one release.
        archives: Vec<Archive>,
        options: Options,
    },
    /// Pauses the run, so that no further node starts its update.
    Pause,
    /// Resumes a run, including the nodes that failed or were skipped.
    Retry { skip: BTreeSet<NodeId>, force: bool },
    /// Ends a run, and leaves each node on the release that it runs.
    Abandon,
    /// Rolls back every node that the run changed to its previous release.
    Restore { force: bool },
    /// Confirms the update, which makes a rollback impossible.
    Confirm,
    /// The leader moves nodes to their next phase.
    Advance {
        /// The version of the run that the leader based its decision on. The action is ignored if the run has changed
        /// since.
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
        records.run.as_ref().map_or_default(|run| UpdateView::for_node(run, node))
    }

    fn check(records: &UpdateRecords, _cluster: &dyn ClusterInfo) -> Result<(), String> {
        records.run.as_deref().map_or(Ok(()), rules::check)
    }

    /// Removal is always allowed. The run skips a removed node.
    fn check_removal(_records: &UpdateRecords, _node: NodeId, _name: &Name) -> Result<(), Refusal> {
        Ok(())
    }
}
