//! The verdict on a workload in words. Every command and page takes its sentences from here.

use postroad_cluster::{printable::some, workload::limits::VOTERS_MIN};

use super::{
    WorkloadState, WorkloadStatus,
    verdict::{Forecast, Outcome, Reason, Verdict},
};

impl WorkloadStatus {
    /// What would become of the workload if the host of this node failed now.
    #[must_use]
    pub fn without(&self, node: &str) -> String {
        let Some(verdict) = &self.verdict else { return "what would happen is unknown".to_owned() };
        let named = verdict.hosts.iter().find(|forecast| forecast.name == node);
        match verdict.for_replica(node).or(named) {
            Some(forecast) => self.describe(forecast),
            None => "no replica is lost".to_owned(),
        }
    }

    /// Whether the verdict is missing only because a node of an earlier release has answered.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_earlier_release(&self) -> bool {
        let is_up = matches!(self.state, WorkloadState::Running | WorkloadState::Degraded);
        self.verdict.is_none() && is_up && self.serving().next().is_some()
    }

    /// A forecast as a sentence that begins with "it", without a full stop.
    #[doc(hidden)]
    #[must_use]
    pub fn describe(&self, forecast: &Forecast) -> String {
        let successors = some(&forecast.successors);
        let after = forecast.after_seconds.unwrap_or_default();
        let outcome = match forecast.outcome {
            Outcome::KeepsServing if forecast.successors.is_empty() => "it keeps running".to_owned(),
            Outcome::KeepsServing => {
                format!("it keeps running, and gets a replacement on {successors} after about {after} s")
            }
            Outcome::FewerReplicas => "it keeps running with fewer replicas".to_owned(),
            Outcome::TakenOver => format!("it moves to {successors} after about {after} s"),
            Outcome::Promoted => {
                format!("it moves to {successors} by a promotion after about {after} s, {}", self.cost_of_promotion())
            }
            Outcome::Unreachable => "it runs, but clients cannot reach it".to_owned(),
            Outcome::Stops if forecast.successors.is_empty() => "it stops".to_owned(),
            Outcome::Stops => format!("it stops until you promote {successors}, {}", self.cost_of_promotion()),
            Outcome::Unknown => "it has a fate that only a later release knows".to_owned(),
        };
        // The outcome already says that a promotion is needed.
        if forecast.reasons.iter().all(|reason| *reason == Reason::NeedsPromotion) {
            return outcome;
        }
        let joint = match forecast.outcome {
            Outcome::FewerReplicas | Outcome::Unreachable => ", since",
            Outcome::Stops if forecast.successors.is_empty() => ", since",
            _ => ";",
        };
        format!("{outcome}{joint} {}", self.describe_reasons(&forecast.reasons))
    }

    /// What happens without the control nodes, and what happens if a replica is lost meanwhile.
    #[doc(hidden)]
    #[must_use]
    pub fn describe_outage(&self, verdict: &Verdict) -> String {
        let forecast = self.describe(&verdict.control_nodes);
        if let Some(advice) = &verdict.advice {
            return format!("{forecast}; {advice}");
        }
        let replacement = &verdict.during_outage;
        if verdict.control_nodes.outcome != Outcome::KeepsServing {
            forecast
        } else if replacement.nodes.is_empty() {
            let reasons = self.describe_reasons(&replacement.reasons);
            format!("{forecast}; a replica that is lost meanwhile is not replaced, since {reasons}")
        } else {
            format!("{forecast}; meanwhile it can fail over to {}", some(&replacement.nodes))
        }
    }

    /// A reason as a sentence without a full stop.
    #[doc(hidden)]
    #[must_use]
    pub fn describe_reason(&self, reason: &Reason) -> String {
        match reason {
            Reason::OnlyNode => "no other node may run it".to_owned(),
            Reason::DataOnOneNode => "no other node has its data".to_owned(),
            Reason::TooFewRelays => format!("the cluster has fewer than {VOTERS_MIN} relays"),
            Reason::LevelTooLow => "the cluster's format level is below 3".to_owned(),
            Reason::NoOtherNode => "no other node could run it".to_owned(),
            Reason::NotReadyYet => "no other node is ready to take it over yet".to_owned(),
            Reason::TooFewVoters { left, all } => {
                format!("{left} of {all} voting relays would be left, and it needs {}", all / 2 + 1)
            }
            Reason::TooFewControlNodes { left, all } => {
                format!("{left} of {all} control nodes would be left, and a takeover needs {}", all / 2 + 1)
            }
            Reason::NoSpare => "no spare node is ready to step in".to_owned(),
            Reason::TooFewSpareVoters { left, all } => {
                format!("{left} of {all} voting relays would be left, and a spare needs {}", all / 2 + 1)
            }
            Reason::NoCopy => match &self.data {
                Some(data) => data.copy_summary(),
                None => "its data has no copy".to_owned(),
            },
            Reason::StandbyLost => format!("{} would be lost too", self.standby_name()),
            Reason::StandbyUnfit => format!("{} could not start it yet", self.standby_name()),
            Reason::NeedsPromotion => "a takeover needs your promotion".to_owned(),
            Reason::CopyTooOld => "a promotion would exceed --max-loss".to_owned(),
            Reason::NoRoom => "no other node has room".to_owned(),
            Reason::NoIngress { url } => format!("no node would be left that serves {url}"),
            Reason::NoRelay => "no relay would be left to carry their connections".to_owned(),
            Reason::Unknown => "there is a reason that only a later release knows".to_owned(),
        }
    }

    /// Why the loss of one host would take the workload from its clients, in a few words for a table.
    #[doc(hidden)]
    #[must_use]
    pub fn weakness(&self) -> Option<String> {
        let verdict = self.verdict.as_ref()?;
        let stop = verdict.hosts.iter().find(|forecast| forecast.outcome == Outcome::Stops);
        let outage = stop.or_else(|| verdict.hosts.iter().find(|forecast| forecast.is_outage()));
        match outage {
            Some(forecast) => Some(self.summarize(forecast)),
            None if verdict.unserved.is_empty() => None,
            None => Some("no node is known to serve its URL".to_owned()),
        }
    }

    fn summarize(&self, forecast: &Forecast) -> String {
        let place = forecast.place();
        match forecast.reasons.first().unwrap_or(&Reason::Unknown) {
            Reason::OnlyNode | Reason::TooFewRelays => format!("runs only on {place}"),
            Reason::DataOnOneNode => format!("its data ties it to {place}; for a standby, add --on NODE"),
            Reason::NoOtherNode => "no other node can take over".to_owned(),
            Reason::NotReadyYet => "no other node can take over yet".to_owned(),
            Reason::TooFewVoters { .. } => format!("too few voters without {place}"),
            Reason::TooFewControlNodes { .. } => format!("too few control nodes without {place}"),
            Reason::NoIngress { .. } => format!("only {place} serves its URL"),
            Reason::NoRelay => format!("its clients need the relay on {place}"),
            other => self.describe_reason(other),
        }
    }

    fn describe_reasons(&self, reasons: &[Reason]) -> String {
        let sentences: Vec<String> = reasons.iter().map(|reason| self.describe_reason(reason)).collect();
        sentences.join("; also, ")
    }

    fn cost_of_promotion(&self) -> String {
        match self.data.as_ref().and_then(|data| data.copy) {
            Some(copy) => format!("which loses the last {}", copy.age()),
            None => "which loses its latest writes".to_owned(),
        }
    }

    fn standby_name(&self) -> &str {
        self.data.as_ref().and_then(|data| data.standby.as_deref()).unwrap_or("its standby")
    }
}

impl Forecast {
    /// What people call the host of this forecast: they know it best by the node of the replica.
    #[must_use]
    pub fn place(&self) -> &str {
        self.replicas.first().unwrap_or(&self.name)
    }
}
