//! The replicated alert state, which ensures that a new leader neither repeats nor misses an alert.

use std::collections::BTreeMap;

use postroad_core::{codec::Message, time::WallTime};
use serde::{Deserialize, Serialize};

use super::message::{AlertMessage, Problem};
use crate::id::{NodeId, Version};

/// The replicated alert state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertRecords {
    /// Problems that have been or are about to be reported, by [`Problem::key`].
    pub open: BTreeMap<String, OpenAlert>,
    /// Undelivered messages, by the log entry that created them.
    pub outbox: BTreeMap<Version, AlertMessage>,
    /// The number of messages that did not reach every receiver since a message last reported this count.
    pub lost: u32,
}

impl Message for AlertRecords {
    const NAME: &'static str = "records of alerts";
}

/// A problem that has been or is about to be reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenAlert {
    /// The problem as it was reported.
    pub problem: Problem,
    /// The message that reports it.
    #[serde(rename = "notification")]
    pub message: Version,
    /// When the message was delivered, and by which node.
    pub notified: Option<(WallTime, NodeId)>,
}
