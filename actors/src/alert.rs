//! The alert capability of a node. The leader sends a notification when a problem starts and when it is resolved.
//!
//! - `notifier`: the actor that sends notifications
//! - `causes`: which problems can cause which other problems
//! - [`status`]: the alert list shown to users
//! - `problems`: problems that prevent notifications

mod causes;
mod notifier;
mod problems;
pub mod status;

use std::{collections::BTreeSet, fmt, sync::Arc};

use postroad_cluster::{
    alert::{
        limits::DELIVERY_TIMEOUT,
        maintenance,
        message::{self, AlertMessage, Consequences, DeliveryError},
        notifier::{Causes, Event, Notifier},
    },
    report::FleetReport,
    snapshot::ActiveSnapshot,
};
use postroad_core::{collect::StableSort, level::Level, supervision::Restart};
use postroad_raft::Consensus;
use postroad_runtime::supervisor::ChildSpec;
use tokio::task::JoinSet;

use self::{
    notifier::NotifierHandler,
    status::{AlertSummary, Alerts as AlertList, TestResult},
};
use crate::{
    addresses,
    component::{Component, StatusInput},
    context::NodeContext,
    ports::{
        alert::{AlertSender, OutgoingAlert},
        sleep,
    },
    problem::{Problem, ProblemCollector, Severity},
};

/// The state shared by the notifier actor and the API.
pub struct Alerts {
    node: Arc<NodeContext>,
    sender: Arc<dyn AlertSender>,
    /// The member of the Raft group, on control nodes.
    consensus: Option<Consensus>,
}

impl fmt::Debug for Alerts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Alerts({:?})", self.node)
    }
}

/// Converts a problem into the form that alerts use. Returns `None` if its severity is `Ok`. If only one node reports
/// the problem, `reporter` is that node's name, and is added to the problem.
fn notifiable(problem: Problem, reporter: Option<&str>) -> Option<message::Problem> {
    let severity = match problem.severity {
        Severity::Ok => return None,
        Severity::AtRisk => message::Severity::AtRisk,
        Severity::Degraded => message::Severity::Degraded,
        Severity::Failing => message::Severity::Failing,
    };
    let Problem { code, subject, since, message, hint, .. } = problem;
    let problem =
        message::Problem { code, subject, severity, since, message, hint, consequences: Consequences::default() };
    let problem = match reporter {
        Some(node) => problem.reported_by(node),
        None => problem,
    };
    Some(problem.cleaned())
}

impl Alerts {
    pub(crate) fn new(node: Arc<NodeContext>, sender: Arc<dyn AlertSender>, consensus: Option<Consensus>) -> Arc<Self> {
        Arc::new(Self { node, sender, consensus })
    }

    /// Whether this node is currently responsible for notifications, and so needs the list of problems.
    pub fn is_notifying(&self) -> bool {
        self.consensus.as_ref().is_some_and(Consensus::is_leader) && !self.sender.integrations().is_empty()
    }

    /// Passes all current problems of the fleet to the notifier. Called every few seconds. Each problem comes with the
    /// name of its sole reporter, if that is another node.
    pub fn observe(&self, problems: impl IntoIterator<Item = (Problem, Option<String>)>) {
        let Some(notifier) = addresses::notifier(&self.node.registry) else { return };
        let problems = problems.into_iter().filter_map(|(problem, reporter)| {
            // A problem that only this node sees gets this node's name, because the next leader has local problems of
            // its own.
            let own = problem.local.then_some(self.node.name.as_str());
            notifiable(problem, reporter.as_deref().or(own))
        });
        let mut problems: Vec<_> = problems.collect();
        // Level 1 cannot record consequences, so at that level each gets a separate alert.
        let state = self.consensus.as_ref().map(Consensus::state).filter(|state| state.level >= Level(2));
        let mut causes = Causes::new();
        if let Some(state) = state {
            causes = causes::find(&problems, &state);
            let drained = state.drained_nodes().map(|(_, name)| name);
            let mut planned = causes::find_stale_copies(&problems, |workload| causes::standby(&state, workload));
            planned.extend(causes.clone());
            maintenance::withhold(&mut problems, &planned, drained, self.node.wall());
        }
        let _ = notifier.send(Event::Observed { problems, causes });
    }

    /// Lists the alerts, on control nodes. Only the leader knows about failed deliveries.
    pub fn list(&self) -> Option<AlertList> {
        let consensus = self.consensus.as_ref()?;
        let notifier = self.notifier().filter(|_| consensus.is_leader());
        Some(status::alerts(&consensus.state(), notifier.as_deref(), self.node.wall()))
    }

    /// Sends a test notification through all configured integrations concurrently, and returns the results.
    pub async fn test(&self) -> Vec<TestResult> {
        let id = format!("test-{:016x}", self.node.entropy.next_u64());
        let outgoing = self.outgoing(&id, AlertMessage::test(self.node.wall()));
        let mut tests = JoinSet::new();
        for integration in self.sender.integrations() {
            let sending = self.sender.send(integration, outgoing.clone());
            let node = Arc::clone(&self.node);
            tests.spawn(async move {
                let began = node.now();
                let sent = tokio::select! {
                    biased;
                    sent = sending => sent,
                    () = sleep(&*node.clock, DELIVERY_TIMEOUT) => Err(late()),
                };
                let took_ms = node.now().duration_since(began).as_millis() as u64;
                TestResult { integration, took_ms, error: sent.err().map(|error| error.reason) }
            });
        }
        let mut results = tests.join_all().await;
        results.stable_sort_by_key(|result| result.integration);
        results
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(addresses::notifier(&self.node.registry)?.published()?.0)
    }

    fn outgoing(&self, id: &str, message: AlertMessage) -> OutgoingAlert {
        let cluster = self.node.cluster.clone();
        let node = self.node.name.clone();
        OutgoingAlert { id: format!("{cluster}-{id}"), cluster, node, message }
    }
}

/// The error for a delivery that timed out.
fn late() -> DeliveryError {
    DeliveryError::temporary(format!("timed out after {} s", DELIVERY_TIMEOUT.as_secs()))
}

impl Component for Alerts {
    type Status = AlertSummary;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        let Some(consensus) = self.consensus.clone() else { return Vec::new() };
        let alerts = Arc::clone(self);
        vec![ChildSpec::actor("notifier", Restart::Permanent, move |_| {
            let notifier = Notifier::new(alerts.node.me, alerts.node.settings.alerts, alerts.sender.integrations());
            Ok((notifier, NotifierHandler::new(Arc::clone(&alerts), consensus.clone())))
        })]
    }

    fn apply(self: &Arc<Self>, _before: Option<&ActiveSnapshot>, _after: &ActiveSnapshot) {}

    fn report(&self, report: &mut FleetReport) {
        if self.consensus.is_some() {
            report.alerts.integrations = self.sender.integrations();
        }
    }

    fn status(&self, _input: &StatusInput<'_>) -> AlertSummary {
        let integrations = if self.consensus.is_some() { self.sender.integrations() } else { BTreeSet::new() };
        AlertSummary { integrations, failures: self.notifier().map_or_default(|notifier| status::failures(&notifier)) }
    }

    fn problems(status: &AlertSummary, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        problems::find(status, input, collector);
    }
}
