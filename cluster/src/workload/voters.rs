//! Chooses the relays that vote on a lease or on spares. A majority of the voters should survive the loss of any single
//! failure domain, and the loss of all control nodes.

use core::cmp::Reverse;

use super::limits::{VOTERS_MAX, VOTERS_MIN};
use crate::{
    failure_domain::{FailureDomain, Independence},
    id::{Name, NodeId},
};

/// A relay that could vote.
#[derive(Clone, Copy, Debug)]
pub(super) struct Relay<'a> {
    pub(super) id: NodeId,
    pub(super) domain: &'a FailureDomain,
    /// Whether it is a control node, or shares a host with one.
    pub(super) is_on_control: bool,
}

/// The quality of a voter set. A lower rank is better, and the fields are in order of precedence.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// Whether the loss of one host, one power supply, or one network, respectively, would leave no majority.
    single_points: [bool; 3],
    /// How many more voters may fail while the control nodes are down. `None` means that no majority would be left.
    margin_without_control: Reverse<Option<usize>>,
    count: Reverse<usize>,
    on_control: usize,
}

pub(super) fn rank(voters: &[Relay<'_>]) -> Rank {
    let on_control = voters.iter().filter(|voter| voter.is_on_control).count();
    Rank {
        single_points: [
            has_single_point(voters, |domain| domain.host.as_ref()),
            has_single_point(voters, |domain| domain.power.as_ref()),
            has_single_point(voters, |domain| domain.network.as_ref()),
        ],
        margin_without_control: Reverse((voters.len() - on_control).checked_sub(majority(voters.len()))),
        count: Reverse(voters.len()),
        on_control,
    }
}

pub(super) const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

fn has_single_point(voters: &[Relay<'_>], part: fn(&FailureDomain) -> Option<&Name>) -> bool {
    voters.iter().filter_map(|voter| part(voter.domain)).any(|lost| {
        let left = voters.iter().filter(|voter| part(voter.domain) != Some(lost));
        left.count() < majority(voters.len())
    })
}

/// The best three or five voters among these relays, or all of them if there are fewer than three.
///
/// This function runs when log entries are applied, so changing its results requires a new format level.
pub(super) fn choose<'a>(relays: &[Relay<'a>]) -> Vec<Relay<'a>> {
    let spread = pick(relays, |relay, shared| (shared, usize::from(relay.is_on_control)));
    let off_control = pick(relays, |relay, shared| (usize::from(relay.is_on_control), shared));
    let mut choices = Vec::new();
    for order in [&spread, &off_control] {
        choices.extend(order.get(..VOTERS_MIN));
        choices.extend(order.get(..VOTERS_MAX));
    }
    choices.into_iter().min_by_key(|voters| rank(voters)).unwrap_or(relays).to_vec()
}

/// The initial voters of a lease below format level 4, where control nodes from earlier releases apply the same log.
pub(super) fn choose_below_level_4<'a>(relays: &[Relay<'a>]) -> Vec<Relay<'a>> {
    let mut chosen = pick(relays, |_, shared| (shared, 0));
    if chosen.len() < VOTERS_MAX {
        chosen.truncate(VOTERS_MIN);
    }
    chosen
}

/// Whether the current voters are as good as the `best` voters. Having fewer voters on control nodes counts as an
/// improvement only if it helps the majority survive the loss of the control nodes.
pub(super) fn are_as_good(present: &[Relay<'_>], best: &[Relay<'_>]) -> bool {
    let merit = |voters| Rank { on_control: 0, ..rank(voters) };
    matches!(present.len(), VOTERS_MIN | VOTERS_MAX) && merit(present) <= merit(best)
}

/// Picks up to five relays, cheapest first. `cost` receives how much a relay's failure domain overlaps with the relays
/// already picked.
fn pick<'a>(relays: &[Relay<'a>], cost: fn(&Relay<'_>, usize) -> (usize, usize)) -> Vec<Relay<'a>> {
    let mut picked: Vec<Relay<'a>> = Vec::new();
    while picked.len() < VOTERS_MAX {
        let domains: Vec<&FailureDomain> = picked.iter().map(|relay| relay.domain).collect();
        let left = relays.iter().filter(|relay| !contains(&picked, relay.id));
        let cheapest = left.min_by_key(|relay| (cost(relay, shared_with(relay.domain, &domains)), relay.id));
        let Some(cheapest) = cheapest else { break };
        picked.push(*cheapest);
    }
    picked
}

pub(super) fn contains(relays: &[Relay<'_>], node: NodeId) -> bool {
    relays.iter().any(|relay| relay.id == node)
}

pub(super) fn share_a_host(one: &FailureDomain, other: &FailureDomain) -> bool {
    one.host.is_some() && one.host == other.host
}

/// How much a node's failure domain overlaps with other failure domains.
pub(super) fn shared_with(domain: &FailureDomain, others: &[&FailureDomain]) -> usize {
    others.iter().map(|other| shared(domain, other)).sum()
}

/// How much two failure domains overlap. A shared zone counts less, because a zone fails less often than a host, and
/// not entirely.
fn shared(one: &FailureDomain, other: &FailureDomain) -> usize {
    let names = match one.independence(other) {
        Independence::Shares(names) => names.len(),
        Independence::Independent | Independence::Unconfirmed(_) => 0,
    };
    10 * names + usize::from(one.zone.is_some() && one.zone == other.zone)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates one relay per letter, where the letter identifies its host. The first relays are control nodes.
    fn chosen(hosts: &str, controls: u64, chooser: for<'a> fn(&[Relay<'a>]) -> Vec<Relay<'a>>) -> Vec<u64> {
        let domain = |host: char| FailureDomain {
            host: host.to_string().parse().ok(),
            zone: if host == 'z' { "de" } else { "nl" }.parse().ok(),
            ..FailureDomain::default()
        };
        let domains: Vec<FailureDomain> = hosts.chars().map(domain).collect();
        let relay = |(id, domain)| Relay { id: NodeId(id), domain, is_on_control: id <= controls };
        let relays: Vec<Relay<'_>> = (1..).zip(&domains).map(relay).collect();
        chooser(&relays).iter().map(|relay| relay.id.0).collect()
    }

    #[test]
    fn voters_are_on_distinct_hosts_when_possible() {
        assert_eq!(chosen("aabz", 0, choose), [1, 4, 3], "should prefer distinct zones, then distinct hosts");
        assert_eq!(chosen("aab", 0, choose), [1, 3, 2], "sharing a host is better than too few voters");
        assert_eq!(chosen("aa", 0, choose), [1, 2]);
    }

    #[test]
    fn av50_most_voters_are_off_the_control_nodes_where_the_fleet_allows_it() {
        assert_eq!(chosen("abcde", 3, choose), [4, 5, 1]);
        assert_eq!(chosen("abcdef", 3, choose), [4, 5, 6]);
        assert_eq!(chosen("abcdefg", 3, choose), [4, 5, 6, 7, 1]);
        assert_eq!(chosen("abcde", 5, choose), [1, 2, 3, 4, 5]);
        assert_eq!(chosen("abcdd", 3, choose), [4, 1, 2, 3, 5], "no single host may hold a quorum");
    }

    #[test]
    fn older_levels_keep_their_voters() {
        assert_eq!(chosen("abcdef", 3, choose_below_level_4), [1, 2, 3, 4, 5]);
        assert_eq!(chosen("aabz", 3, choose_below_level_4), [1, 4, 3]);
    }
}
