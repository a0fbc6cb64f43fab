//! Compares the forecast for one workload with the actual effect of the failure.

use std::{cmp::Ordering, fmt, time::Duration};

use postroad_actors::workload::status::{Forecast, Outcome, Verdict, WorkloadStatus};
use postroad_cluster::limits::REPORT_STALE;
use tokio::time::sleep;

use super::{
    fleet::{self, Replicas},
    plan::{Loss, Plan, WorkloadPlan},
};
use crate::{growth::NAMES, world::World};

/// How much later than forecast a successor may start. This allows for an election and a few reports.
const START_SLACK: Duration = REPORT_STALE.saturating_mul(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The failure did more harm than the verdict predicted.
    FalsePromise,
    /// The failure did less harm than predicted.
    NeedlessWarning,
    /// Something else went wrong.
    BrokenWorld,
}

type Mismatch = (FaultKind, String);

/// A workload that is running when the failure happens.
pub(super) struct Case<'a> {
    pub(super) workload: &'a WorkloadPlan,
    forecast: Forecast,
    /// The forecast in the words of `workload check`.
    sentence: String,
    before: Replicas,
    /// The replicas whose nodes are not affected by the failure.
    survivors: Replicas,
    /// The consumers whose address `status` already reports as unavailable.
    closed: Vec<String>,
    /// The node whose replica the leader gives up. That replica keeps running, but no longer counts.
    abandoned: Option<&'static str>,
    /// The replicas after the failure, with one entry for each change.
    history: Vec<(Duration, Replicas)>,
}

impl<'a> Case<'a> {
    pub(super) fn new(
        plan: &Plan,
        workload: &'a WorkloadPlan,
        status: &WorkloadStatus,
        before: Replicas,
    ) -> Result<Self, String> {
        let verdict = status.verdict.as_ref().filter(|verdict| !verdict.awaits_start);
        let verdict = verdict.ok_or_else(|| {
            format!("a workload is running, but its verdict is missing or still awaits the start: {status:?}")
        })?;
        let forecast = forecast_for_loss(plan, verdict);
        let mut survivors = before.clone();
        for index in plan.victims() {
            survivors.remove(NAMES[index]);
        }
        let is_placed = status.voters.is_empty() && status.only_node.is_none() && workload.on.len() != 1;
        let abandoned = plan.cut_off_node().filter(|_| is_placed).map(|index| NAMES[index]);
        survivors.retain(|node, _| Some(*node) != abandoned);
        if let Some(firewall) = &plan.firewall
            && forecast.ends_lease()
        {
            survivors.remove(NAMES[firewall.node]);
        }
        let closed = status.closed.iter().map(|(node, _)| node.clone()).collect();
        let sentence = status.describe(&forecast);
        Ok(Self { workload, forecast, sentence, before, survivors, closed, abandoned, history: Vec::new() })
    }

    /// Before the failure, `status` must report exactly the consumers that get no response.
    pub(super) async fn compare_addresses(&self, world: &World) -> Result<(), Mismatch> {
        for &index in &self.workload.consumers {
            let name = NAMES[index];
            match (self.is_closed(index), fleet::gets_response(world, index, self.workload.consumer_port()).await) {
                (true, true) => return Err((FaultKind::NeedlessWarning, format!("the address on {name} works"))),
                (false, false) => return Err((FaultKind::FalsePromise, format!("the address on {name} is dead"))),
                (true, false) | (false, true) => {}
            }
        }
        Ok(())
    }

    fn is_closed(&self, index: usize) -> bool {
        self.closed.iter().any(|node| node == NAMES[index])
    }

    /// Whether the settings allow an automatic promotion and the replica is lost. This does not depend on the verdict.
    pub(super) fn may_be_promoted(&self) -> bool {
        self.workload.max_loss_seconds.is_some() && self.survivors.is_empty()
    }

    pub(super) fn note(&mut self, at: Duration, mut replicas: Replicas) {
        replicas.retain(|node, _| Some(*node) != self.abandoned);
        if self.history.last().is_none_or(|(_, last)| *last != replicas) {
            self.history.push((at, replicas));
        }
    }

    pub(super) async fn compare(&self, world: &World) -> Result<(), Mismatch> {
        self.compare_replicas()?;
        if self.forecast.outcome == Outcome::Stops {
            self.compare_promotion(world).await
        } else {
            self.compare_responses(world).await
        }
    }

    fn compare_replicas(&self) -> Result<(), Mismatch> {
        let Some((changed, after)) = self.history.last() else {
            return Err((FaultKind::BrokenWorld, "its replicas were never observed".to_owned()));
        };
        let outcome = self.forecast.outcome;
        let expected = match outcome {
            Outcome::KeepsServing => self.before.len(),
            Outcome::Stops => 0,
            _ => self.survivors.len() + self.forecast.successors.len(),
        };
        let counts = format!("{} replicas are running, but {expected} were forecast", after.len());
        match after.len().cmp(&expected) {
            Ordering::Less => return Err((FaultKind::FalsePromise, counts)),
            Ordering::Greater => return Err((FaultKind::NeedlessWarning, counts)),
            Ordering::Equal => {}
        }
        if outcome == Outcome::Stops {
            return Ok(());
        }

        if self.survivors.iter().any(|(node, epoch)| after.get(node) != Some(epoch)) {
            return Err((FaultKind::FalsePromise, "a replica on a healthy host was stopped".to_owned()));
        }
        let has_gap = self.survivors.is_empty();
        if has_gap && matches!(outcome, Outcome::KeepsServing | Outcome::FewerReplicas) {
            return Err((FaultKind::FalsePromise, "for a while no replica ran".to_owned()));
        }
        if !has_gap && matches!(outcome, Outcome::TakenOver | Outcome::Promoted) {
            return Err((FaultKind::NeedlessWarning, "a replica ran throughout".to_owned()));
        }
        if outcome == Outcome::FewerReplicas && after.len() >= self.before.len() {
            return Err((FaultKind::NeedlessWarning, "it has as many replicas as before".to_owned()));
        }
        let latest = Duration::from_secs(self.forecast.after_seconds.unwrap_or_default()) + START_SLACK;
        if *changed > latest {
            return Err((FaultKind::FalsePromise, format!("its replicas still changed after {changed:?}")));
        }
        Ok(())
    }

    /// If the verdict names a standby that the operator could promote, that must work.
    async fn compare_promotion(&self, world: &World) -> Result<(), Mismatch> {
        let Some(standby) = self.forecast.successors.first() else { return Ok(()) };
        if let Err(refusal) = fleet::promote(world, standby).await {
            return Err((FaultKind::FalsePromise, format!("the promotion was refused: {refusal}")));
        }
        sleep(START_SLACK).await;
        if fleet::replicas(world, &self.workload.name).contains_key(standby.as_str()) {
            Ok(())
        } else {
            Err((FaultKind::FalsePromise, format!("it does not run on {standby} after the promotion")))
        }
    }

    /// Each surviving consumer must get a response, unless the verdict says that clients cannot reach the workload.
    async fn compare_responses(&self, world: &World) -> Result<(), Mismatch> {
        let mut unanswered = Vec::new();
        for &index in &self.workload.consumers {
            let is_left = world.hosts[index].node.is_some() && !self.is_closed(index);
            if is_left && !fleet::gets_response(world, index, self.workload.consumer_port()).await {
                unanswered.push(NAMES[index]);
            }
        }
        match (self.forecast.outcome == Outcome::Unreachable, unanswered.is_empty()) {
            (true, true) => Err((FaultKind::NeedlessWarning, "every consumer gets a response".to_owned())),
            (false, false) => Err((FaultKind::FalsePromise, format!("programs on {unanswered:?} get no response"))),
            (true, false) | (false, true) => Ok(()),
        }
    }
}

/// Returns the verdict's forecast for the plan's failure. A verdict omits harmless failures, and lists a site with a
/// single host as that host.
fn forecast_for_loss(plan: &Plan, verdict: &Verdict) -> Forecast {
    let hosts: Vec<&str> = plan.victims().into_iter().map(|index| plan.nodes[index].host).collect();
    let listed = match plan.loss {
        Loss::ControlNodes => Some(&verdict.control_nodes),
        Loss::Site(site) if hosts.iter().any(|host| *host != hosts[0]) => {
            verdict.sites.iter().find(|forecast| forecast.name == site)
        }
        Loss::Site(_) | Loss::Host(_) => verdict.hosts.iter().find(|forecast| hosts.contains(&forecast.name.as_str())),
    };
    listed.cloned().unwrap_or_else(|| Forecast { outcome: Outcome::KeepsServing, ..Forecast::default() })
}

impl fmt::Display for Case<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  the verdict on {}: {}\n    {:?}", self.workload.name, self.sentence, self.forecast)?;
        write!(f, "  before the loss it ran on {:?}", self.before)?;
        for (at, replicas) in &self.history {
            write!(f, "\n  after {at:?} on {replicas:?}")?;
        }
        Ok(())
    }
}
