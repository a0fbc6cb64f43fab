//! Chooses nodes when the flags do not specify any: the node that holds a workload's data, and the nodes that serve its
//! URLs.

use std::{cmp::Reverse, collections::BTreeMap};

use postroad_api::{
    Failure, endpoint,
    format::bytes,
    types::hosts::{Host, HostPage, LastOwner},
};
use postroad_cluster::{
    id::Name,
    printable::some,
    workload::view::Capacity,
    workload::{ingress::HttpAddresses, view::Amount},
};
use postroad_core::collect::StableSort as _;

use crate::Client;

/// Lists the nodes with their free capacity.
pub fn list(client: &Client) -> Result<HostPage, Failure> {
    Ok(client.call(endpoint::HOST_LIST.request())?.0)
}

/// Like [`list`], but also queries each node for its ingress.
pub fn with_ingresses(client: &Client) -> Result<HostPage, Failure> {
    Ok(client.call(endpoint::HOST_LIST.request().query("ingress", "asked"))?.0)
}

/// The node that still holds the data of a removed workload with this name, if the cluster knows it.
pub fn last_owner(client: &Client, workload: &Name) -> Result<Option<LastOwner>, Failure> {
    Ok(client.call(endpoint::HOST_LIST.request().query("workload", workload.as_str()))?.0.last_owner)
}

fn free(host: &Host) -> Amount {
    host.capacity.map_or_default(Capacity::free)
}

/// The hosts that accept workloads, sorted by free capacity, largest first. Memory takes priority over CPU, because
/// running out of memory kills processes.
pub fn by_room(page: &HostPage) -> Vec<&Host> {
    let mut hosts: Vec<&Host> = page.hosts.iter().filter(|host| host.takes_workloads).collect();
    hosts.stable_sort_by_key(|host| Reverse((free(host).memory_bytes, free(host).cpu_percent)));
    hosts
}

/// Chooses the single node for a workload, and returns it with the reason. `candidates` are sorted by free capacity,
/// and `holders` already have data that the workload would use.
pub fn only_node(candidates: &[&Host], holders: &[String]) -> Result<Option<(String, String)>, Failure> {
    Ok(match (holders, candidates) {
        ([holder], _) => Some((holder.clone(), "which already has its data".to_owned())),
        ([_, _, ..], _) => {
            let message = format!("more than one node has data that the workload would use: {}", some(holders));
            return Err(Failure::refused("AVAILABILITY_HAS_MOUNTS", message)
                .hint("Specify the node whose data to use with --on NODE"));
        }
        ([], []) => None,
        ([], [only]) => Some((only.node.clone(), "the only host that can run it".to_owned())),
        ([], [best, ..]) if best.capacity.is_none() => {
            Some((best.node.clone(), "the first host, because no host reports its capacity".to_owned()))
        }
        ([], [best, ..]) => {
            Some((best.node.clone(), format!("which has the most free memory ({})", bytes(free(best).memory_bytes))))
        }
    })
}

/// Replaces the URLs of every ingress node in `from` with `urls`, and returns warnings. The nodes in `named` keep the
/// addresses from `--from`. An unresponsive node counts as an ingress if it had URLs in `before`.
pub fn spread(
    page: &HostPage,
    urls: &[&str],
    named: &[&str],
    before: &BTreeMap<String, String>,
    from: &mut BTreeMap<String, String>,
) -> Result<Vec<String>, Failure> {
    let is_http = |addresses: &String| HttpAddresses::new(addresses).is_some();
    from.retain(|node, addresses| !is_http(addresses) || named.contains(&node.as_str()));
    let mut warnings = Vec::new();
    let mut unreachable = Vec::new();
    let mut is_served = false;
    for Host { node, ingress, .. } in page.hosts.iter().filter(|_| !urls.is_empty()) {
        match (ingress, from.get(node)) {
            (Some(ingress), _) if ingress.listeners.is_empty() => {}
            (None, _) if !before.get(node).is_some_and(is_http) => unreachable.push(node),
            (_, Some(port)) if !is_http(port) => {
                warnings
                    .push(format!("{node} will not serve the URL, because it already accepts connections at {port}"));
            }
            (_, own) => {
                let own: Vec<&str> = own.iter().flat_map(|own| own.split_whitespace()).collect();
                let all: Vec<&str> = own.iter().chain(urls.iter().filter(|url| !own.contains(url))).copied().collect();
                from.insert(node.clone(), all.join(" "));
                is_served = true;
            }
        }
    }
    if !unreachable.is_empty() {
        warnings
            .push(format!("{} did not respond. If that is an ingress node, pass --url again later", some(unreachable)));
    }
    if !is_served && !urls.is_empty() {
        let message = ["no node can accept HTTP requests for the URL".to_owned()].into_iter().chain(warnings);
        return Err(Failure::refused("NO_INGRESS", message.collect::<Vec<_>>().join("; ")).hint(
            "On each host that should accept them, set listen = \"0.0.0.0:80\" and listen_tls = \"0.0.0.0:443\" under \
             [http] in its postroad.toml, and restart the node",
        ));
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use postroad_api::types::hosts::IngressSetup;
    use postroad_cluster::id::NodeId;

    use super::*;

    /// An uppercase name is an ingress, and a name with `?` is unresponsive. Each host has more memory than the last.
    fn page(names: &str) -> HostPage {
        let host = |(name, number): (&str, u64)| Host {
            id: NodeId(number),
            node: name.trim_end_matches('?').to_lowercase(),
            advertised: None,
            takes_workloads: !name.ends_with('?'),
            capacity: Some(Capacity {
                total: Amount { memory_bytes: number << 30, cpu_percent: 100 },
                taken: Amount::default(),
            }),
            ingress: (!name.ends_with('?')).then(|| IngressSetup {
                listeners: Vec::from_iter((name != name.to_lowercase()).then(|| "0.0.0.0:80".parse().unwrap())),
                needs_acme: false,
            }),
        };
        HostPage { hosts: names.split(' ').zip(1..).map(host).collect(), ..HostPage::default() }
    }

    #[test]
    fn prefers_node_with_data_over_free_memory_and_rejects_ambiguity() {
        let page = page("a b c?");
        for (holders, expected) in [
            (&[][..], "b, which has the most free memory"),
            (&["a"], "a, which already has its data"),
            (&["a", "b"], "more than one node has data that the workload would use: a, b"),
        ] {
            let holders: Vec<String> = holders.iter().map(ToString::to_string).collect();
            let chosen = only_node(&by_room(&page), &holders).map(Option::unwrap);
            let message = chosen.map_or_else(|failure| failure.message, |(node, why)| format!("{node}, {why}"));
            assert!(message.starts_with(expected), "{message}");
        }
    }

    #[test]
    fn url_is_added_to_every_ingress_node_and_replaces_only_urls() {
        let map = |text: &str| -> BTreeMap<String, String> {
            let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
            pairs.map(|(node, addresses)| (node.to_owned(), addresses.to_owned())).collect()
        };
        for (hosts, urls, named, before, expected, warnings) in [
            ("A b C", &["http://n"][..], &[][..], "", Some("a=http://n,c=http://n"), 0),
            ("A b", &["http://n", "http://m"], &[], "a=http://o,b=http://o", Some("a=http://n http://m"), 0),
            ("A B", &["http://n"], &["a"], "a=http://o", Some("a=http://o http://n,b=http://n"), 0),
            ("A B", &["http://n"], &[], "a=127.0.0.1:1", Some("a=127.0.0.1:1,b=http://n"), 1),
            ("A b? c?", &["http://n"], &[], "b=http://o", Some("a=http://n,b=http://n"), 1),
            ("A b", &[], &[], "a=http://o,b=127.0.0.1:1", Some("b=127.0.0.1:1"), 0),
            ("a b?", &["http://n"], &[], "", None, 0),
        ] {
            let mut from = map(before);
            let printed = spread(&page(hosts), urls, named, &map(before), &mut from).ok();
            assert_eq!(
                printed.map(|printed| (from, printed.len())),
                expected.map(|pairs| (map(pairs), warnings)),
                "{hosts} {before}"
            );
        }
    }
}
