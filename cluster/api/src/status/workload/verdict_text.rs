//! Human-readable descriptions of a workload's verdict. All commands and pages use these messages.

use postroad_cluster::{printable::some, workload::limits::VOTERS_MIN};

use super::{
    WorkloadState, WorkloadStatus,
    stray_link::StrayLinkStatus,
    verdict::{Forecast, Outcome, Reason, Verdict},
};

impl WorkloadStatus {
    /// Describes what would happen to the workload if the host of `node` failed now.
    #[must_use]
    pub fn without(&self, node: &str) -> String {
        let Some(verdict) = &self.verdict else { return "the effect is unknown".to_owned() };
        let named = verdict.hosts.iter().find(|forecast| forecast.name == node);
        match verdict.for_replica(node).or(named) {
            Some(forecast) => self.describe(forecast),
            None => "no replica is lost".to_owned(),
        }
    }

    /// Returns whether the verdict is only missing because the response came from a node of an earlier release.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_earlier_release(&self) -> bool {
        let is_up = matches!(self.state, WorkloadState::Running | WorkloadState::Degraded);
        self.verdict.is_none() && is_up && self.serving().next().is_some()
    }

    /// Describes a forecast as a sentence that starts with "it" and has no full stop.
    #[doc(hidden)]
    #[must_use]
    pub fn describe(&self, forecast: &Forecast) -> String {
        let successors = some(&forecast.successors);
        let after = forecast.after_seconds.unwrap_or_default();
        let outcome = match forecast.outcome {
            Outcome::KeepsServing if forecast.successors.is_empty() => "it keeps running".to_owned(),
            Outcome::KeepsServing => {
                format!("it keeps running, and a replacement starts on {successors} after about {after} s")
            }
            Outcome::FewerReplicas => "it keeps running with fewer replicas".to_owned(),
            Outcome::TakenOver => format!("it fails over to {successors} after about {after} s"),
            Outcome::Promoted => {
                format!("it fails over to the standby {successors} after about {after} s, {}", self.cost_of_promotion())
            }
            Outcome::Unreachable => "it keeps running, but clients cannot reach it".to_owned(),
            Outcome::Stops if forecast.successors.is_empty() => "it stops".to_owned(),
            Outcome::Stops => format!("it stops until you promote {successors}, {}", self.cost_of_promotion()),
            Outcome::Unknown => "the effect is unknown to this release".to_owned(),
        };
        // The outcome already says that a promotion is needed.
        if forecast.reasons.iter().all(|reason| *reason == Reason::NeedsPromotion) {
            return outcome;
        }
        let joint = match forecast.outcome {
            Outcome::FewerReplicas | Outcome::Unreachable => ", because",
            Outcome::Stops if forecast.successors.is_empty() => ", because",
            _ => ";",
        };
        format!("{outcome}{joint} {}", self.describe_reasons(&forecast.reasons, &forecast.successors))
    }

    /// Describes what happens without the control nodes, followed by any advice.
    #[doc(hidden)]
    #[must_use]
    pub fn describe_outage(&self, verdict: &Verdict) -> String {
        let outcome = self.outcome_of_outage(verdict);
        match self.advice_on_outage(verdict) {
            Some(advice) => format!("{outcome}; {advice}"),
            None => outcome,
        }
    }

    /// Returns advice on how the workload could survive the loss of the control nodes. Choosing other voters does not
    /// help if the owner of the data is lost with the control nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn advice_on_outage<'a>(&self, verdict: &'a Verdict) -> Option<&'a str> {
        if self.loses_owner_in_outage(verdict) {
            return Some(
                "to survive the loss of all control nodes, keep its data on a host that is not a control node",
            );
        }
        verdict.advice.as_deref()
    }

    fn loses_owner_in_outage(&self, verdict: &Verdict) -> bool {
        self.data.is_some() && verdict.control_nodes.reasons.iter().any(is_no_leader)
    }

    /// Describes the effect of losing the hosts of all control nodes, and what happens if a replica is lost during that
    /// outage. If the workload stops, only the main reason is given, because this loss usually has several.
    #[doc(hidden)]
    #[must_use]
    pub fn outcome_of_outage(&self, verdict: &Verdict) -> String {
        if self.loses_owner_in_outage(verdict) {
            return "it stops, because a promotion requires the control nodes".to_owned();
        }
        let loss = &verdict.control_nodes;
        // Skip the obvious reason that no control node would be left.
        if loss.outcome == Outcome::Stops
            && let Some(reason) = loss.reasons.iter().find(|reason| !is_no_leader(reason))
        {
            return format!("it stops, because {}", self.describe_reason(reason));
        }
        let forecast = self.describe(loss);
        let replacement = &verdict.during_outage;
        if loss.outcome != Outcome::KeepsServing {
            forecast
        } else if replacement.nodes.is_empty() {
            let reasons = self.describe_reasons(&replacement.reasons, &replacement.nodes);
            format!("{forecast}; a replica that fails during the outage is not replaced, because {reasons}")
        } else {
            format!("{forecast}, and can still fail over to {}", some(&replacement.nodes))
        }
    }

    /// Describes a reason as a sentence without a full stop.
    #[doc(hidden)]
    #[must_use]
    pub fn describe_reason(&self, reason: &Reason) -> String {
        match reason {
            Reason::OnlyNode => "it is not allowed on any other node".to_owned(),
            Reason::DataOnOneNode => "no other node has its data".to_owned(),
            Reason::TooFewRelays => format!("the cluster has fewer than {VOTERS_MIN} relays"),
            Reason::LevelTooLow => "the cluster's format level is below 3".to_owned(),
            Reason::NoOtherNode => "no other node could run it".to_owned(),
            Reason::NotReadyYet => "no other node is ready to take over yet".to_owned(),
            Reason::TooFewVoters { left, all } => {
                format!("its lease would lose quorum ({left} of {all} voting relays left, {} required)", all / 2 + 1)
            }
            Reason::TooFewControlNodes { left, all } => {
                format!(
                    "the control plane would lose quorum ({left} of {all} control nodes left, {} required)",
                    all / 2 + 1
                )
            }
            Reason::NoSpare => "no spare node is ready to take over".to_owned(),
            Reason::TooFewSpareVoters { left, all } => {
                format!("a spare would have no quorum ({left} of {all} voting relays left, {} required)", all / 2 + 1)
            }
            Reason::NoCopy => match &self.data {
                Some(data) => data.copy_summary(),
                None => "its data has no copy".to_owned(),
            },
            Reason::StandbyLost => format!("{} would be lost too", self.standby_name()),
            Reason::StandbyUnfit if self.is_standby_drained() => {
                format!("its standby {} is drained", self.standby_name())
            }
            Reason::StandbyUnfit => format!("{} cannot start it yet", self.standby_name()),
            Reason::NeedsPromotion => "failover requires a manual promotion".to_owned(),
            Reason::CopyTooOld => "a promotion would exceed --max-loss".to_owned(),
            Reason::NoRoom => "no other node has enough capacity".to_owned(),
            Reason::NoIngress { url } => format!("no remaining node would serve {url}"),
            Reason::NoRelay => "no relay would be left to carry their connections".to_owned(),
            Reason::CutOff { node } => format!("{node} cannot reach enough of the remaining relays"),
            Reason::Unknown => "the reason is unknown to this release".to_owned(),
        }
    }

    /// Explains why the loss of one host would make the workload unavailable, briefly enough for a table cell.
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
            Reason::DataOnOneNode => format!("its data is only on {place}; to add a standby, use --on NODE"),
            Reason::NoOtherNode => "no other node can take over".to_owned(),
            Reason::NotReadyYet => "no other node can take over yet".to_owned(),
            Reason::TooFewVoters { .. } => {
                let hosts = self.verdict.iter().flat_map(|verdict| &verdict.hosts);
                let places: Vec<&str> = hosts.filter(|host| host.ends_lease()).map(Forecast::place).collect();
                if places.len() > 1 {
                    format!("its lease quorum needs all of {}", some(places))
                } else {
                    format!("its lease loses quorum if {place} fails")
                }
            }
            Reason::TooFewControlNodes { .. } => format!("control plane loses quorum if {place} fails"),
            Reason::NoIngress { .. } => format!("only {place} serves its URL"),
            Reason::NoRelay => format!("its clients need the relay on {place}"),
            Reason::CutOff { node } => format!("{node} is cut off if {place} fails"),
            other => self.describe_reason(other),
        }
    }

    /// Joins the descriptions of the reasons. If there are `successors`, some replicas are replaced, so a shortage of
    /// nodes is described as affecting only the rest.
    fn describe_reasons(&self, reasons: &[Reason], successors: &[String]) -> String {
        let mut sentences = Vec::new();
        for reason in reasons {
            sentences.push(match reason {
                Reason::NoSpare if !successors.is_empty() => {
                    "there are not enough spares to replace all lost replicas".to_owned()
                }
                Reason::NoOtherNode if !successors.is_empty() => {
                    "there are not enough nodes to replace all lost replicas".to_owned()
                }
                other => self.describe_reason(other),
            });
        }
        sentences.join("; also, ")
    }

    /// The data that a promotion or a restore loses, regardless of the age of the copy. The findings of the last backup
    /// are included, because an unreachable owner reports nothing.
    #[doc(hidden)]
    #[must_use]
    pub fn volatile_data(&self) -> Vec<&StrayLinkStatus> {
        let in_copy = self.data.iter().flat_map(|data| &data.stray_links);
        let in_backup = self.backup.iter().flat_map(|backup| &backup.stray_links);
        let mut found: Vec<&StrayLinkStatus> = Vec::new();
        for link in in_copy.chain(in_backup).filter(|link| link.is_volatile()) {
            if found.iter().all(|known| known.summary() != link.summary()) {
                found.push(link);
            }
        }
        found
    }

    fn cost_of_promotion(&self) -> String {
        let mut losses = vec![match self.data.as_ref().and_then(|data| data.copy) {
            Some(copy) => format!("the last {} of writes", copy.age()),
            None => "its latest writes".to_owned(),
        }];
        for link in self.volatile_data() {
            let loss = link.volatile_loss().to_owned();
            if !losses.contains(&loss) {
                losses.push(loss);
            }
        }
        format!("losing {}", losses.join(" and "))
    }

    fn standby_name(&self) -> &str {
        self.data.as_ref().and_then(|data| data.standby.as_deref()).unwrap_or("its standby")
    }

    fn is_standby_drained(&self) -> bool {
        self.candidates.iter().any(|candidate| candidate.is_drained && candidate.node == self.standby_name())
    }
}

const fn is_no_leader(reason: &Reason) -> bool {
    matches!(reason, Reason::TooFewControlNodes { .. })
}

impl Forecast {
    /// Returns the display name of this forecast's host. It prefers the name of the replica's node, which users know
    /// best.
    #[must_use]
    pub fn place(&self) -> &str {
        self.replicas.first().unwrap_or(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn status(data: &Value, candidates: &Value) -> WorkloadStatus {
        let status = json!({
            "name": "db", "state": "running", "copies": [], "wanted": 1, "failover": "fast",
            "candidates": candidates, "voters": [], "data": data,
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn forecast_with_a_successor_describes_no_spare_as_too_few_spares() {
        let forecast = Forecast {
            outcome: Outcome::TakenOver,
            successors: vec!["d".to_owned()],
            after_seconds: Some(20),
            reasons: vec![Reason::NoSpare],
            ..Forecast::default()
        };
        assert_eq!(
            status(&Value::Null, &json!([])).describe(&forecast),
            "it fails over to d after about 20 s; there are not enough spares to replace all lost replicas"
        );
    }

    #[test]
    fn control_plane_outage_text_gives_a_single_reason() {
        let reasons = vec![Reason::TooFewControlNodes { left: 0, all: 3 }, Reason::NoSpare];
        let control_nodes = Forecast { outcome: Outcome::Stops, reasons, ..Forecast::default() };
        let verdict = Verdict { control_nodes, ..Verdict::default() };
        assert_eq!(
            status(&Value::Null, &json!([])).describe_outage(&verdict),
            "it stops, because no spare node is ready to take over"
        );
    }

    #[test]
    fn drained_standby_is_described_as_drained() {
        for (is_drained, expected) in [(true, "its standby b is drained"), (false, "b cannot start it yet")] {
            let status = status(&json!({ "standby": "b" }), &json!([{ "node": "b", "is_drained": is_drained }]));
            assert_eq!(status.describe_reason(&Reason::StandbyUnfit), expected);
        }
    }

    #[test]
    fn forecast_includes_the_data_that_no_copy_preserves() {
        let forecast = Forecast { outcome: Outcome::Stops, successors: vec!["b".to_owned()], ..Forecast::default() };
        for (kind, expected) in [
            ("no-append-only-file", "of writes and all Redis writes since its last snapshot"),
            ("unlogged-tables", "of writes and all rows of unlogged tables"),
        ] {
            let data = json!({ "copy": { "age_seconds": 5 }, "stray_links": [{ "place": "/srv/db", "path": kind }] });
            let text = status(&data, &json!([])).describe(&forecast);
            assert!(text.ends_with(expected), "{text}");
        }
    }
}
