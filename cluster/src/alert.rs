//! Alerts: the control node that leads notifies people of each new problem and of its end.
//!
//! | what | where |
//! |---|---|
//! | problems, and the alert messages that people get of them | [`message`] |
//! | what the cluster has agreed on: the open alerts, and the alert messages that wait | [`record`] |
//! | how that changes | `rules` |
//! | what the leader sends, when, and through which integration | [`notifier`] |
//! | every bound of it and its reason | [`limits`] |

use std::collections::BTreeSet;

use postroad_core::codec::Message;
use serde::{Deserialize, Serialize};

use self::{
    message::{Integration, Problem},
    record::AlertRecords,
};
pub use crate::deprecated::in_alert::*;
use crate::{
    capability::{Applied, Capability, ClusterInfo, Entry},
    id::{Name, NodeId, Version},
    refusal::Refusal,
};

pub mod limits;
pub mod message;
pub mod notifier;
pub mod record;
mod rules;

/// Alerts as a capability of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Alert;

/// What changes the records; all of it is proposed by the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertAction {
    /// People are to be notified of these problems, which are new or worse, the worst first.
    Begin { problems: Vec<Problem> },
    /// People are to be notified that these problems have ended.
    End {
        /// Their keys in [`AlertRecords::open`].
        keys: Vec<String>,
    },
    /// An alert message needs no further attempt.
    DeliveryDone {
        /// The alert message.
        #[serde(rename = "notification")]
        message: Version,
        /// The node that has sent it.
        by: NodeId,
        /// Whether some integration has given it up.
        is_lost: bool,
    },
}

/// What a node sees of the alerts: nothing, since only control nodes notify people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertView {}

impl Message for AlertView {
    const NAME: &'static str = "view of alerts";
}

/// What a control node reports of its alerts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertReport {
    /// The integrations that are configured there.
    pub integrations: BTreeSet<Integration>,
}

impl Message for AlertReport {
    const NAME: &'static str = "report of alerts";
}

impl Capability for Alert {
    type Records = AlertRecords;
    type View = AlertView;
    type Report = AlertReport;
    type Action = AlertAction;

    fn apply(
        records: &mut AlertRecords,
        entry: Entry,
        action: AlertAction,
        _cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal> {
        let has_changed = match action {
            AlertAction::Begin { problems } => rules::begin(records, entry, problems),
            AlertAction::End { keys } => rules::end(records, entry, &keys),
            AlertAction::DeliveryDone { message, by, is_lost } => {
                rules::delivery_done(records, entry, message, by, is_lost)
            }
        };
        // No audit line is written, because alerts have records of their own.
        Ok(if has_changed { Applied::Changed { audit: None } } else { Applied::Unchanged })
    }

    fn view(_records: &AlertRecords, _node: NodeId, _cluster: &dyn ClusterInfo) -> AlertView {
        AlertView {}
    }

    fn check(records: &AlertRecords, cluster: &dyn ClusterInfo) -> Result<(), String> {
        rules::check(records, cluster)
    }

    /// Alerts never block a removal. A record may go on naming the number of the node that delivered its message.
    fn check_removal(_records: &AlertRecords, _node: NodeId, _name: &Name) -> Result<(), Refusal> {
        Ok(())
    }
}
