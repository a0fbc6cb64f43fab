//! Failure domains and independence: which nodes could fail together.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::Collect;
use serde::{Deserialize, Serialize};

use crate::id::Name;

/// The failure domain of a node, as configured by its operator. Nothing is inferred.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FailureDomain {
    /// The physical host.
    pub host: Option<Name>,
    /// The power supply.
    pub power: Option<Name>,
    /// The uplink, firewall and route.
    pub network: Option<Name>,
    /// The country or provider. It groups votes, but is not a failure domain.
    pub zone: Option<Name>,
}

/// What two failure domains have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Independence {
    /// All three names are given on both sides and differ.
    Independent,
    /// The parts that they share, as (kind, name).
    Shares(Vec<(&'static str, Name)>),
    /// They are not known to share anything, but these names are missing on at least one side.
    Unconfirmed(Vec<&'static str>),
}

impl FailureDomain {
    fn parts(&self) -> [(&'static str, Option<&Name>); 3] {
        [("host", self.host.as_ref()), ("power", self.power.as_ref()), ("network", self.network.as_ref())]
    }

    /// Fills in the missing names from `other`.
    #[must_use]
    pub fn or(self, other: &Self) -> Self {
        Self {
            host: self.host.or_else(|| other.host.clone()),
            power: self.power.or_else(|| other.power.clone()),
            network: self.network.or_else(|| other.network.clone()),
            zone: self.zone.or_else(|| other.zone.clone()),
        }
    }

    /// Whether two nodes fail independently (RP-3), which requires that all three names are set and differ.
    #[must_use]
    pub fn independence(&self, other: &Self) -> Independence {
        let mut shared = Vec::new();
        let mut missing = Vec::new();
        for ((kind, mine), (_, theirs)) in self.parts().into_iter().zip(other.parts()) {
            match (mine, theirs) {
                (Some(mine), Some(theirs)) if mine == theirs => shared.push((kind, mine.clone())),
                (Some(_), Some(_)) => {}
                _ => missing.push(kind),
            }
        }
        if !shared.is_empty() {
            Independence::Shares(shared)
        } else if missing.is_empty() {
            Independence::Independent
        } else {
            Independence::Unconfirmed(missing)
        }
    }

    /// Whether all three names are given.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.parts().iter().all(|(_, name)| name.is_some())
    }
}

impl Independence {
    /// Whether the two are known to be independent.
    #[must_use]
    pub fn is_independent(&self) -> bool {
        *self == Self::Independent
    }
}

impl fmt::Display for FailureDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (kind, name) in self.parts() {
            match name {
                Some(name) => write!(f, "{separator}{kind} {name}")?,
                None => write!(f, "{separator}{kind} not given")?,
            }
            separator = ", ";
        }
        self.zone.iter().try_for_each(|zone| write!(f, ", zone {zone}"))
    }
}

impl fmt::Display for Independence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Independent => f.write_str("independent"),
            Self::Shares(shared) => {
                f.write_str("share ")?;
                for (index, (kind, name)) in shared.iter().enumerate() {
                    write!(f, "{}{kind} {name}", if index == 0 { "" } else { ", " })?;
                }
                Ok(())
            }
            Self::Unconfirmed(missing) => write!(f, "unconfirmed: {} not given", missing.join(", ")),
        }
    }
}

/// Counts pairwise independent domains, chosen greedily in the given order because an exact search is exponential. The
/// order is by node ID, so that every node gets the same count.
#[must_use]
pub fn independent_count<'a>(domains: impl IntoIterator<Item = &'a FailureDomain>) -> usize {
    let mut chosen: Vec<&FailureDomain> = Vec::new();
    for domain in domains {
        if domain.is_complete() && chosen.iter().all(|other| other.independence(domain).is_independent()) {
            chosen.push(domain);
        }
    }
    chosen.len()
}

/// The group membership of a failure domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The domain's group. Domains are in the same group if they share a host, power supply or network, directly or
    /// transitively. `None` if one of the three names is missing, because it is then unknown what fails together with
    /// the domain.
    pub group: Option<usize>,
    /// The groups that share a name with this domain, including its own group.
    pub related: BTreeSet<usize>,
    /// Whether this domain is the only connection between otherwise independent domains. Because nodes declare their
    /// own domains, such a domain does not merge groups, and forms its own group instead.
    pub is_link: bool,
}

/// Groups failure domains by what they share.
#[must_use]
pub fn groups(domains: &[&FailureDomain]) -> Vec<Membership> {
    let shared = SharedNames::new(domains);
    let is_link: Vec<bool> = (0..domains.len()).map(|domain| shared.is_link(domain)).collect();
    let roots = shared.connected_components(|domain| !is_link[domain]);
    let group = |domain: usize| match shared.of[domain].first() {
        Some(name) if !is_link[domain] => domains.len() + roots[*name],
        _ => domain,
    };
    let membership = |(domain, first): (&&FailureDomain, &usize)| {
        let holders = shared.of[*first].iter().flat_map(|name| &shared.holders[*name]);
        Membership {
            group: domain.is_complete().then(|| group(*first)),
            related: holders.chain([first]).map(|holder| group(*holder)).collect_set(),
            is_link: is_link[*first],
        }
    };
    domains.iter().zip(&shared.firsts).map(membership).collect()
}

/// The names shared by several failure domains. Equal domains are represented by the first of them.
struct SharedNames {
    /// For each domain, the first one that is equal to it.
    firsts: Vec<usize>,
    /// For each name, the domains that have it.
    holders: Vec<Vec<usize>>,
    /// For each domain, its names.
    of: Vec<Vec<usize>>,
}

impl SharedNames {
    fn new(domains: &[&FailureDomain]) -> Self {
        let mut distinct = BTreeMap::new();
        let mut holders = BTreeMap::<_, Vec<usize>>::new();
        let firsts = domains
            .iter()
            .enumerate()
            .map(|(index, domain)| *distinct.entry(domain.parts()).or_insert(index))
            .collect();
        for (parts, domain) in distinct {
            for part in parts.into_iter().filter(|(_, name)| name.is_some()) {
                holders.entry(part).or_default().push(domain);
            }
        }
        let holders: Vec<Vec<usize>> = holders.into_values().filter(|holders| holders.len() > 1).collect();
        let mut of = vec![Vec::new(); domains.len()];
        for (name, holders) in holders.iter().enumerate() {
            for domain in holders {
                of[*domain].push(name);
            }
        }
        Self { firsts, holders, of }
    }

    /// For each name, the lowest name that is connected with it through the domains for which `joins` holds.
    fn connected_components(&self, joins: impl Fn(usize) -> bool) -> Vec<usize> {
        let mut lower: Vec<usize> = (0..self.holders.len()).collect();
        let lowest = |lower: &[usize], mut name: usize| {
            while lower[name] != name {
                name = lower[name];
            }
            name
        };
        for (_, names) in self.of.iter().enumerate().filter(|(domain, _)| joins(*domain)) {
            for pair in names.windows(2) {
                let one = lowest(&lower, pair[0]);
                let other = lowest(&lower, pair[1]);
                lower[one.max(other)] = one.min(other);
            }
        }
        (0..lower.len()).map(|name| lowest(&lower, name)).collect()
    }

    /// Whether this domain is the only connection between the domains that share its names.
    fn is_link(&self, domain: usize) -> bool {
        let names = &self.of[domain];
        if names.len() < 2 {
            return false;
        }
        let roots = self.connected_components(|other| other != domain);
        names.iter().any(|name| roots[*name] != roots[names[0]])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(host: &str, power: &str, network: &str) -> FailureDomain {
        let name = |text: &str| text.parse().ok();
        FailureDomain { host: name(host), power: name(power), network: name(network), zone: None }
    }

    // Independent only if all three are given and differ.
    #[test]
    fn independence_needs_different_host_power_and_network() {
        let fra = domain("h1", "p1", "n1");
        assert!(fra.independence(&domain("h2", "p2", "n2")).is_independent());
        assert_eq!(fra.independence(&domain("h2", "p1", "n2")).to_string(), "share power p1");
        assert_eq!(fra.independence(&domain("h2", "", "n2")).to_string(), "unconfirmed: power not given");
        assert_eq!(fra.independence(&domain("h1", "", "n2")).to_string(), "share host h1");
        assert_eq!(
            independent_count([&fra, &domain("h2", "p1", "n2"), &domain("h3", "p3", "n3"), &domain("h4", "", "")]),
            2
        );
    }

    fn groups_of(domains: &[FailureDomain]) -> Vec<Option<usize>> {
        let found = groups(&domains.iter().collect::<Vec<_>>());
        let mut known: Vec<usize> = found.iter().filter_map(|member| member.group).collect();
        known.sort_unstable();
        known.dedup();
        found.iter().map(|member| known.binary_search(&member.group?).ok()).collect()
    }

    #[test]
    fn failure_domains_are_grouped_transitively() {
        // Each of two power supplies feeds hosts of both uplinks.
        let grid = [("h1", "p1", "n1"), ("h2", "p2", "n1"), ("h3", "p1", "n2"), ("h4", "p2", "n2")];
        let domains = grid.into_iter().chain([("h5", "p5", "n5"), ("h6", "", "n6"), ("h5", "p5", "n5")]);
        let domains: Vec<FailureDomain> = domains.map(|(host, power, network)| domain(host, power, network)).collect();
        let found = groups_of(&domains);
        assert!(found[0].is_some() && found[..4].iter().all(|group| *group == found[0]), "{found:?}");
        assert_eq!(
            (found[5], found[6]),
            (None, found[4]),
            "a missing name forms no group, and equal domains share one"
        );
        assert_ne!(found[4], found[0]);
    }

    // A node claims to share one name with each of three other nodes. Its position in the list must not matter.
    #[test]
    fn single_bridging_domain_does_not_merge_independent_groups() {
        let honest = [domain("h1", "p1", "n1"), domain("h2", "p2", "n2"), domain("h3", "p3", "n3")];
        for position in 0..=honest.len() {
            let mut domains = honest.to_vec();
            domains.insert(position, domain("h1", "p2", "n3"));
            let found = groups(&domains.iter().collect::<Vec<_>>());
            let numbers: BTreeSet<_> = found.iter().filter_map(|member| member.group).collect();
            assert_eq!(numbers.len(), 4, "{found:?}");
            assert!(found.iter().enumerate().all(|(index, member)| member.is_link == (index == position)), "{found:?}");
            assert_eq!(found[position].related, numbers, "the bridge should be related to every group");
            let first = &found[usize::from(position == 0)];
            assert_eq!(
                first.related,
                [first.group, found[position].group].into_iter().flatten().collect(),
                "{found:?}"
            );
        }
    }
}
