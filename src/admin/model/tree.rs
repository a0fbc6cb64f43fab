//! The model for the Tree page: a node's supervision tree. The URL determines which branches are open, and each
//! collapsed branch shows the worst status inside it.

use std::collections::{BTreeMap, BTreeSet};

use postroad_runtime::inspect::{ActorRow, RestartView, Status};
use serde::{Deserialize, Serialize};

use super::{
    node_stats::{DEEP, STUCK_MS},
    query::Query,
};

/// The maximum number of branches per page. Use the search to find the others.
const BRANCHES_MAX: usize = 1_000;

/// A summary of an actor's condition, ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ActorCondition {
    /// No problem.
    #[default]
    #[serde(rename = "well")]
    Healthy,
    Restarted,
    /// Many events are waiting in its mailbox.
    Deep,
    /// Its current turn is taking too long.
    Stuck,
    /// It is waiting to be restarted.
    Restarting,
    /// It will not restart automatically.
    Failed,
}

/// The condition of an actor.
pub fn condition(row: &ActorRow) -> ActorCondition {
    match row.status {
        Status::Failed | Status::Killed => ActorCondition::Failed,
        Status::Restarting => ActorCondition::Restarting,
        _ if row.busy_for_ms.is_some_and(|ms| ms >= STUCK_MS) => ActorCondition::Stuck,
        _ if row.depth >= DEEP => ActorCondition::Deep,
        _ if row.restarts > 0 => ActorCondition::Restarted,
        _ => ActorCondition::Healthy,
    }
}

/// One row of the tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Branch {
    pub path: String,
    /// The last part of its path.
    pub name: String,
    /// The name of the node or link that the path identifies by its ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Its depth in the tree.
    pub level: usize,
    /// The name of its behavior.
    pub kind: String,
    pub status: Status,
    pub condition: ActorCondition,
    /// How many children it has.
    pub children: usize,
    /// Whether its children are shown.
    pub open: bool,
    /// The number of its descendants.
    pub below: usize,
    /// The descendant in the worst condition, if any has a problem.
    pub worst: Option<(ActorCondition, String)>,
    /// The events waiting for this actor and its descendants.
    pub depth: usize,
    /// The messages handled per second by this actor and its descendants.
    pub rate: f64,
    pub restarts: u64,
    /// Its last restarts, newest first.
    pub history: Vec<RestartView>,
    /// Whether it matches the search.
    pub found: bool,
}

/// The model for the Tree page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tree {
    pub node: String,
    /// The total number of actors.
    pub total: usize,
    /// The number of actors that match the search, or `None` if there is no search.
    pub found: Option<usize>,
    pub branches: Vec<Branch>,
    /// The number of omitted branches.
    pub left_out: usize,
}

impl Tree {
    /// The query with this branch toggled.
    pub fn toggled(&self, branch: &Branch, query: &Query) -> Query {
        let mut open = opened(query);
        if open.is_empty() {
            // An explicit list replaces the default, so it has to include the branches that are open by default.
            open = self.branches.iter().filter(|branch| branch.open).map(|branch| branch.path.clone()).collect();
        }
        if branch.open {
            open.remove(&branch.path);
        } else {
            open.insert(branch.path.clone());
        }
        let mut open: Vec<String> = open.into_iter().collect();
        if open.is_empty() {
            // An empty list would mean the default.
            open.push("-".to_owned());
        }
        query.with("open", &open.join(",")).with("q", "")
    }
}

/// The totals for a branch's descendants.
#[derive(Clone, Debug, Default)]
struct BranchTotals {
    below: usize,
    depth: usize,
    rate: f64,
    worst: (ActorCondition, String),
}

/// The branches that a query opens explicitly. If this is empty, [`tree`] opens the top levels by default.
pub fn opened(query: &Query) -> BTreeSet<String> {
    query.get("open").split(',').filter(|path| !path.is_empty()).map(str::to_owned).collect()
}

/// Builds the page for a query. `history` returns an actor's restarts, and is only called for actors that have
/// restarted.
pub fn tree(node: &str, rows: &[ActorRow], query: &Query, history: impl Fn(&str) -> Vec<RestartView>) -> Tree {
    let words = query.get("q").to_lowercase();
    let opened = opened(query);
    let hit = |row: &ActorRow| {
        !words.is_empty()
            && words.split_whitespace().all(|word| row.path.to_lowercase().contains(word) || row.kind.contains(word))
    };
    // Also show the ancestors of each match.
    let mut above = BTreeSet::new();
    let mut found = 0;
    for row in rows.iter().filter(|row| hit(row)) {
        found += 1;
        above.extend(row.path.match_indices('/').map(|(offset, _)| &row.path[..offset]));
    }
    let sums = sums(rows);
    let mut branches = Vec::new();
    let mut left_out = 0;
    for row in rows {
        let level = row.path.matches('/').count();
        let is_open = |path: &str, level: usize| {
            if words.is_empty() {
                if query.get("open").is_empty() {
                    level < 1 || (level < 2 && rows.len() <= 60)
                } else {
                    opened.contains(path)
                }
            } else {
                above.contains(path)
            }
        };
        let shown = if words.is_empty() {
            row.path.match_indices('/').enumerate().all(|(level, (offset, _))| is_open(&row.path[..offset], level))
        } else {
            hit(row) || above.contains(&*row.path)
        };
        if !shown {
            continue;
        }
        if branches.len() >= BRANCHES_MAX {
            left_out += 1;
            continue;
        }
        let sum = sums.get(&*row.path).cloned().unwrap_or_default();
        branches.push(Branch {
            path: row.path.to_string(),
            name: row.path.rsplit('/').next().unwrap_or_default().to_owned(),
            subject: None,
            level,
            kind: row.kind.to_string(),
            status: row.status,
            condition: condition(row),
            children: row.children,
            open: row.children > 0 && is_open(&row.path, level),
            below: sum.below,
            worst: (sum.worst.0 > ActorCondition::Healthy).then_some(sum.worst),
            depth: row.depth + sum.depth,
            rate: row.rate + sum.rate,
            restarts: row.restarts,
            history: if row.restarts > 0 { history(&row.path).into_iter().rev().collect() } else { Vec::new() },
            found: hit(row),
        });
    }
    Tree { node: node.to_owned(), total: rows.len(), found: (!words.is_empty()).then_some(found), branches, left_out }
}

/// The totals for each branch's descendants, by path.
fn sums(rows: &[ActorRow]) -> BTreeMap<&str, BranchTotals> {
    let mut sums: BTreeMap<&str, BranchTotals> = BTreeMap::new();
    for row in rows {
        let condition = condition(row);
        for (offset, _) in row.path.match_indices('/') {
            let sum = sums.entry(&row.path[..offset]).or_default();
            sum.below += 1;
            sum.depth += row.depth;
            sum.rate += row.rate;
            if condition > sum.worst.0 {
                sum.worst = (condition, row.path.to_string());
            }
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(path: &str, depth: usize, status: Status) -> ActorRow {
        ActorRow {
            path: path.into(),
            kind: "link".into(),
            status,
            supervisor: path.rsplit_once('/').map(|(above, _)| above.into()),
            children: usize::from(path.matches('/').count() < 2),
            depth,
            wait_p99_us: 0,
            rate: 1.0,
            busy_share: 0.0,
            busy_for_ms: None,
            restarts: u64::from(status == Status::Restarting),
            refused: 0,
            handled: 0,
        }
    }

    fn rows() -> Vec<ActorRow> {
        let mut rows = vec![row("node", 0, Status::Alive), row("node/links", 0, Status::Alive)];
        rows.extend((0..80).map(|at| row(&format!("node/links/link-{at:02}"), at, Status::Alive)));
        rows[41].status = Status::Restarting;
        rows[41].restarts = 3;
        rows.push(row("node/sessions", 0, Status::Alive));
        rows
    }

    fn shown(query: &str) -> (Vec<String>, Tree) {
        let tree = tree("fra", &rows(), &Query::parse(query), |_| Vec::new());
        (tree.branches.iter().map(|branch| branch.path.clone()).collect(), tree)
    }

    #[test]
    fn collapsed_branches_show_worst_descendant() {
        let (paths, tree) = shown("");
        assert_eq!(paths, ["node", "node/links", "node/sessions"]);
        let links = &tree.branches[1];
        assert_eq!((links.below, links.open, links.depth), (80, false, (0..80).sum()));
        assert_eq!(links.worst, Some((ActorCondition::Restarting, "node/links/link-39".to_owned())));
        assert_eq!(tree.branches[2].worst, None);
        let (paths, _) = shown("open=node,node/links");
        assert_eq!(paths.len(), 83);
        // Open a branch in addition to the default branches, then close it again.
        let query = tree.toggled(links, &Query::default());
        let (paths, tree) = shown(&format!("open={}", query.get("open")));
        assert_eq!(paths.len(), 83);
        let query = tree.toggled(&tree.branches[1], &query);
        assert_eq!(shown(&format!("open={}", query.get("open"))).0, ["node", "node/links", "node/sessions"]);
        let none = tree.toggled(&tree.branches[0], &Query::parse("open=node"));
        assert_eq!(shown(&format!("open={}", none.get("open"))).0, ["node"]);
    }

    #[test]
    fn matches_are_shown_with_their_supervisors() {
        let (paths, tree) = shown("q=link-7");
        assert_eq!((tree.found, paths.len()), (Some(10), 12));
        assert_eq!(paths[..3], ["node", "node/links", "node/links/link-70"]);
        assert!(!tree.branches[1].found && tree.branches[2].found);
        let (paths, tree) = shown("q=nobody");
        assert_eq!((paths.len(), tree.found), (0, Some(0)));
    }

    #[test]
    fn the_worst_condition_wins() {
        let mut one = row("a", 100, Status::Busy);
        assert_eq!(condition(&one), ActorCondition::Deep);
        one.busy_for_ms = Some(5_000);
        assert_eq!(condition(&one), ActorCondition::Stuck);
        one.status = Status::Failed;
        assert_eq!(condition(&one), ActorCondition::Failed);
    }
}
