//! Alerts: the leader sends a notification when a problem starts and when it is resolved.
//!
//! | Topic | Module |
//! |---|---|
//! | Problems and alert messages | [`message`] |
//! | Replicated state: open alerts and pending messages | [`record`] |
//! | Changes to that state | `rules` |
//! | What the leader sends, when, and through which integration | [`notifier`] |
//! | Limits and their rationale | [`limits`] |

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
#[doc(hidden)]
pub mod maintenance;
pub mod message;
pub mod notifier;
#[doc(hidden)]
pub mod outage;
pub mod record;
mod rules;

/// The alert capability.
#[derive(Clone, Copy, Debug)]
pub struct Alert;

/// A change to the alert records. Only the leader proposes these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertAction {
    /// Opens alerts for new or worsened problems, ordered most severe first.
    Begin { problems: Vec<Problem> },
    /// Resolves alerts.
    End {
        /// Their keys in [`AlertRecords::open`].
        keys: Vec<String>,
    },
    /// An alert message needs no further attempt.
    DeliveryDone {
        /// The alert message.
        #[serde(rename = "notification")]
        message: Version,
        /// The node that sent it.
        by: NodeId,
        /// Whether any integration gave up on it.
        is_lost: bool,
    },
}

/// A node's view of the alerts. It is empty because only control nodes send notifications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertView {}

impl Message for AlertView {
    const NAME: &'static str = "view of alerts";
}

/// A control node's report on its alert configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertReport {
    /// The integrations configured on that node.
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

    /// Alerts never block a removal. A record may keep the ID of the removed node that delivered its message.
    fn check_removal(_records: &AlertRecords, _node: NodeId, _name: &Name) -> Result<(), Refusal> {
        Ok(())
    }
}
