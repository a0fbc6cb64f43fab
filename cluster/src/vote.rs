//! Decides which servers are reachable. One pure function turns the probers' observations into verdicts, marks and a
//! list of discarded probers.
//!
//! Each prober forms an [`Opinion`] of each server from its recent probes. [`judge`] counts one vote (a *voice*) per
//! failure domain, and ignores the claims of probers that appear to be faulty themselves.
//!
//! A *claim* is a prober's opinion that a server is unreachable. A quorum of claims produces a *verdict*, which stops
//! new connections to the server. A *mark* is weaker, and only makes other servers preferred.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::Collect;
use serde::{Deserialize, Serialize};

pub use self::opinion::{Opinion, PROBES_KEPT, Probe, is_lossy, opinion};
pub use crate::deprecated::in_vote::*;

mod opinion;

/// The number of votes on a server in a fleet of three hosts, because the server's own host does not vote.
const PAIR: usize = 2;

/// The thresholds of the vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// The number of consecutive failures that make a claim.
    pub run_length: usize,
    /// How long an opinion stays valid, and how long a run of failures must last. It exceeds the longest gap between
    /// two probes, so the opinions of dead probers have expired by the time the surviving probers make their claims.
    pub fresh: Duration,
    /// The number of consecutive successes that clear a claim against a hidden server. It is multiplied by the number
    /// of times that the server was hidden in the last hour.
    pub clear_length: usize,
    /// A server that sends no message for this long is reported as having no data.
    pub silence: Duration,
    /// The number of votes from one zone that make a verdict.
    pub zone_quorum: usize,
    /// The number of votes from all zones that make a verdict. It is also the minimum number of votes that must be
    /// cast, unless a pair decides.
    pub quorum: usize,
    /// How many claims are outweighed by one vote that the server is reachable.
    pub outweigh: usize,
    /// A prober that probes fewer servers than this is not checked for contradictions.
    pub neighbors_min: usize,
}

impl Rules {
    /// The rules for probes at this interval.
    #[must_use]
    pub const fn every(period: Duration) -> Self {
        Self {
            run_length: 3,
            fresh: Duration::from_millis(period.as_millis() as u64 * 3 / 2),
            clear_length: 2,
            silence: period.saturating_mul(6),
            zone_quorum: 2,
            quorum: 3,
            outweigh: 2,
            neighbors_min: 4,
        }
    }

    /// Returns the minimum number of independent probers that can make a verdict. If the operator has changed a quorum,
    /// a pair is no longer enough.
    #[doc(hidden)]
    #[must_use]
    pub fn probers_min(&self) -> usize {
        let usual = Self::default();
        if self.quorum == usual.quorum && self.zone_quorum == usual.zone_quorum { PAIR } else { self.quorum }
    }
}

impl Default for Rules {
    fn default() -> Self {
        Self::every(Duration::from_secs(30))
    }
}

/// One prober's input to the vote.
#[derive(Clone, Debug, Default)]
pub struct Ballot {
    /// The index of the prober's failure domain, from [`crate::failure_domain::groups`]. A prober without a domain does
    /// not count toward a quorum, but its failures can still mark a server.
    pub domain: Option<usize>,
    /// Whether its failure domain overlaps several others that are otherwise independent.
    pub links_domains: bool,
    /// The index of its zone.
    pub zone: Option<usize>,
    /// Whether the prober is a checker, whose probes count more (MH-15).
    pub is_checker: bool,
    /// Whether its probes started late, in which case their failures may be the prober's own fault (MH-12).
    pub is_late: bool,
    /// Its opinion of each server that it has data for.
    pub opinions: Vec<(usize, Opinion)>,
    /// The servers to which its probes often fail (MH-10).
    pub lossy: BTreeSet<usize>,
    /// For each other prober on whose host it probes servers, whether it reaches any of those servers.
    #[doc(hidden)]
    pub hosts: BTreeMap<usize, bool>,
    /// The probers to whose relays it has a session.
    #[doc(hidden)]
    pub sessions: BTreeSet<usize>,
}

/// A server that is judged.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// The failure domains that overlap with the server's, including its own.
    pub related: BTreeSet<usize>,
    /// The index of its zone.
    pub zone: Option<usize>,
    /// Whether the server is itself a checker. Other checkers do not judge it.
    pub is_checker: bool,
    /// Whether its last self-report was healthy, regardless of the report's age.
    pub is_healthy: Option<bool>,
    /// The age of its latest message of any kind, or `None` for a server that sends no messages.
    pub silent_for: Option<Duration>,
    /// The previous verdict.
    pub verdict: Option<Verdict>,
    /// The groups that made the previous verdict.
    pub accusers: Vec<Group>,
}

/// Probers that can make a verdict together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Group {
    /// The probers of one zone.
    Zone(usize),
    /// All probers.
    Everyone,
}

impl Group {
    pub(crate) fn has(self, prober: &Ballot) -> bool {
        match self {
            Self::Zone(zone) => prober.zone == Some(zone),
            Self::Everyone => true,
        }
    }
}

/// Why a server gets no new connections, ordered from least to most severe. If every server of a route has a verdict,
/// the servers are used in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// A checker cannot reach it.
    Blocked,
    /// A quorum cannot reach it.
    Unreachable,
    /// It reports that its service is not running.
    Unavailable,
}

impl Verdict {
    /// Returns the display name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Blocked => "blocked",
            Self::Unreachable => "unreachable",
            Self::Unavailable => "unavailable",
        }
    }
}

/// Why a prober's claims do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Doubt {
    /// Its probes started late.
    Late,
    /// Its failure domain overlaps several others, so its claim is not an independent vote.
    LinksDomains,
    /// It always or often fails to reach servers that other probers reach, and there are at least as many of those as
    /// servers that it does reach.
    Contradicted {
        /// The number of servers that it misses although other probers reach them.
        missed: usize,
        /// The number of servers that it reaches.
        reached: usize,
    },
    /// It is a checker that cannot reach half of all servers.
    CheckerMissesHalf,
}

/// A group's votes on one server, one per failure domain. If the probers of a domain disagree, both sides count, so a
/// prober cannot cancel another's vote by claiming the same domain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    pub voices: usize,
    /// Votes that the server is unreachable.
    pub missing: usize,
    /// Votes that the server is reachable.
    pub reaching: usize,
    /// Votes that the server is reachable and has had no recent failure.
    pub steady: usize,
}

/// The result of the vote for one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Why the server gets no new connections, if there is a verdict.
    pub verdict: Option<Verdict>,
    /// The server is expected to send messages but has stopped.
    pub no_data: bool,
    /// The groups that voted the server unreachable, with their counts.
    pub accusers: Vec<(Group, Count)>,
    /// The probers that cannot reach the server. Without a verdict, these are faults of individual network paths, which
    /// do not remove the server from its routes (MH-14).
    pub unseen_by: Vec<usize>,
    /// The number of independent votes among those probers, excluding discarded probers.
    pub missing: usize,
    /// Some checkers reach it and others do not.
    pub checkers_disagree: bool,
    /// The verdict was derived from the verdicts on the server's addresses, even though each prober may reach one of
    /// them (MH-28).
    #[doc(hidden)]
    #[serde(default)]
    pub by_address: bool,
}

/// The result of a vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Judgement {
    /// One finding for each server.
    pub findings: Vec<Finding>,
    /// Probers whose claims did not count.
    pub discarded: Vec<(usize, Doubt)>,
}

/// Judges all servers based on the opinions of all probers.
#[must_use]
pub fn judge(probers: &[Ballot], subjects: &[Subject], rules: &Rules) -> Judgement {
    let mut about = vec![Vec::new(); subjects.len()];
    for (number, prober) in probers.iter().enumerate() {
        for (subject, opinion) in &prober.opinions {
            about[*subject].push((number, *opinion));
        }
    }
    let vote = Vote { probers, subjects, rules, about };
    let own_doubt = |prober: &Ballot| match prober {
        Ballot { is_late: true, .. } => Some(Doubt::Late),
        Ballot { links_domains: true, .. } => Some(Doubt::LinksDomains),
        _ => None,
    };
    let doubts = probers.iter().map(own_doubt);
    let mut discarded: Vec<(usize, Doubt)> =
        doubts.enumerate().filter_map(|(number, doubt)| Some((number, doubt?))).collect();
    let mut claims_count: Vec<bool> = probers.iter().map(|prober| own_doubt(prober).is_none()).collect();
    let undoubted = claims_count.clone();
    for number in (0..probers.len()).filter(|number| undoubted[*number]) {
        if let Some(doubt) = vote.contradiction(number, &undoubted) {
            claims_count[number] = false;
            discarded.push((number, doubt));
        }
    }
    let is_checker = |number: &usize| probers[*number].is_checker && !probers[*number].is_late;
    let (trusted, doubted): (Vec<usize>, Vec<usize>) =
        (0..probers.len()).filter(is_checker).partition(|number| vote.is_trusted_checker(*number));
    discarded.extend(doubted.into_iter().map(|number| (number, Doubt::CheckerMissesHalf)));
    let findings = (0..subjects.len()).map(|subject| vote.finding(subject, &claims_count, &trusted)).collect();
    Judgement { findings, discarded }
}

/// Judges one address of a server. Each prober has the same weight as in `judgement` (MH-28).
pub(crate) fn judge_address(
    probers: &[Ballot],
    judgement: &Judgement,
    address: &Subject,
    opinions: Vec<(usize, Opinion)>,
    rules: &Rules,
) -> Finding {
    let mut claims_count = vec![true; probers.len()];
    let mut trusted: Vec<usize> = (0..probers.len()).filter(|number| probers[*number].is_checker).collect();
    for (number, doubt) in &judgement.discarded {
        claims_count[*number] &= *doubt == Doubt::CheckerMissesHalf;
        trusted.retain(|checker| checker != number || !matches!(doubt, Doubt::Late | Doubt::CheckerMissesHalf));
    }
    let vote = Vote { probers, subjects: core::slice::from_ref(address), rules, about: vec![opinions] };
    vote.finding(0, &claims_count, &trusted)
}

/// The input of a vote.
struct Vote<'a> {
    probers: &'a [Ballot],
    subjects: &'a [Subject],
    rules: &'a Rules,
    /// For each subject, the probers and their opinions.
    about: Vec<Vec<(usize, Opinion)>>,
}

impl Vote<'_> {
    /// Counts one vote per failure domain. The server's own domain is excluded, because neighbors behind one uplink
    /// would vouch for each other. A prober that reaches the server always counts, because its own faults cannot cause
    /// a success.
    fn count(&self, subject: usize, claims_count: &[bool], selects: impl Fn(&Ballot) -> bool) -> Count {
        let related = &self.subjects[subject].related;
        let counted_opinion = |(number, opinion): &(usize, Opinion)| {
            let prober = &self.probers[*number];
            let counts = selects(prober) && (claims_count[*number] || opinion.is_reached());
            let domain = prober.domain.filter(|domain| counts && !related.contains(domain))?;
            Some((domain, *opinion))
        };
        let voices: Vec<(usize, Opinion)> = self.about[subject].iter().filter_map(counted_opinion).collect();
        let domains = |selects: fn(Opinion) -> bool| {
            let domains = voices.iter().filter(|(_, opinion)| selects(*opinion)).map(|(domain, _)| domain);
            domains.collect_set().len()
        };
        Count {
            voices: domains(|_| true),
            missing: domains(|opinion| opinion == Opinion::Missed),
            reaching: domains(Opinion::is_reached),
            steady: domains(|opinion| opinion == Opinion::Reached),
        }
    }

    /// Checks whether a prober that misses half of its servers is itself faulty, because most of its peers reach them
    /// (MH-12). This does not affect the survivors of a dead site, whom no prober contradicts, or the probers of a
    /// blocked zone, which agree with each other.
    fn contradiction(&self, number: usize, undoubted: &[bool]) -> Option<Doubt> {
        let prober = &self.probers[number];
        let opinions = &prober.opinions;
        let is_steady =
            |(subject, opinion): &&(usize, Opinion)| *opinion == Opinion::Reached && !prober.lossy.contains(subject);
        let reached = opinions.iter().filter(is_steady).count();
        let misses_any = !prober.lossy.is_empty() || opinions.iter().any(|(_, opinion)| *opinion == Opinion::Missed);
        if opinions.len() < self.rules.neighbors_min || !misses_any || opinions.len() < 2 * reached {
            return None;
        }
        let is_other = |other: &Ballot| other.domain != prober.domain;
        let is_in_same_zone = |other: &Ballot| is_other(other) && other.zone == prober.zone;
        let mut outside =
            (0..self.subjects.len()).filter(|subject| self.subjects[*subject].zone != prober.zone).peekable();
        let is_reached_from_zone = |subject: usize| {
            let count = self.count(subject, undoubted, is_in_same_zone);
            2 * count.steady > count.voices
        };
        // The probers of a zone that is cut off agree with each other, so they are compared with probers outside it.
        let zone_is_open = outside.peek().is_none() || outside.any(is_reached_from_zone);
        let is_peer = |other: &Ballot| is_other(other) && (other.zone == prober.zone) == zone_is_open;
        let is_reached_by_peers = |subject: usize| {
            let count = self.count(subject, undoubted, is_peer);
            count.reaching > count.missing
        };
        let missed = opinions.iter().filter(|opinion| !is_steady(opinion) && is_reached_by_peers(opinion.0)).count();
        (missed > 0 && missed >= reached).then_some(Doubt::Contradicted { missed, reached })
    }

    /// A checker is distrusted if its probes are failing or unreliable for at least half of all servers (MH-15).
    fn is_trusted_checker(&self, number: usize) -> bool {
        let opinions = &self.probers[number].opinions;
        let unsteady = opinions.iter().filter(|(_, opinion)| *opinion != Opinion::Reached).count();
        2 * unsteady < self.subjects.len()
    }

    fn finding(&self, number: usize, claims_count: &[bool], trusted: &[usize]) -> Finding {
        let subject = &self.subjects[number];
        let accusers = self.accusers(number, claims_count);
        let checker_opinions = || self.about[number].iter().filter(|(prober, _)| trusted.contains(prober));
        let checker_misses = checker_opinions().any(|(_, opinion)| *opinion == Opinion::Missed);
        let checker_reaches = checker_opinions().any(|(_, opinion)| opinion.is_reached());
        // A blocked server stays blocked while the checkers report nothing about it (MH-22). If any checker is
        // distrusted, the lack of reports is not enough, and a trusted checker must have an opinion of the server
        // (MH-15).
        let is_none_suspended =
            || !trusted.is_empty() && trusted.len() == self.probers.iter().filter(|prober| prober.is_checker).count();
        let still_blocked =
            subject.verdict == Some(Verdict::Blocked) && (checker_opinions().next().is_some() || is_none_suspended());
        let is_blocked = !subject.is_checker && !checker_reaches && (checker_misses || still_blocked);
        let verdict = if subject.is_healthy == Some(false) {
            Some(Verdict::Unavailable)
        } else if !accusers.is_empty() {
            Some(Verdict::Unreachable)
        } else {
            is_blocked.then_some(Verdict::Blocked)
        };
        let missing = self.about[number].iter().filter(|(_, opinion)| *opinion == Opinion::Missed);
        Finding {
            verdict,
            no_data: subject.silent_for.is_some_and(|silent| silent > self.rules.silence),
            accusers,
            unseen_by: missing.map(|(prober, _)| *prober).collect(),
            missing: self.count(number, claims_count, |_| true).missing,
            checkers_disagree: checker_misses && checker_reaches,
            by_address: false,
        }
    }

    /// Returns the groups in which a quorum cannot reach the server. A group's claim stands until one of its probers
    /// reaches the server again. Missing reports and leader changes do not clear it (MH-22).
    fn accusers(&self, number: usize, claims_count: &[bool]) -> Vec<(Group, Count)> {
        let subject = &self.subjects[number];
        let has_enough_votes = self.count(number, claims_count, |_| true).voices >= self.rules.quorum;
        let zones = self.probers.iter().filter_map(|prober| prober.zone).map(Group::Zone);
        let groups: BTreeSet<Group> =
            zones.chain([Group::Everyone]).chain(subject.accusers.iter().copied()).collect_set();
        let votes_down = |group: Group| {
            let quorum = if group == Group::Everyone { self.rules.quorum } else { self.rules.zone_quorum };
            let count = self.count(number, claims_count, |prober| group.has(prober));
            let agrees = count.missing >= quorum && count.missing > self.rules.outweigh * count.reaching;
            let keeps_down_vote = count.reaching == 0 && subject.accusers.contains(&group);
            let pair_agrees = group == Group::Everyone && self.pair_agrees(number, claims_count, count);
            (has_enough_votes && agrees || pair_agrees || keeps_down_vote).then_some((group, count))
        };
        groups.into_iter().filter_map(votes_down).collect()
    }

    /// Whether there are only two votes and both say that the server is unreachable. No third prober can contradict
    /// them, so they must prove that their own networks work by reaching each other (MH-16).
    fn pair_agrees(&self, number: usize, claims_count: &[bool], count: Count) -> bool {
        if (count.voices, count.missing, count.reaching) != (PAIR, PAIR, 0) || self.rules.probers_min() > PAIR {
            return false;
        }
        let claim = |(prober, opinion): &(usize, Opinion)| {
            let domain =
                self.probers[*prober].domain.filter(|domain| !self.subjects[number].related.contains(domain))?;
            (claims_count[*prober] && *opinion == Opinion::Missed).then_some((*prober, domain))
        };
        let claims = || self.about[number].iter().filter_map(claim);
        claims().any(|(one, own)| {
            claims().any(|(other, domain)| own < domain && self.reaches(one, other) && self.reaches(other, one))
        })
    }

    /// Whether one prober reaches another's host. A session counts only if there are no probes, because a firewall may
    /// allow the session and drop every probe.
    fn reaches(&self, from: usize, to: usize) -> bool {
        let one = &self.probers[from];
        let other = &self.probers[to];
        one.hosts.get(&to).copied().unwrap_or_else(|| one.sessions.contains(&to) || other.sessions.contains(&from))
    }
}

#[cfg(test)]
mod tests;
