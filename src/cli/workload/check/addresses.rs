//! Checks the URLs of a new workload for `workload check`.

use postroad_admin::model::addresses::{Address, Addresses};
use postroad_api::{
    Failure, endpoint,
    types::{Obstacle, WorkloadSpec},
};
use postroad_client::{Client, answer::read};
use postroad_cluster::{refusal::code, workload::ingress::HttpAddresses};
use postroad_core::collect::Collect as _;

use super::finding;

/// The maximum page size for addresses.
const ROWS_MAX: &str = "1000";

/// Returns an obstacle for each URL that another workload already uses on one of the same nodes.
pub(in crate::cli::workload) fn find_taken(client: &Client, spec: &WorkloadSpec) -> Result<Vec<Obstacle>, Failure> {
    let mut urls = Vec::new();
    for addresses in spec.from.values().filter_map(|text| HttpAddresses::new(text)) {
        for address in addresses.parse()? {
            urls.push(address.url());
        }
    }
    let mut found = Vec::new();
    for url in urls.into_iter().collect_set() {
        let request = endpoint::ADDRESSES_PAGE.request().query("q", without_scheme(&url)).query("limit", ROWS_MAX);
        let page: Addresses = read(&client.send(request)?)?;
        let is_conflicting = |known: &&Address| spec.from.contains_key(&known.node) && conflicts(known, &url);
        if let Some(known) = page.addresses.iter().find(is_conflicting) {
            let message = format!("{} already routes {url} to workload {}", known.node, known.name);
            found.push(finding(code::LISTEN_TAKEN.as_str(), message, "Use a different host name or path"));
        }
    }
    Ok(found)
}

/// Links do not conflict, because a workload may take over a link's address.
fn conflicts(known: &Address, url: &str) -> bool {
    known.kind == "workload" && without_scheme(&known.url) == without_scheme(url)
}

fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn url_conflicts_only_with_workload_on_same_host_and_path() {
        for (kind, url, is_taken) in [
            ("workload", "https://shop.test", true),
            ("workload", "http://shop.test", true),
            ("workload", "https://shop.test/api", false),
            ("workload", "https://my.shop.test", false),
            ("link", "https://shop.test", false),
        ] {
            let known = json!({ "url": url, "node": "a", "kind": kind, "name": "old", "state": "ok", "why": "" });
            let known: Address = serde_json::from_value(known).unwrap();
            assert_eq!(conflicts(&known, "https://shop.test"), is_taken, "{kind} {url}");
        }
    }
}
