//! Compares DNS, as this machine resolves it, with the hosts that serve each name after a recovery.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, ToSocketAddrs as _},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use postroad_api::endpoint;
use postroad_client::{Client, plan::hosts};
use postroad_cluster::{
    printable::{printable, some},
    workload::ingress::HttpAddresses,
};
use postroad_core::collect::Collect as _;
use postroad_host::output::errors::Failure;

use crate::cli::{
    setup::plan::Plan,
    workload::urls::records::{self, DnsRecord},
};

/// The time limit for all lookups together. The zone's name servers may have been on the lost hosts.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct DnsReport {
    /// The records of each name that needs a change, or that could not be checked.
    pub(super) records: Vec<DnsRecord>,
    /// One sentence for each name that was not confirmed to point only at reachable hosts.
    pub(super) problems: Vec<String>,
}

impl DnsReport {
    pub(super) fn check(client: &Client, plan: &Plan) -> Self {
        Self::query(client, plan).unwrap_or_else(|failure| Self {
            records: Vec::new(),
            problems: vec![format!("could not check DNS: {}. To see the addresses: postroad health", failure.message)],
        })
    }

    fn query(client: &Client, plan: &Plan) -> Result<Self, Failure> {
        let served = served_names(client)?;
        let mut report = Self::default();
        if served.is_empty() {
            return Ok(report);
        }
        let page = hosts::with_ingresses(client)?;
        let (health, _) = client.call(endpoint::HEALTH_PAGE.request())?;
        let is_listening = |node: &str| {
            let host = page.hosts.iter().find(|host| host.node == node);
            host.and_then(|host| host.ingress.as_ref()).is_some_and(|ingress| !ingress.listeners.is_empty())
        };
        let pairs = served.iter().map(|(name, node)| (name.as_str(), node.as_str()));
        let reachable = pairs.filter(|(_, node)| is_listening(node)).collect_set();
        let mut records = records::list(&page, &reachable, |node| {
            let host = plan.hosts.iter().find(|host| host.name.as_str() == node);
            host.map_or_default(|host| records::host_addresses(host.target()))
        });
        let names = served.iter().map(|(name, _)| name.clone()).collect_set();
        let resolved = resolve(&names);
        for name in &names {
            let own: Vec<DnsRecord> = records.extract_if(.., |record| record.name == *name).collect();
            let expected = own.iter().filter_map(|record| record.ip).collect_set();
            let is_published = health.names.iter().any(|known| {
                known.name == *name
                    && known.is_published == Some(true)
                    && !known.addresses.is_empty()
                    && known.addresses.iter().all(|ip| expected.contains(ip))
            });
            // `health.dns_command` has set the records, and this machine may still have the old ones in its cache.
            if is_published {
                continue;
            }
            let found = resolved.get(name);
            let problem = if own.is_empty() {
                Some(format!("No reachable host serves {name}."))
            } else {
                compare(name, &expected, found)
            };
            let is_new_and_missing = |record: &DnsRecord| {
                let is_set = record.ip.is_some_and(|ip| found.is_some_and(|found| found.contains(&ip)));
                !is_set && plan.named().any(|host| host.name.as_str() == record.node)
            };
            if problem.is_some() || own.iter().any(is_new_and_missing) {
                report.records.extend(own);
            }
            report.problems.extend(problem);
        }
        Ok(report)
    }

    pub(super) fn describe(&self) -> Option<String> {
        let mut lines: Vec<String> = self.problems.iter().map(|problem| printable(problem).into_owned()).collect();
        if !self.records.is_empty() {
            lines.push("Set these DNS records, and remove the records of the lost hosts:".to_owned());
            lines.extend(self.records.iter().map(|record| record.line.clone()));
        }
        if lines.is_empty() { None } else { Some(lines.join("\n")) }
    }
}

/// Returns each host name of a workload or link, paired with each node that serves it.
fn served_names(client: &Client) -> Result<BTreeSet<(String, String)>, Failure> {
    let (workloads, _) = client.call(endpoint::WORKLOAD_LIST.request())?;
    let (list, _) = client.call(endpoint::LINK_LIST.request())?;
    let workload_listeners = workloads.iter().flat_map(|workload| &workload.spec.from);
    let link_listeners =
        list.links.iter().flat_map(|link| &link.from).map(|consumer| (&consumer.node, &consumer.listen));
    let mut served = BTreeSet::new();
    for (node, text) in workload_listeners.chain(link_listeners) {
        let Some(Ok(addresses)) = HttpAddresses::new(text).map(HttpAddresses::parse_each) else { continue };
        for name in addresses.into_iter().filter_map(|address| address.host) {
            if name.parse::<IpAddr>().is_err() {
                served.insert((name, node.clone()));
            }
        }
    }
    Ok(served)
}

/// Resolves the names in parallel. Wildcards, and names whose lookup fails or times out, are left out of the result.
fn resolve(names: &BTreeSet<String>) -> BTreeMap<String, BTreeSet<IpAddr>> {
    let (sender, results) = mpsc::channel();
    for name in names.iter().filter(|name| !name.starts_with('*')).cloned() {
        let sender = sender.clone();
        // A lookup cannot be cancelled, so its thread is not joined.
        thread::spawn(move || {
            if let Ok(addresses) = (name.as_str(), 0).to_socket_addrs() {
                let _ = sender.send((name, addresses.map(|address| address.ip()).collect_set()));
            }
        });
    }
    drop(sender);
    let started = Instant::now();
    let mut resolved = BTreeMap::new();
    while let Ok((name, ips)) = results.recv_timeout(LOOKUP_TIMEOUT.saturating_sub(started.elapsed())) {
        resolved.insert(name, ips);
    }
    resolved
}

/// Describes how the addresses that a name resolves to differ from those of its reachable hosts.
fn compare(name: &str, expected: &BTreeSet<IpAddr>, found: Option<&BTreeSet<IpAddr>>) -> Option<String> {
    let Some(found) = found else {
        return Some(format!("The records of {name} were not checked, because this machine could not resolve it."));
    };
    if found.is_subset(expected) {
        return None;
    }
    // The address may also be that of a CDN or a load balancer, so the sentence does not call it dead.
    let others = some(found.difference(expected).map(ToString::to_string));
    Some(format!("On this machine, {name} resolves to {others}, which is not a known address of any reachable host."))
}
