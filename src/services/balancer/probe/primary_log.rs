//! Shares the current primary's transaction set among the probes of all nodes, so that replica positions can be
//! compared with it.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use postroad_cluster::balancer::database::evidence::Role;
use postroad_runtime::locks::lock;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::gtids::Gtids;

/// Limits how long a replica's probe waits for the primary's first response, to the probe timeout divided by this
/// number. After a handover, all nodes are probed concurrently, so a replica may respond first. The limit keeps the
/// replica's probe from timing out itself.
const FIRST_RESPONSE_SHARE: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct PrimaryLog {
    state: Mutex<State>,
    answered: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The most recent primary and the time when it was chosen. Like the position history, it is kept while there is no
    /// primary.
    chosen: Option<(String, Instant)>,
    /// The transactions of each node that has reported the primary role since the primary last changed. Any of them may
    /// be chosen next.
    written: BTreeMap<String, Gtids>,
}

impl PrimaryLog {
    pub(super) fn choose(&self, primary: &str) {
        let mut state = lock(&self.state);
        if state.chosen.as_ref().is_none_or(|(node, _)| node != primary) {
            state.chosen = Some((primary.to_owned(), Instant::now()));
            state.written.retain(|node, _| node == primary);
        }
    }

    /// Turns a node's transactions into a number that can be compared with the primary's.
    pub(super) async fn measure(&self, node: &str, role: Role, gtids: Gtids, timeout: Duration) -> u64 {
        let all = gtids.count();
        if role == Role::Primary {
            lock(&self.state).written.insert(node.to_owned(), gtids);
            self.answered.notify_waiters();
            return all;
        }
        // Until a primary has responded, there is nothing to compare with.
        loop {
            let answered = self.answered.notified();
            let deadline = {
                let state = lock(&self.state);
                let Some((primary, since)) = &state.chosen else { return all };
                if let Some(written) = state.written.get(primary) {
                    return gtids.count_shared_with(written);
                }
                *since + timeout / FIRST_RESPONSE_SHARE
            };
            if timeout_at(deadline, answered).await.is_err() {
                return all;
            }
        }
    }
}
