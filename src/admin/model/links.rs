//! The model for the Links page: each link's state and traffic, derived from the reports of the nodes at its ends.
//!
//! - [`report`]: one node's report

pub mod report;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_cluster::{
    id::{LinkId, NodeId},
    printable::some,
};
use postroad_core::collect::StableSort;
use serde::{Deserialize, Serialize};

use self::report::{End, LinkReport, Path};
use super::{
    answers::{Answers, Condition, Excerpt},
    query::Query,
};

/// The default number of links per page.
const LIMIT: usize = 100;

/// How many causes the page lists. The rest only appear in their rows.
const CAUSES_MAX: usize = 8;

/// How long a new link has to establish its first circuit and registration. `status` uses the same value.
const SETTLED: Duration = Duration::from_secs(10);

/// A link's configuration. A node that is not a control node only knows the address of its own end.
#[derive(Clone, Debug)]
pub struct Definition<'a> {
    pub id: LinkId,
    pub name: &'a str,
    pub consumers: Vec<(NodeId, Option<&'a str>)>,
    pub target: (NodeId, Option<&'a str>),
    /// How long ago it was added.
    pub age: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Links {
    #[serde(flatten)]
    pub excerpt: Excerpt,
    /// The distinct reasons why links are not ok, worst first. Filters do not apply to them.
    pub causes: Vec<Cause>,
    /// Sorted by state with the worst first, then by whether they have connections, then by name.
    pub links: Vec<Link>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// The worst state among the affected links.
    pub state: Condition,
    pub why: String,
    /// The number of affected links.
    pub links: usize,
    /// The first few of their names, formatted for display.
    pub names: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub name: String,
    pub from: Vec<Endpoint>,
    pub to: Endpoint,
    pub state: Condition,
    /// The number of open connections, or `None` if the relevant nodes have not reported.
    pub connections: Option<u64>,
    /// The throughput. It is also `None` until the nodes have been polled twice.
    pub rate: Option<Rate>,
    /// The relays that carry its open connections, or if there are none, the relays that would carry a new connection.
    pub relays: Vec<String>,
    /// The problem, or for a healthy link, its round-trip time and the number of relays that could take over.
    pub why: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub node: String,
    pub address: Option<String>,
}

/// Throughput in bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    pub to_target: u64,
    pub from_target: u64,
}

/// Builds the page for a query.
pub fn links(definitions: &[Definition<'_>], responses: &Answers<LinkReport>, query: &Query) -> Links {
    let assess = |link| {
        let seen = LinkReports { link, answers: responses };
        let (state, why) = seen.state();
        RankedLink { is_idle: seen.connections().unwrap_or(0) == 0, seen, state, why }
    };
    let mut all: Vec<RankedLink<'_>> = definitions.iter().map(assess).collect();
    all.stable_sort_by_key(|assessed| (assessed.state, assessed.is_idle, assessed.seen.link.name));
    let causes = causes(&all);
    let excerpt =
        Excerpt::take(&mut all, query, LIMIT, |assessed| assessed.state, |assessed, text| assessed.seen.has_text(text));
    Links { excerpt, causes, links: all.into_iter().map(RankedLink::row).collect() }
}

fn causes(all: &[RankedLink<'_>]) -> Vec<Cause> {
    let mut by_cause = BTreeMap::<&str, (Condition, Vec<&str>)>::new();
    for assessed in all {
        if let Some(why) = &assessed.why {
            by_cause.entry(why).or_insert((assessed.state, Vec::new())).1.push(assessed.seen.link.name);
        }
    }
    let mut causes = Vec::from_iter(by_cause);
    causes.stable_sort_by_key(|(_, (state, names))| (*state, Reverse(names.len())));
    let causes = causes.into_iter().take(CAUSES_MAX);
    causes
        .map(|(why, (state, names))| Cause { state, why: why.to_owned(), links: names.len(), names: some(names) })
        .collect()
}

/// A link and its sort keys. Only the links on the current page are turned into rows.
struct RankedLink<'a> {
    seen: LinkReports<'a>,
    state: Condition,
    why: Option<String>,
    is_idle: bool,
}

impl RankedLink<'_> {
    fn row(self) -> Link {
        let LinkReports { link, answers } = self.seen;
        let endpoint = |(node, address): (NodeId, Option<&str>)| Endpoint {
            node: answers.name(node),
            address: address.map(str::to_owned),
        };
        Link {
            name: link.name.to_owned(),
            from: link.consumers.iter().copied().map(endpoint).collect(),
            to: endpoint(link.target),
            state: self.state,
            connections: self.seen.connections(),
            rate: self.seen.rate(),
            relays: self.seen.relays().into_iter().map(str::to_owned).collect(),
            why: self.why.or_else(|| self.seen.weakest_path().map(Path::describe)).unwrap_or_default(),
        }
    }
}

/// A link together with the nodes' reports. Only reports from the link's own ends are used.
#[derive(Clone, Copy)]
struct LinkReports<'a> {
    link: &'a Definition<'a>,
    answers: &'a Answers<LinkReport>,
}

impl<'a> LinkReports<'a> {
    /// The consumers that need a path. An ingress on the target node does not.
    fn consumers(self) -> impl Iterator<Item = NodeId> {
        self.link.consumers.iter().map(|(node, _)| *node).filter(move |node| *node != self.link.target.0)
    }

    fn end(self, node: NodeId) -> Option<&'a End> {
        self.answers.report(node)?.end(self.link.id)
    }

    /// The circuits between a consumer and the target. A report from either end is enough to show that they work.
    fn path(self, consumer: NodeId) -> Option<&'a Path> {
        let reported = |from, to| self.answers.report(from)?.path(to);
        reported(consumer, self.link.target.0).or_else(|| reported(self.link.target.0, consumer))
    }

    /// The state, and its cause unless it is ok.
    fn state(self) -> (Condition, Option<String>) {
        if let Some(why) = self.target_fault() {
            return (Condition::Failing, Some(why));
        }
        let mut faults: Vec<String> =
            self.link.consumers.iter().filter_map(|consumer| self.consumer_fault(*consumer)).collect();
        if !faults.is_empty() {
            let state =
                if faults.len() == self.link.consumers.len() { Condition::Failing } else { Condition::Degraded };
            faults.dedup();
            return (state, Some(some(faults)));
        }
        let ends = || [self.link.target.0].into_iter().chain(self.consumers());
        if let Some(gap) = ends().find_map(|node| self.answers.gap(node)) {
            return (Condition::Unknown, Some(gap));
        }
        if let Some(node) = ends().find(|node| self.end(*node).is_none()) {
            return (Condition::Pending, Some(format!("{} has not applied the link yet", self.answers.name(node))));
        }
        if self.is_unregistered() || self.consumers().any(|node| self.path(node).is_none()) {
            return (Condition::Pending, Some("the link is new, and its nodes are still connecting".to_owned()));
        }
        (Condition::Ok, None)
    }

    fn is_new(self) -> bool {
        self.link.age.is_some_and(|age| age < SETTLED)
    }

    fn is_unregistered(self) -> bool {
        self.end(self.link.target.0).is_some_and(|end| end.is_unregistered)
    }

    fn target_fault(self) -> Option<String> {
        let node = self.link.target.0;
        if let Some(reason) = &self.end(node)?.failure {
            return Some(format!("{} cannot reach the target: {reason}", self.answers.name(node)));
        }
        (self.is_unregistered() && !self.is_new())
            .then(|| format!("{} has not registered the link with any relay", self.answers.name(node)))
    }

    fn consumer_fault(self, (consumer, address): (NodeId, Option<&str>)) -> Option<String> {
        let target = self.link.target.0;
        let name = |node| self.answers.name(node);
        if let Some(reason) = self.end(consumer).and_then(|end| end.failure.as_ref()) {
            return Some(format!("{} cannot listen on {}: {reason}", name(consumer), address.unwrap_or("its address")));
        }
        let is_reported = self.end(consumer).or_else(|| self.end(target)).is_some();
        if !is_reported || consumer == target || self.is_new() || self.path(consumer).is_some() {
            return None;
        }
        Some(match [target, consumer].into_iter().find(|node| self.answers.is_silent(*node)) {
            Some(node) => format!("{} is unreachable, and no relay carries a circuit to it", name(node)),
            None => format!("no relay carries a circuit between {} and {}", name(consumer), name(target)),
        })
    }

    /// The ends that together count every connection exactly once: the target's end, or failing that, all consumers'
    /// ends.
    fn counted_ends(self) -> Option<Vec<(NodeId, &'a End)>> {
        let with_end = |node| Some((node, self.end(node)?));
        with_end(self.link.target.0).map(|end| vec![end]).or_else(|| self.consumers().map(with_end).collect())
    }

    fn connections(self) -> Option<u64> {
        Some(self.counted_ends()?.iter().fold(0, |sum: u64, (_, end)| sum.saturating_add(end.connections)))
    }

    fn rate(self) -> Option<Rate> {
        self.counted_ends()?.into_iter().try_fold(Rate::default(), |sum, (node, end)| {
            let (to, from) =
                if node == self.link.target.0 { (end.receives, end.sends) } else { (end.sends, end.receives) };
            let to_target = sum.to_target.saturating_add(to);
            let from_target = sum.from_target.saturating_add(from);
            self.answers.report(node)?.has_rates.then_some(Rate { to_target, from_target })
        })
    }

    fn relays(self) -> BTreeSet<&'a str> {
        let ends = self.counted_ends().unwrap_or_default();
        let used: BTreeSet<&str> = ends.into_iter().flat_map(|(_, end)| &end.relays).map(String::as_str).collect();
        if !used.is_empty() {
            return used;
        }
        self.consumers().filter_map(|node| self.path(node)).flat_map(|path| &path.relays).map(String::as_str).collect()
    }

    /// The path of the consumer that has the fewest spare relays.
    fn weakest_path(self) -> Option<&'a Path> {
        self.consumers().filter_map(|node| self.path(node)).min_by_key(|path| path.spare_relays)
    }

    /// Whether the link's name, nodes, addresses or relays contain the text.
    fn has_text(self, text: &str) -> bool {
        let end_matches = |(node, address): &(NodeId, Option<&str>)| {
            self.answers.names.get(node).is_some_and(|name| name.contains(text))
                || address.is_some_and(|address| address.to_lowercase().contains(text))
        };
        self.link.name.contains(text)
            || self.link.consumers.iter().chain([&self.link.target]).any(end_matches)
            || self.relays().iter().any(|relay| relay.contains(text))
    }
}

#[cfg(test)]
mod tests;
