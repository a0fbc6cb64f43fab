//! Writes the sentence that explains a server's verdict or mark (MH-24, MH-25).

use postroad_core::collect::StableSort;

use super::{Judge, LastVote, ballot::VoteIndex, memory::ProbeMemory};
use crate::{
    health::{
        limits::EVIDENCE_BYTES_MAX,
        server::{NO_GOOD_ADDRESS, ServerRecord},
        view::ProbeError,
    },
    id::{Name, NodeId},
    printable::some,
    vote::{Count, Doubt, Finding, Group, Opinion, Verdict},
};

/// Summarizes the votes on a server.
pub(super) fn summarize_votes(
    judge: &Judge,
    last: &LastVote,
    name: &Name,
    record: &ServerRecord,
    finding: &Finding,
    numbers: &VoteIndex<'_>,
) -> String {
    let opinions = last.opinions.get(name);
    let nodes_with = |wanted: fn(Opinion) -> bool| -> Vec<NodeId> {
        opinions.into_iter().flatten().filter(|(_, opinion)| wanted(**opinion)).map(|(node, _)| *node).collect()
    };
    let missing = nodes_with(|opinion| opinion == Opinion::Missed);
    let reaching = some(nodes_with(Opinion::is_reached).into_iter().map(|node| judge.agreed.name(node)));
    let with_errors = |nodes: &[NodeId]| judge.with_errors(nodes, name);
    let is_back = finding.verdict.is_none() && record.verdict.is_some() && !reaching.is_empty();
    let mut parts = match finding.verdict {
        None if is_back => {
            let still = (!missing.is_empty()).then(|| format!("not yet by {}", with_errors(&missing)));
            [format!("reached again by {reaching}")].into_iter().chain(still).collect()
        }
        Some(Verdict::Unavailable) => {
            let node = record.spec.node.map_or_default(|node| with_errors(&[node]));
            vec![format!("its own node finds the service down: {node}")]
        }
        Some(Verdict::Unreachable) if finding.by_address => {
            let describe_group = |(group, count): &(Group, Count)| {
                describe_zone_votes(numbers.group_name(*group).as_ref(), count) + " at one of them"
            };
            [NO_GOOD_ADDRESS.to_owned()].into_iter().chain(finding.accusers.iter().map(describe_group)).collect()
        }
        Some(Verdict::Unreachable) => {
            // If all probers agree, listing each zone adds nothing.
            let everyone = finding.accusers.iter().find(|(group, _)| *group == Group::Everyone);
            let accusers = everyone.map_or(&finding.accusers[..], core::slice::from_ref);
            let mut parts: Vec<String> = accusers
                .iter()
                .map(|(group, count)| describe_zone_votes(numbers.group_name(*group).as_ref(), count))
                .collect();
            if !missing.is_empty() {
                parts.push(with_errors(&missing));
            }
            parts
        }
        Some(Verdict::Blocked) => {
            let checkers: Vec<NodeId> = missing.iter().copied().filter(|node| judge.agreed.is_checker(*node)).collect();
            vec![format!("a checker does not reach it: {}", with_errors(&checkers))]
        }
        None if missing.is_empty() => Vec::new(),
        None => vec![format!("too few to judge do not reach it: {}", with_errors(&missing))],
    };
    if finding.verdict.is_none() {
        let bad = last.bad_addresses.get(name).map(|bad| some(bad.keys().map(ToString::to_string)));
        parts.extend(bad.map(|bad| format!("probers do not reach its address {bad}")));
        let lossy = |node: &NodeId| judge.probes(*node, name).is_some_and(ProbeMemory::is_lossy);
        let lossy: Vec<NodeId> = nodes_with(|opinion| opinion != Opinion::Missed).into_iter().filter(lossy).collect();
        if !lossy.is_empty() {
            parts.push(format!("probes often fail from {}", some(lossy.iter().map(|node| judge.agreed.name(*node)))));
        }
    }
    if !reaching.is_empty() && !finding.by_address && !is_back {
        parts.push(format!("reached by {reaching}"));
    }
    let doubted = last.discarded.iter().filter(|(node, _)| missing.contains(node));
    parts.extend(
        doubted.map(|(node, doubt)| format!("not counted: {}, {}", judge.agreed.name(*node), describe(*doubt))),
    );
    let text = if parts.is_empty() { "nobody has reported on it lately".to_owned() } else { parts.join("; ") };
    cut(&text)
}

fn cut(text: &str) -> String {
    text.char_indices().take_while(|(offset, _)| *offset < EVIDENCE_BYTES_MAX - 4).map(|(_, ch)| ch).collect()
}

fn describe_zone_votes(zone: Option<&Name>, count: &Count) -> String {
    let Count { voices, missing, .. } = count;
    let place = zone.map_or_else(String::new, |zone| format!(" in {zone}"));
    format!("{missing} of {voices} independent probers{place} do not reach it")
}

/// Why a prober's claims do not count.
#[must_use]
pub fn describe(doubt: Doubt) -> String {
    match doubt {
        Doubt::Late => "whose own probes are late".to_owned(),
        Doubt::LinksDomains => "which shares its host, power or network with several others".to_owned(),
        Doubt::Contradicted { missed, reached } => {
            format!("which alone misses {missed} servers and reaches {reached}")
        }
        Doubt::CheckerMissesHalf => "which misses half of all servers".to_owned(),
    }
}

impl Judge {
    /// Returns a node's last reported probes of a server.
    #[must_use]
    pub fn probes(&self, node: NodeId, server: &Name) -> Option<&ProbeMemory> {
        self.probers.get(&node)?.probes.get(server)
    }

    /// Lists probers grouped by error, with each error shown once after its group.
    fn with_errors(&self, nodes: &[NodeId], server: &Name) -> String {
        let mut by_error = std::collections::BTreeMap::<String, Vec<String>>::new();
        for node in nodes {
            let error = match self.probes(*node, server).map(|probes| &probes.last) {
                Some(Err(ProbeError { step, detail })) => format!(" ({}: {detail})", step.as_str()),
                _ => String::new(),
            };
            by_error.entry(error).or_default().push(self.agreed.name(*node));
        }
        let mut groups = Vec::from_iter(by_error);
        groups.stable_sort_by_key(|(_, names)| core::cmp::Reverse(names.len()));
        let groups: Vec<String> = groups.iter().map(|(error, names)| some(names) + error).collect();
        groups.join(", ")
    }
}
