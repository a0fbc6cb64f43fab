//! What the nodes have answered for a page about the whole fleet, and the words for an answer that is missing.

use std::{collections::BTreeMap, sync::Arc};

use postroad_cluster::id::NodeId;
use serde::{Deserialize, Serialize};

use super::query::Query;

/// The most rows that a query may ask for.
const LIMIT_MAX: u64 = 1_000;

/// The last answer of a node.
#[derive(Debug)]
pub enum Answer<T> {
    Given(Arc<T>),
    /// The node did not answer, for this reason.
    Silent(String),
    /// The node's release does not have this report.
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

/// The recent answers of nodes, and the names of nodes.
#[derive(Debug)]
pub struct Answers<T> {
    pub by_node: BTreeMap<NodeId, Answer<T>>,
    pub names: BTreeMap<NodeId, String>,
}

impl<T> Answers<T> {
    /// The node's name, or its number if the name is not known.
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

    /// Why there is no report of the node; `None` if there is one.
    pub fn gap(&self, node: NodeId) -> Option<String> {
        match self.by_node.get(&node) {
            Some(Answer::Given(_)) => None,
            Some(Answer::Silent(reason)) => Some(format!("{} does not answer: {reason}", self.name(node))),
            Some(Answer::OlderRelease) => {
                Some(format!("{} runs an older release, which does not report this", self.name(node)))
            }
            None => Some(format!("there is no recent report from {}", self.name(node))),
        }
    }
}

/// The state of a link, a balancer or a backend, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// It serves no new connection.
    Failing,
    /// A part of it does not work.
    Degraded,
    /// A node that would know has not reported.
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

/// Which part of a long list a page has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    /// How many there are, before any filter.
    pub total: usize,
    /// The same by their state.
    pub by_state: BTreeMap<Condition, usize>,
    /// How many match the filters.
    pub found: usize,
    /// How many of those come before the page's first row.
    pub first: usize,
    /// The most rows that the page has.
    pub limit: usize,
}

impl Excerpt {
    /// Keeps the `items` that the query selects by `q`, `state`, `from` and `limit`. `has_text` gets `q` in lower case.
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
        // A list that has become shorter shows its last page.
        let last_page = found.saturating_sub(1) / limit * limit;
        let first = query.number("from").map_or(0, |from| if from < found as u64 { from as usize } else { last_page });
        items.drain(..first);
        items.truncate(limit);
        Self { total, by_state, found, first, limit }
    }
}
