//! `workload logs --search`: selects the nodes that may have run the workload, and searches them concurrently.

use std::{collections::BTreeSet, panic::resume_unwind, thread};

use postroad_api::types::WorkloadOutput;
use postroad_client::plan::present;
use postroad_cluster::printable::some;
use postroad_host::output::errors::Failure;

use super::{Logs, last_active_nodes};
use crate::cli::Context;

/// The maximum number of nodes to search in addition to those that run or last ran the workload.
const OTHER_NODES_MAX: usize = 64;

/// How many nodes are searched concurrently, so that the timeouts of unreachable nodes overlap.
const CONCURRENT_SEARCHES: usize = 16;

/// A node's selected lines, along with any warnings.
pub(super) type NodeResult = Result<(WorkloadOutput, Vec<String>), Failure>;

impl Logs {
    /// Returns the nodes that may have run the workload, and adds a warning if some may be missing.
    ///
    /// For a workload that may run on any node, only the nodes in its status, timeline and rollouts are returned.
    pub(super) fn nodes_to_search(
        &self,
        context: &Context,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<String>, Failure> {
        let (workload, _) = present::workload(&context.client()?, &self.workload)?;
        let mut others: Vec<String> = Vec::new();
        match present::history(&context.client()?, &self.workload) {
            Ok((history, _)) => {
                others.extend(history.timeline.into_iter().rev().flat_map(|event| [event.to, event.from]).flatten());
            }
            Err(failure) => warnings.push(format!(
                "the search may miss nodes that ran {} earlier, because its timeline is unavailable: {}",
                self.workload, failure.message
            )),
        }
        for rollout in workload.rollouts.iter().rev() {
            others.extend(rollout.error.iter().chain(&rollout.rollback_error).filter_map(|error| error.node.clone()));
        }
        if let Some(status) = &workload.status {
            let failed = status.candidates.iter().filter(|candidate| candidate.failure.is_some());
            others.extend(failed.map(|candidate| candidate.node.clone()));
        }
        others.extend(workload.spec.on.iter().cloned());

        let active = workload.status.as_ref().map_or_default(last_active_nodes);
        let (nodes, skipped) = select_nodes(active, others);
        if !skipped.is_empty() {
            warnings.push(format!(
                "the search is limited to {} nodes, and skipped {}. To search another node, use --on NODE",
                nodes.len(),
                some(&skipped)
            ));
        }
        // If there are none, ask the local node, which reports that there are no logs.
        Ok(if nodes.is_empty() { vec![String::new()] } else { nodes })
    }

    /// Searches the nodes, and returns their results in the same order.
    pub(super) fn search_nodes(&self, context: &Context, nodes: &[String]) -> Vec<NodeResult> {
        let mut results = Vec::new();
        for batch in nodes.chunks(CONCURRENT_SEARCHES) {
            thread::scope(|scope| {
                let mut searches = Vec::new();
                for node in batch {
                    let context = context.clone();
                    searches.push(scope.spawn(move || self.recent(&context, node, &self.filter())));
                }
                for search in searches {
                    results.push(search.join().unwrap_or_else(|payload| resume_unwind(payload)));
                }
            });
        }
        results
    }
}

/// Returns the nodes to search and the nodes that exceed the limit, without duplicates. Active nodes are never skipped.
fn select_nodes(mut active: Vec<String>, mut others: Vec<String>) -> (Vec<String>, Vec<String>) {
    let mut seen = BTreeSet::new();
    active.retain(|node| seen.insert(node.clone()));
    others.retain(|node| seen.insert(node.clone()));
    let skipped = others.split_off(others.len().min(OTHER_NODES_MAX));
    active.extend(others);
    (active, skipped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_covers_each_earlier_node_once() {
        let others = ["ams-1", "par-1", "par-1", "fra-1"].map(str::to_owned).to_vec();
        let (nodes, skipped) = select_nodes(vec!["ams-1".to_owned()], others);
        assert_eq!(nodes, ["ams-1", "par-1", "fra-1"]);
        assert_eq!(skipped.len(), 0);
    }

    #[test]
    fn search_is_bounded_but_covers_every_active_node() {
        let all: Vec<String> = (0..500).map(|number| format!("node-{number}")).collect();
        let (nodes, skipped) = select_nodes(all[..100].to_vec(), all.clone());
        assert_eq!(nodes, all[..100 + OTHER_NODES_MAX]);
        assert_eq!(skipped, all[100 + OTHER_NODES_MAX..]);
    }
}
