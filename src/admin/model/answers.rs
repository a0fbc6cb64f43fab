//! Types shared by the cluster-wide list pages: the nodes' responses, explanations for missing responses, and
//! pagination.

use std::{collections::BTreeMap, sync::Arc};

use postroad_cluster::id::NodeId;
use serde::{Deserialize, Serialize};

use super::query::Query;

/// The maximum number of rows that a query may request.
const LIMIT_MAX: u64 = 1_000;

/// A node's last response.
#[derive(Debug)]
pub enum Answer<T> {
    Given(Arc<T>),
    /// The node did not respond, for this reason.
    Silent(String),
    /// The node's release does not support this report.
    OlderRelease,
}

impl<T> Clone for Answer<T> {
    fn clone(&self) -> Self {
        match self {
            Self::Given(report) => Self::Given(Arc::clone(report)),
            Self::Silent(reason) => Self::Silent(reason.clone()),
            Self::OlderRelease => Self::OlderRelease,
        }
    }
}

/// The nodes' recent responses, and their names.
#[derive(Debug)]
pub struct Answers<T> {
    pub by_node: BTreeMap<NodeId, Answer<T>>,
    pub names: BTreeMap<NodeId, String>,
}

impl<T> Answers<T> {
    /// The node's name, or its ID if the name is unknown.
    pub fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    pub fn report(&self, node: NodeId) -> Option<&T> {
        match self.by_node.get(&node)? {
            Answer::Given(report) => Some(report),
            Answer::Silent(_) | Answer::OlderRelease => None,
        }
    }

    pub fn is_silent(&self, node: NodeId) -> bool {
        matches!(self.by_node.get(&node), Some(Answer::Silent(_)))
    }

    /// Why the node's report is missing, or `None` if it is present.
    pub fn gap(&self, node: NodeId) -> Option<String> {
        match self.by_node.get(&node) {
            Some(Answer::Given(_)) => None,
            Some(Answer::Silent(reason)) => Some(format!("{} is unreachable: {reason}", self.name(node))),
            Some(Answer::OlderRelease) => {
                Some(format!("{} runs an older release, which does not report this", self.name(node)))
            }
            None => Some(format!("there is no recent report from {}", self.name(node))),
        }
    }
}

/// The state of a link, balancer or backend, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// It cannot serve new connections.
    Failing,
    /// Part of it is not working.
    Degraded,
    /// A node that would know the state has not reported.
    Unknown,
    /// Its nodes are still setting it up.
    Pending,
    Ok,
}

impl Condition {
    pub const ALL: [Self; 5] = [Self::Failing, Self::Degraded, Self::Unknown, Self::Pending, Self::Ok];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Degraded => "degraded",
            Self::Unknown => "unknown",
            Self::Pending => "pending",
            Self::Ok => "ok",
        }
    }
}

/// The pagination of a long list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    /// The total number of items before filtering.
    pub total: usize,
    /// The unfiltered counts by state.
    pub by_state: BTreeMap<Condition, usize>,
    /// The number of items that match the filters.
    pub found: usize,
    /// The offset of the page's first row among the matching items.
    pub first: usize,
    /// The maximum number of rows on the page.
    pub limit: usize,
}

impl Excerpt {
    /// Filters and paginates `items` by the query's `q`, `state`, `from` and `limit`. `has_text` receives `q` in
    /// lowercase.
    pub fn take<T>(
        items: &mut Vec<T>,
        query: &Query,
        usual_limit: usize,
        state: impl Fn(&T) -> Condition,
        has_text: impl Fn(&T, &str) -> bool,
    ) -> Self {
        let total = items.len();
        let mut by_state = BTreeMap::new();
        for item in &*items {
            *by_state.entry(state(item)).or_default() += 1;
        }
        let text = query.get("q").trim().to_lowercase();
        let wanted = query.get("state");
        items.retain(|item| {
            (wanted.is_empty() || state(item).as_str() == wanted) && (text.is_empty() || has_text(item, &text))
        });
        let found = items.len();
        let limit = query.number("limit").map_or(usual_limit, |limit| limit.clamp(1, LIMIT_MAX) as usize);
        // If the list has shrunk past the offset, show its last page.
        let last_page = found.saturating_sub(1) / limit * limit;
        let first = query.number("from").map_or(0, |from| if from < found as u64 { from as usize } else { last_page });
        items.drain(..first);
        items.truncate(limit);
        Self { total, by_state, found, first, limit }
    }
}
