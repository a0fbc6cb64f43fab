//! Computes the content of the cluster diagram: hosts grouped by site, with the workloads and links on each host.

use std::{collections::BTreeMap, time::Duration};

use postroad_actors::{
    problem::Severity,
    relays::status::{Relay, RelayState},
};
use postroad_api::status::workload::{ReplicaStatus, WorkloadState, WorkloadStatus};
use postroad_cluster::id::{Name, Role};
use postroad_core::{
    collect::{Collect, StableSort},
    time::WallTime,
};

use crate::model::{
    links::Link,
    overview::{NodeCard, Overview},
};

/// The maximum number of hosts drawn in full, which fills about one screen. The rest are drawn as small tiles.
const FULL_MAX: usize = 24;

/// How long a replica counts as new and a failure as recent. A completed failover stays visible for this long.
const RECENT: Duration = Duration::from_mins(1);

/// A workload's state on a host. States that need attention sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::console::html) enum Presence {
    /// It ran on a host that is not responding, and no longer counts as running there.
    Lost,
    Down,
    Unhealthy,
    /// Its host is not responding but the replica still counts, or there is no leader to report on it.
    Unknown,
    Starting,
    /// It is about to start on this host.
    Next,
    Stopping,
    /// It started recently.
    Started,
    Running,
    /// The host receives copies of its data.
    Standby,
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Chip<'a> {
    pub(super) presence: Presence,
    pub(super) workload: &'a str,
}

#[derive(Debug)]
pub(super) struct Host<'a> {
    pub(super) card: &'a NodeCard,
    pub(super) relay: Option<&'a Relay>,
    pub(super) chips: Vec<Chip<'a>>,
    /// The links that its relay carries.
    pub(super) links: Vec<&'a Link>,
    pub(super) is_full: bool,
}

/// Why a host in a large cluster is drawn in full, in order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DetailReason {
    /// One of its workloads is failing or changing state.
    Workload,
    Unreachable,
    Problem,
    Drained,
    Relay,
}

impl Host<'_> {
    pub(super) fn detail_reason(&self) -> Option<DetailReason> {
        if self.chips.iter().any(|chip| chip.presence < Presence::Running) {
            Some(DetailReason::Workload)
        } else if self.card.silent() {
            Some(DetailReason::Unreachable)
        } else if self.card.severity != Severity::Ok || self.relay.is_some_and(|relay| relay.state != RelayState::Ready)
        {
            Some(DetailReason::Problem)
        } else if self.card.drained {
            Some(DetailReason::Drained)
        } else if self.relay.is_some() {
            Some(DetailReason::Relay)
        } else {
            None
        }
    }
}

#[derive(Debug)]
pub(super) struct Site<'a> {
    /// The last site may be unnamed. It holds the hosts that belong to no other site.
    pub(super) name: Option<&'a str>,
    pub(super) hosts: Vec<Host<'a>>,
}

#[derive(Debug)]
pub(super) struct Fleet<'a> {
    pub(super) sites: Vec<Site<'a>>,
    /// The workloads that are not on any host.
    pub(super) unplaced: Vec<Chip<'a>>,
}

pub(super) fn arrange<'a>(overview: &'a Overview, workloads: &'a [WorkloadStatus], links: &'a [Link]) -> Fleet<'a> {
    // An operator's machine is a member, but not a host.
    let cards = overview.cards.iter().filter(|card| card.roles != [Role::Operator]);
    let host = |card: &'a NodeCard| Host {
        card,
        relay: overview.relays.list.iter().find(|relay| relay.name == card.name),
        chips: Vec::new(),
        links: links.iter().filter(|link| link.relays.contains(&card.name)).collect(),
        is_full: false,
    };
    let mut hosts: Vec<Host<'a>> = cards.map(host).collect();
    let unplaced = add_chips(&mut hosts, workloads, overview.now);
    choose_full(&mut hosts);
    Fleet { sites: group_by_site(hosts), unplaced }
}

/// Assigns each workload to its hosts, and returns the workloads that have no host.
fn add_chips<'a>(hosts: &mut [Host<'a>], workloads: &'a [WorkloadStatus], now: WallTime) -> Vec<Chip<'a>> {
    let cards: Vec<&NodeCard> = hosts.iter().map(|host| host.card).collect();
    let indexes = cards.iter().enumerate().map(|(index, card)| (card.name.as_str(), index)).collect_map();
    let mut unplaced = Vec::new();
    for workload in workloads {
        let name = workload.name.as_str();
        let mut is_placed = false;
        for node in named_nodes(workload).collect_set() {
            if let Some(&index) = indexes.get(node)
                && let Some(presence) = presence_on(workload, cards[index], now)
            {
                hosts[index].chips.push(Chip { presence, workload: name });
                is_placed |= !matches!(presence, Presence::Next | Presence::Standby);
            }
        }
        if !is_placed {
            unplaced.push(Chip { presence: presence_without_replica(workload), workload: name });
        }
    }
    for host in hosts {
        host.chips.stable_sort();
    }
    unplaced.stable_sort();
    unplaced
}

/// The workloads that the diagram shows on one host, with those that need attention first.
pub(in crate::console::html) fn on_host<'a>(
    card: &NodeCard,
    workloads: &'a [WorkloadStatus],
    now: WallTime,
) -> Vec<(Presence, &'a WorkloadStatus)> {
    let mut found: Vec<_> =
        workloads.iter().filter_map(|workload| Some((presence_on(workload, card, now)?, workload))).collect();
    found.stable_sort_by_key(|(presence, _)| *presence);
    found
}

/// The nodes on which a workload might be drawn. This avoids checking every pair of host and workload.
fn named_nodes(workload: &WorkloadStatus) -> impl Iterator<Item = &str> {
    let mut nodes: Vec<&String> = workload.replicas.iter().map(|replica| &replica.node).collect();
    nodes.extend(workload.starting.iter().chain(&workload.ran_last).chain(&workload.unfenced).chain(&workload.next));
    nodes.extend(workload.unreached.iter().map(|(node, _)| node));
    if let Some(data) = &workload.data {
        nodes.push(&data.owner);
        nodes.extend(&data.standby);
        nodes.extend(data.change.iter().map(|change| &change.to));
    }
    nodes.into_iter().map(String::as_str)
}

fn presence_on(workload: &WorkloadStatus, card: &NodeCard, now: WallTime) -> Option<Presence> {
    let node = &card.name;
    let mut failures = workload.candidates.iter().filter(|candidate| candidate.node == *node);
    let has_failed =
        failures.any(|candidate| candidate.failure.as_ref().is_some_and(|(at, _)| now.since(*at) < RECENT));
    if let Some(replica) = workload.replicas.iter().find(|replica| replica.node == *node) {
        return Some(if card.silent() { Presence::Unknown } else { presence_of_replica(replica, has_failed, now) });
    }
    let data = workload.data.as_deref();
    let was_here = workload.ran_last.contains(node) || data.is_some_and(|data| data.owner == *node);
    let is_known_to_be_wanted = workload.is_wanted() && workload.state != WorkloadState::Unknown;
    if is_known_to_be_wanted {
        if card.silent() && (was_here || has_lost_replica(workload, card)) {
            return Some(Presence::Lost);
        }
        let votes = workload.voters.iter().filter(|voter| voter.supports.as_ref() == Some(node)).count();
        if workload.starting.contains(node) || (was_here && votes >= workload.majority()) {
            return Some(if has_failed { Presence::Down } else { Presence::Starting });
        }
    }
    if was_here {
        return Some(presence_without_replica(workload));
    }
    let is_next_candidate = workload.state == WorkloadState::Down
        && workload.replicas.is_empty()
        && workload.starting.is_empty()
        && workload.next.as_ref() == Some(node);
    if is_next_candidate || data.and_then(|data| data.change.as_ref()).is_some_and(|change| change.to == *node) {
        return Some(Presence::Next);
    }
    data.is_some_and(|data| data.standby.as_ref() == Some(node)).then_some(Presence::Standby)
}

fn presence_of_replica(replica: &ReplicaStatus, has_failed: bool, now: WallTime) -> Presence {
    let is_new = now.since(replica.since) < RECENT;
    match replica.obstacle {
        None if is_new => Presence::Started,
        None => Presence::Running,
        Some(_) if replica.is_stopping() => Presence::Stopping,
        Some(_) if is_new && !has_failed => Presence::Starting,
        Some(_) => Presence::Unhealthy,
    }
}

/// Whether an unreachable node ran one of several replicas. An unreachable node may also be a voter or a spare, so this
/// is assumed only if at least as many replicas are missing as nodes are unreachable.
fn has_lost_replica(workload: &WorkloadStatus, card: &NodeCard) -> bool {
    let is_unreached = workload.unreached.iter().any(|(node, _)| *node == card.name);
    let missing = (workload.wanted as usize).saturating_sub(workload.replicas.len() + workload.starting.len());
    let is_missed = workload.wanted > 1 && workload.unreached.len() <= missing;
    workload.unfenced.contains(&card.name) || (is_unreached && is_missed)
}

/// A workload's state on a host where it has no replica.
const fn presence_without_replica(workload: &WorkloadStatus) -> Presence {
    match workload.state {
        WorkloadState::Running | WorkloadState::Degraded | WorkloadState::Down => Presence::Down,
        WorkloadState::Stopping => Presence::Stopping,
        WorkloadState::Stopped => Presence::Stopped,
        WorkloadState::Unknown => Presence::Unknown,
    }
}

fn choose_full(hosts: &mut [Host<'_>]) {
    let is_small = hosts.len() <= FULL_MAX;
    let mut chosen: Vec<&mut Host<'_>> =
        hosts.iter_mut().filter(|host| is_small || host.detail_reason().is_some()).collect();
    chosen.stable_sort_by_key(|host| host.detail_reason());
    for host in chosen.into_iter().take(FULL_MAX) {
        host.is_full = true;
    }
}

/// Groups hosts by their zone, or by their power supply if they have no zone. `setup --site` sets the power supply.
fn group_by_site(hosts: Vec<Host<'_>>) -> Vec<Site<'_>> {
    let is_large = hosts.len() > FULL_MAX;
    let mut sizes = BTreeMap::<&str, usize>::new();
    for name in hosts.iter().filter_map(|host| site_of(host.card)) {
        *sizes.entry(name).or_default() += 1;
    }
    let mut named = BTreeMap::<&str, Vec<Host<'_>>>::new();
    let mut others = Vec::new();
    for host in hosts {
        let card = host.card;
        // By default, `setup` names a site after its only host. A frame around that host would add nothing, and a frame
        // around every host of a large cluster would take too much space.
        match site_of(card).filter(|name| sizes[name] > 1 || (!is_large && *name != card.name)) {
            Some(name) => named.entry(name).or_default().push(host),
            None => others.push(host),
        }
    }
    let mut sites: Vec<Site<'_>> = named.into_iter().map(|(name, hosts)| Site { name: Some(name), hosts }).collect();
    if !others.is_empty() {
        sites.push(Site { name: None, hosts: others });
    }
    sites
}

fn site_of(card: &NodeCard) -> Option<&str> {
    card.domain.zone.as_ref().or(card.domain.power.as_ref()).map(Name::as_str)
}

#[cfg(test)]
pub(in crate::console::html) mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::model::{diagnosis::tests::fleet, fleet_checks::tests::card};

    /// The workload `shop`, which is down unless `fields` overrides that.
    pub(crate) fn workload(fields: &Value) -> WorkloadStatus {
        let mut status = json!({
            "name": "shop", "state": "down", "copies": [], "wanted": 1, "candidates": [], "voters": [],
            "failover": postroad_cluster::workload::record::FailoverSpeed::default(),
        });
        for (key, value) in fields.as_object().unwrap() {
            status[key] = value.clone();
        }
        serde_json::from_value(status).unwrap()
    }

    pub(crate) fn replica(node: &str, age_seconds: u64, obstacle: Option<&str>) -> Value {
        let since = fleet().now.before(Duration::from_secs(age_seconds));
        let usage = json!({ "starts": 1 });
        json!({ "node": node, "epoch": 1, "since": since, "obstacle": obstacle, "is_old": false, "usage": usage })
    }

    /// A cluster with the hosts `n0`, `n1` and so on.
    pub(crate) fn hosts(count: usize) -> Overview {
        Overview { cards: (0..count).map(|number| card(&format!("n{number}"), 0)).collect(), ..fleet() }
    }

    #[test]
    fn a_workload_is_drawn_where_it_runs_ran_or_will_run() {
        let mut overview = hosts(3);
        overview.cards[0].heard.silence = Some("no answer".to_owned());
        let votes_for = |node: &str| json!([{ "relay": "r", "supports": node }]);
        let failed = json!([{ "node": "n1", "failure": [overview.now, "it has exited"] }]);
        let unready = Some("it is about to start");
        for (fields, expected) in [
            // A failover, step by step.
            (json!({ "state": "running", "copies": [replica("n0", 900, None)] }), "n0 Unknown"),
            (json!({ "ran_last": ["n0"], "next": "n1", "voters": votes_for("n0") }), "n0 Lost, n1 Next"),
            (json!({ "ran_last": ["n1"], "voters": votes_for("n1") }), "n1 Starting"),
            (json!({ "copies": [replica("n1", 2, unready)], "next": "n2" }), "n1 Starting"),
            (json!({ "state": "running", "copies": [replica("n1", 5, None)] }), "n1 Started"),
            (json!({ "state": "running", "copies": [replica("n1", 900, None)], "next": "n2" }), "n1 Running"),
            // Without a lease.
            (
                json!({ "wanted": 2, "unreached": [["n0", ""]], "copies": [replica("n1", 900, None)] }),
                "n0 Lost, n1 Running",
            ),
            (json!({ "unfenced": ["n0"], "starting": ["n2"] }), "n0 Lost, n2 Starting"),
            (
                json!({ "state": "running", "copies": [replica("n2", 900, None)], "unfenced": ["n0"] }),
                "n0 Lost, n2 Running",
            ),
            // An unreachable voter did not lose a replica.
            (json!({ "unreached": [["n0", ""]], "voters": votes_for("n1") }), "nowhere Down"),
            (json!({ "copies": [replica("n1", 900, unready)] }), "n1 Unhealthy"),
            (json!({ "copies": [replica("n1", 2, unready)], "candidates": failed }), "n1 Unhealthy"),
            (json!({ "starting": ["n1"], "candidates": failed }), "n1 Down"),
            (json!({ "data": { "owner": "n0", "standby": "n1" } }), "n0 Lost, n1 Standby"),
            (json!({ "data": { "owner": "n0", "standby": "n1", "change": { "to": "n1" } } }), "n0 Lost, n1 Next"),
            (json!({ "state": "stopped", "ran_last": ["n0"] }), "n0 Stopped"),
            (json!({ "state": "unknown" }), "nowhere Unknown"),
        ] {
            let workloads = [workload(&fields)];
            let fleet = arrange(&overview, &workloads, &[]);
            let mut drawn = Vec::new();
            for host in &fleet.sites[0].hosts {
                drawn.extend(host.chips.iter().map(|chip| format!("{} {:?}", host.card.name, chip.presence)));
            }
            drawn.extend(fleet.unplaced.iter().map(|chip| format!("nowhere {:?}", chip.presence)));
            assert_eq!(drawn.join(", "), expected, "{fields}");
        }
    }

    #[test]
    fn hosts_are_grouped_by_zone_falling_back_to_site() {
        for (zones, powers, expected) in [
            (["", "", ""], ["", "", ""], "-: 3"),
            (["", "", ""], ["n0", "n1", "n2"], "-: 3"),
            (["", "", ""], ["n0", "n0", "n2"], "n0: 2, -: 1"),
            (["", "", ""], ["fra", "ams", "fra"], "ams: 1, fra: 2"),
            (["nl", "nl", ""], ["a", "b", ""], "nl: 2, -: 1"),
        ] {
            let mut overview = hosts(3);
            for (index, card) in overview.cards.iter_mut().enumerate() {
                card.domain.zone = zones[index].parse().ok();
                card.domain.power = powers[index].parse().ok();
            }
            let describe = |site: &Site<'_>| format!("{}: {}", site.name.unwrap_or("-"), site.hosts.len());
            let sites: Vec<String> = arrange(&overview, &[], &[]).sites.iter().map(describe).collect();
            assert_eq!(sites.join(", "), expected);
        }
    }

    #[test]
    fn large_fleet_shows_details_only_for_hosts_with_problems() {
        for (count, silent, expected) in [(8, 0, 8), (200, 0, 1), (200, 3, 4), (200, 100, FULL_MAX)] {
            let mut overview = hosts(count);
            for card in &mut overview.cards[..silent] {
                card.heard.silence = Some("no answer".to_owned());
            }
            let last = format!("n{}", count - 1);
            let workloads = [workload(&json!({ "starting": [last] }))];
            let fleet = arrange(&overview, &workloads, &[]);
            let hosts = &fleet.sites[0].hosts;
            assert_eq!(hosts.iter().filter(|host| host.is_full).count(), expected, "{silent} of {count}");
            assert!(hosts[count - 1].is_full, "the takeover host must always be shown");
        }
    }
}
