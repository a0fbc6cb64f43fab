//! Finds the workload or link that serves an HTTP request, and builds redirect targets.

use std::collections::BTreeMap;

use super::ingress::{HttpAddress, Redirect, RoutesView, scheme};
use crate::{id::Name, workload::view::WorkloadView};

/// An HTTP address that a node serves, and the workload or link to which it belongs.
#[derive(Clone, Copy, Debug)]
pub struct Route<'a> {
    pub name: &'a Name,
    pub view: &'a RoutesView,
    pub address: &'a HttpAddress,
}

/// One route for each address of these workloads or links.
#[inline]
fn routes_in(routes: &BTreeMap<Name, RoutesView>) -> impl Iterator<Item = Route<'_>> {
    routes.iter().flat_map(|(name, view)| view.addresses.iter().map(move |address| Route { name, view, address }))
}

/// The routes of links, and then those of workloads.
#[inline]
pub fn all(view: &WorkloadView) -> impl Iterator<Item = Route<'_>> {
    routes_in(&view.link_routes).chain(routes_in(&view.routes))
}

/// The route for a normalized host and path. If a link and a workload have the same address, the workload's route wins.
#[inline]
#[must_use]
pub fn find<'a>(view: &'a WorkloadView, host: &str, path: &str) -> Option<Route<'a>> {
    let matching = all(view).filter(|route| route.address.matches(host, path));
    // Among equals `max_by_key` returns the last, and workloads come after links.
    matching.max_by_key(|route| route.address.precedence())
}

/// The link that has the same address as a workload's route. The link gets the requests until the workload has been
/// online at that address (AV-14).
#[inline]
#[must_use]
pub fn predecessor<'a>(view: &'a WorkloadView, route: Route<'_>) -> Option<Route<'a>> {
    let is_workload = route.view.own.leads_to_replica();
    if !is_workload || route.address.redirect.is_some() {
        return None;
    }
    routes_in(&view.link_routes).find(|link| link.address.conflicts(route.address) && link.address.redirect.is_none())
}

/// Whether any path of this host has a route.
#[must_use]
pub fn has_host(view: &WorkloadView, host: &str) -> bool {
    all(view).any(|route| route.address.matches_host(host))
}

/// Builds the `Location` header of a redirect. `rest` is the part of the request's path below the address. An HTTPS
/// redirect to a name that this node serves uses the node's `tls_port`.
#[must_use]
pub fn location(view: &WorkloadView, to: &Redirect, tls_port: u16, rest: &str, query: Option<&str>) -> String {
    let needs_port = to.is_secure && tls_port != 443 && names_host(view, &to.host);
    let port = if needs_port { format!(":{tls_port}") } else { String::new() };
    let rest = if rest.is_empty() && to.path.is_empty() { "/" } else { rest };
    let question_mark = if query.is_some() { "?" } else { "" };
    let query = query.unwrap_or_default();
    format!("{}://{}{port}{}{rest}{question_mark}{query}", scheme(to.is_secure), to.host, to.path)
}

/// Whether a route matches this host by name. Unlike in [`has_host`], a catch-all route (`*`) does not count.
fn names_host(view: &WorkloadView, host: &str) -> bool {
    all(view).any(|route| route.address.host.is_some() && route.address.matches_host(host))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{LinkId, NodeId, Version};

    fn view(link: &str, workload: &str) -> WorkloadView {
        let routes = |name: &str, own, text| [(name.parse().unwrap(), RoutesView::of(own, text).unwrap())].into();
        WorkloadView {
            link_routes: routes("old", LinkId(1), link),
            routes: routes("new", LinkId::to_replica(Version(1), NodeId(1)), workload),
            ..WorkloadView::default()
        }
    }

    #[test]
    fn links_and_workloads_share_route_precedence_and_only_equal_addresses_move() {
        let view = view("http://a http://a/b/c http://d", "https://a http://a/b http://* http://d#redirect=http://a");
        for (host, path, expected) in [
            ("a", "/", ("new", true)),
            ("a", "/b", ("new", false)),
            ("a", "/b/c", ("old", false)),
            ("d", "/", ("new", false)),
        ] {
            let route = find(&view, host, path).unwrap();
            assert_eq!((route.name.as_str(), predecessor(&view, route).is_some()), expected, "{host}{path}");
        }
    }

    #[test]
    fn redirect_includes_the_local_port_only_for_hostnames_of_this_node() {
        for (to, port, rest, query, expected) in [
            ("https://a", 443, "", None, "https://a/"),
            ("https://a/new", 8443, "", Some(""), "https://a:8443/new?"),
            ("https://other/new", 8443, "/x", Some("y=1"), "https://other/new/x?y=1"),
            ("http://a", 8443, "//x", None, "http://a//x"),
        ] {
            let view = view("https://a http://*", &format!("http://b/old#redirect={to}"));
            let to = find(&view, "b", "/old").unwrap().address.redirect.as_ref().unwrap();
            assert_eq!(location(&view, to, port, rest, query), expected);
        }
    }
}
