//! The model for the Trace page: the steps of one request across all nodes, in chronological order, each with its
//! cause.

use std::collections::{BTreeMap, BTreeSet};

use postroad_actors::trace;
use postroad_cluster::limits::{TRACE_PAGE_STEPS_MAX, TRACE_SHOWN_MAX};
use postroad_core::{collect::StableSort, time::WallTime, trace::TraceId};
use postroad_host::output::format::{self, microseconds};
use postroad_runtime::{clock_offset, inspect::JournalEntryView};
use serde::{Deserialize, Serialize};

use super::actor::name;

/// The clock skew that is tolerated when linking a step to its cause on another node, in microseconds.
const SKEW_US: u64 = 5_000;

/// One step: an actor's turn for one message, or work that a node does outside its actors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceSpan {
    pub node: String,
    /// The actor's path, or `api` or `group` for other work.
    pub place: String,
    /// The number of the actor's event.
    pub event: Option<u64>,
    /// The kind of the message or of the work.
    pub kind: String,
    /// The sender of the message, or the requester of the work.
    pub sender: String,
    /// The start time on the node's wall clock, as a Unix time in microseconds.
    pub began_us: u64,
    /// The start time relative to when the trace's first message was sent, in microseconds.
    pub after_us: u64,
    /// How long the message waited before it was handled, in microseconds.
    pub waited_us: u64,
    /// The duration in microseconds, or `None` if the step is still running or failed.
    pub took_us: Option<u64>,
    /// Its result: the names of effects, or the outcome.
    pub effects: Vec<String>,
    /// Why it failed, if it did.
    pub failure: Option<String>,
    /// The index of the step that caused this step, if known.
    pub cause: Option<usize>,
    /// `place` with the name of a node or a link instead of its ID, if it contains one.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place_name: Option<String>,
    /// The same for `sender`.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender_name: Option<String>,
}

/// The name of the node or link whose ID ends an actor's path. `names` maps `n3` to a node's name, and `link-7` to a
/// link's name.
pub(crate) fn subject_of(path: &str, names: &BTreeMap<String, String>) -> Option<String> {
    let (supervisor, id) = path.rsplit_once('/')?;
    let name = match supervisor {
        "node/links" => names.get(id),
        "node/peers" => names.get(&format!("n{}", id.strip_prefix("peer-")?)),
        "node/sessions" => names.get(&format!("n{}", id.strip_prefix("relay-")?)),
        _ => None,
    };
    name.cloned()
}

/// Replaces the last segment of an actor's path if it is an ID with a known name.
fn named_path(path: &str, names: &BTreeMap<String, String>) -> Option<String> {
    let (supervisor, _) = path.rsplit_once('/')?;
    Some(format!("{supervisor}/{}", subject_of(path, names)?))
}

impl TraceSpan {
    /// The actor as it is shown.
    pub(crate) fn shown_place(&self) -> &str {
        self.place_name.as_deref().unwrap_or(&self.place)
    }

    pub(crate) fn shown_sender(&self) -> &str {
        self.sender_name.as_deref().unwrap_or(&self.sender)
    }

    /// Adds the names that are still missing. The paths are kept, because they identify the actors.
    pub(crate) fn add_names(&mut self, names: &BTreeMap<String, String>) {
        if self.place_name.is_none() {
            self.place_name = named_path(&self.place, names);
        }
        if self.sender_name.is_none() {
            self.sender_name = named_path(&self.sender, names);
        }
    }

    fn sent_us(&self) -> u64 {
        self.began_us.saturating_sub(self.waited_us)
    }

    /// Whether this step proposes a log entry. The Raft group's only other steps apply entries, and come from the log.
    fn is_proposal(&self) -> bool {
        self.place == "group" && self.sender != "log"
    }

    /// The sort key for chronological order.
    fn order(&self) -> (u64, &str, &str, Option<u64>) {
        (self.began_us, &self.node, &self.place, self.event)
    }

    fn ended_us(&self) -> u64 {
        self.began_us.saturating_add(self.took_us.unwrap_or(0))
    }
}

/// The steps of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTrace {
    pub steps: Vec<TraceSpan>,
    /// Whether the list was truncated.
    pub cut: bool,
}

/// A node that did not respond.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreachableNode {
    pub node: String,
    pub reason: String,
}

/// The model for the Trace page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    pub id: TraceId,
    /// When the page was built.
    pub now: WallTime,
    /// When its first message was sent.
    pub began: Option<WallTime>,
    /// The time from then until the end of the last step, in microseconds.
    pub duration_us: u64,
    /// The steps in chronological order.
    pub steps: Vec<TraceSpan>,
    /// The number of nodes that were queried.
    pub asked: usize,
    /// The nodes that have steps, in the order of their first step.
    pub nodes: Vec<String>,
    /// The nodes that did not respond, whose steps are missing.
    pub silent: Vec<UnreachableNode>,
    /// The nodes whose steps were truncated.
    pub cut: Vec<String>,
}

impl Trace {
    /// Truncates the page to its limits. It may come from another node, and the drawing code compares steps pairwise.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        self.steps.truncate(TRACE_PAGE_STEPS_MAX);
        for names in [&mut self.nodes, &mut self.cut] {
            names.truncate(TRACE_PAGE_STEPS_MAX);
        }
        let shown = self.steps.len();
        for step in &mut self.steps {
            step.cause = step.cause.filter(|cause| *cause < shown);
        }
        self
    }

    /// A one-line summary.
    pub fn describe(&self) -> String {
        let Some(began) = self.began else { return format!("{} nodes were queried", self.asked) };
        let nodes = self.nodes.len();
        format!(
            "{} steps on {nodes} {} in {}, started {}",
            format::count(self.steps.len() as u64),
            if nodes == 1 { "node" } else { "nodes" },
            microseconds(self.duration_us),
            format::relative_time(began, self.now)
        )
    }
}

/// Builds one node's spans for a trace from its actors' turns and its other steps.
pub fn part(
    node: &str,
    turns: &[(std::sync::Arc<str>, JournalEntryView)],
    steps: &[trace::TraceSpan],
    times: &clock_offset::ClockOffset,
    max: usize,
) -> NodeTrace {
    let wall = |now_ns: u64| times.wall_us(postroad_core::time::MonotonicTime(now_ns)).unwrap_or_default();
    let turns = turns.iter().map(|(path, turn)| TraceSpan {
        node: node.to_owned(),
        place: path.to_string(),
        event: Some(turn.number),
        kind: turn.kind.clone(),
        sender: turn.sender.clone(),
        began_us: wall(turn.now_ns),
        after_us: 0,
        waited_us: turn.waited_ns / 1_000,
        took_us: turn.took_ns.map(|ns| ns / 1_000),
        effects: turn.effects.iter().map(name).collect(),
        failure: turn.failure.clone(),
        cause: None,
        place_name: None,
        sender_name: None,
    });
    let own = steps.iter().map(|step| TraceSpan {
        node: node.to_owned(),
        place: step.place.to_owned(),
        event: None,
        kind: step.kind.clone(),
        sender: step.by.to_string(),
        began_us: wall(step.at.0),
        after_us: 0,
        waited_us: 0,
        took_us: Some(step.took.as_micros() as u64),
        effects: vec![step.outcome.clone()],
        failure: step.failed.then(|| step.outcome.clone()),
        cause: None,
        place_name: None,
        sender_name: None,
    });
    let mut steps: Vec<TraceSpan> = turns.chain(own).collect();
    steps.stable_sort_by(|one, other| one.order().cmp(&other.order()));
    let cut = steps.len() > max;
    steps.truncate(max);
    NodeTrace { steps, cut }
}

/// Truncates a node's response and attributes every step to that node, because the node may be compromised.
fn checked(node: &str, mut part: NodeTrace) -> NodeTrace {
    part.cut |= part.steps.len() > TRACE_SHOWN_MAX;
    part.steps.truncate(TRACE_SHOWN_MAX);
    for step in &mut part.steps {
        node.clone_into(&mut step.node);
    }
    part
}

/// Merges the spans from all nodes into a trace. `names` maps sender IDs such as `n3` to node names.
pub fn trace(
    id: TraceId,
    now: WallTime,
    parts: Vec<(String, NodeTrace)>,
    silent: Vec<UnreachableNode>,
    names: &BTreeMap<String, String>,
) -> Trace {
    let asked = parts.len() + silent.len();
    let parts: Vec<_> = parts.into_iter().map(|(node, part)| (checked(&node, part), node)).collect();
    let mut cut: BTreeSet<String> = parts.iter().filter(|(part, _)| part.cut).map(|(_, node)| node.clone()).collect();
    let mut steps: Vec<TraceSpan> = parts.into_iter().flat_map(|(part, _)| part.steps).collect();
    for step in &mut steps {
        if let Some(name) = names.get(&step.sender) {
            step.sender.clone_from(name);
        }
        step.add_names(names);
    }
    steps.stable_sort_by(|one, other| one.order().cmp(&other.order()));
    cut.extend(steps.drain(steps.len().min(TRACE_PAGE_STEPS_MAX)..).map(|step| step.node));
    let first = steps.iter().map(TraceSpan::sent_us).min();
    let last = steps.iter().map(TraceSpan::ended_us).max();
    let causes = Causes::new(&steps).all();
    for (step, cause) in steps.iter_mut().zip(causes) {
        step.after_us = step.began_us - first.unwrap_or_default().min(step.began_us);
        step.cause = cause;
    }
    let mut nodes: Vec<String> = Vec::new();
    for step in &steps {
        if !nodes.contains(&step.node) {
            nodes.push(step.node.clone());
        }
    }
    Trace {
        id,
        now,
        began: first.map(|us| WallTime(us / 1_000)),
        duration_us: last.unwrap_or_default() - first.unwrap_or_default().min(last.unwrap_or_default()),
        steps,
        asked,
        nodes,
        silent,
        cut: cut.into_iter().collect(),
    }
}

/// An index of the chronological steps by sender. Comparing every pair of steps would take seconds in a large cluster.
struct Causes<'a> {
    steps: &'a [TraceSpan],
    by_place: BTreeMap<(&'a str, &'a str), Vec<usize>>,
    by_node: BTreeMap<&'a str, Vec<usize>>,
    proposals: Vec<usize>,
}

impl<'a> Causes<'a> {
    fn new(steps: &'a [TraceSpan]) -> Self {
        let mut causes = Self { steps, by_place: BTreeMap::new(), by_node: BTreeMap::new(), proposals: Vec::new() };
        for (index, step) in steps.iter().enumerate() {
            causes.by_place.entry((&step.node, &step.place)).or_default().push(index);
            causes.by_node.entry(&step.node).or_default().push(index);
            if step.is_proposal() {
                causes.proposals.push(index);
            }
        }
        causes
    }

    fn all(&self) -> Vec<Option<usize>> {
        (0..self.steps.len()).map(|at| self.cause(at)).collect()
    }

    /// The cause of the step at `at`: the sender's last step before the message was sent.
    fn cause(&self, at: usize) -> Option<usize> {
        let step = &self.steps[at];
        let last = |among: &[usize], slack: u64| {
            let until = step.sent_us().saturating_add(slack);
            let before = among.partition_point(|other| self.steps[*other].began_us <= until);
            among[..before].iter().rev().copied().find(|other| *other != at)
        };
        let own = || last(self.by_place.get(&(&*step.node, &*step.sender))?, 0);
        let remote = || last(self.by_node.get(&*step.sender).filter(|_| step.sender != step.node)?, SKEW_US);
        // The cause of a committed entry is its proposal.
        let agreed = || last(&self.proposals, SKEW_US).filter(|_| step.sender == "log");
        own().or_else(remote).or_else(agreed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(node: &str, place: &str, sender: &str, began_us: u64, waited_us: u64, took_us: u64) -> TraceSpan {
        TraceSpan {
            node: node.into(),
            place: place.into(),
            event: None,
            kind: if place == "group" && sender == "api" { "propose link_add".into() } else { "x".into() },
            sender: sender.into(),
            began_us,
            after_us: 0,
            waited_us,
            took_us: Some(took_us),
            effects: Vec::new(),
            failure: None,
            cause: None,
            place_name: None,
            sender_name: None,
        }
    }

    #[test]
    fn merges_node_traces_into_one_timeline_with_causes() {
        let one = NodeTrace {
            steps: vec![
                step("ams", "api", "this host", 1_000_100, 0, 5_000),
                step("ams", "group", "api", 1_000_200, 0, 4_000),
                step("ams", "group", "log", 1_003_000, 0, 0),
            ],
            cut: false,
        };
        let two = NodeTrace {
            steps: vec![
                step("web", "node/links", "node/self", 1_005_500, 100, 50),
                step("web", "node/self", "n1", 1_005_000, 30, 600),
            ],
            cut: true,
        };
        let unreachable = vec![UnreachableNode { node: "par".into(), reason: "no answer".into() }];
        let names = BTreeMap::from([("n1".to_owned(), "ams".to_owned())]);
        let parts = vec![("web".to_owned(), two), ("ams".to_owned(), one), ("db".to_owned(), NodeTrace::default())];
        let page = trace(TraceId::unsampled(1), WallTime(2_000), parts, unreachable, &names);
        let actual: Vec<_> =
            page.steps.iter().map(|step| (&*step.node, &*step.place, step.after_us, step.cause)).collect();
        assert_eq!(
            actual,
            [
                ("ams", "api", 0, None),
                ("ams", "group", 100, Some(0)),
                ("ams", "group", 2_900, Some(1)),
                ("web", "node/self", 4_900, Some(2)),
                ("web", "node/links", 5_400, Some(3)),
            ]
        );
        assert_eq!((page.began, page.duration_us), (Some(WallTime(1_000)), 5_500));
        assert_eq!((page.asked, page.nodes), (4, vec!["ams".to_owned(), "web".to_owned()]));
        assert_eq!((page.silent.len(), page.cut), (1, vec!["web".to_owned()]));
        let nothing = trace(TraceId::unsampled(2), WallTime(2_000), Vec::new(), Vec::new(), &names);
        assert_eq!((nothing.began, nothing.duration_us, nothing.steps.len()), (None, 0, 0));
    }

    #[test]
    fn actors_are_shown_by_name_and_keep_their_paths() {
        let names = BTreeMap::from([("n2", "web"), ("link-9223372081951932417", "shop")]);
        let names = names.into_iter().map(|(id, name)| (id.to_owned(), name.to_owned())).collect();
        for (path, shown) in [
            ("node/peers/peer-2", "node/peers/web"),
            ("node/sessions/relay-2", "node/sessions/web"),
            ("node/links/link-9223372081951932417", "node/links/shop"),
            ("node/peers/peer-3", "node/peers/peer-3"),
            ("node/voters/peer-2", "node/voters/peer-2"),
        ] {
            let part = NodeTrace { steps: vec![step("ams", path, path, 1_000, 0, 5)], cut: false };
            let page = trace(TraceId::sampled(1), WallTime(2_000), vec![("ams".to_owned(), part)], Vec::new(), &names);
            let named = &page.steps[0];
            assert_eq!((named.shown_place(), named.shown_sender(), &*named.place), (shown, shown, path));
        }
    }

    // A compromised node sends too many steps, with other nodes' names and arbitrary times.
    #[test]
    fn node_trace_is_attributed_to_sender_and_bounded() {
        let forged = |at: u64| step("ams", "api", "nobody", u64::MAX - at, at, u64::MAX);
        let part = NodeTrace { steps: (0..=TRACE_SHOWN_MAX as u64).map(forged).collect(), cut: false };
        let honest = NodeTrace { steps: vec![step("ams", "api", "this host", 1_000, 0, 50)], cut: false };
        let parts = vec![("bad".to_owned(), part.clone()), ("ams".to_owned(), honest)];
        let page = trace(TraceId::unsampled(1), WallTime(2_000), parts, Vec::new(), &BTreeMap::new());
        let steps_on = |node: &str| page.steps.iter().filter(|step| step.node == node).count();
        assert_eq!((steps_on("bad"), steps_on("ams")), (TRACE_SHOWN_MAX, 1));
        assert_eq!((page.cut.clone(), page.duration_us), (vec!["bad".to_owned()], u64::MAX - 1_000));
        let many = (0..20).map(|node| (format!("n{node}"), part.clone())).collect();
        let page = trace(TraceId::unsampled(1), WallTime(2_000), many, Vec::new(), &BTreeMap::new());
        assert_eq!((page.steps.len(), page.cut.len()), (TRACE_PAGE_STEPS_MAX, 20));
        let mut page = page;
        page.steps.extend(part.steps);
        page.steps[0].cause = Some(TRACE_PAGE_STEPS_MAX);
        let shown = page.bounded();
        assert_eq!((shown.steps.len(), shown.steps[0].cause), (TRACE_PAGE_STEPS_MAX, None));
    }
}
