//! The API's route table, and the dispatch of requests to their handlers.

use postroad_host::output::errors::Failure;

use super::{
    ApiResult, ApiState, compat,
    names::NodeNames,
    request::{ApiRequest, OpenTo, Route},
};

/// The routes of every capability. No request matches two of them.
const ROUTES: &[&[Route]] = &[
    super::actions::ROUTES,
    super::actors::ROUTES,
    super::alert::ROUTES,
    super::balancer::ROUTES,
    super::certificates::ROUTES,
    super::commands::ROUTES,
    super::console::ROUTES,
    super::control::ROUTES,
    super::deploy_key::ROUTES,
    super::health::ROUTES,
    super::hosts::ROUTES,
    super::jobs::ROUTES,
    super::workload::ROUTES,
    super::leave::ROUTES,
    super::links::ROUTES,
    super::listeners::ROUTES,
    super::media::ROUTES,
    super::nodes::ROUTES,
    super::output::ROUTES,
    super::recovery::ROUTES,
    super::process::ROUTES,
    super::relays::ROUTES,
    super::releases::ROUTES,
    super::removal::ROUTES,
    super::roles::ROUTES,
    super::secrets::ROUTES,
    super::settings::ROUTES,
    super::status::ROUTES,
    super::tokens::ROUTES,
    super::update::ROUTES,
];

/// The method and path of every route. Paths are relative to `/api/`.
pub fn routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUTES.iter().copied().flatten().map(|route| (route.pattern.method, route.pattern.path)).chain(compat::old_routes())
}

/// Finds the route that matches a request, along with its path parameter.
fn find(call: &ApiRequest) -> Option<(&'static Route, &str)> {
    let path = call.route_path()?;
    let mut routes = ROUTES.iter().copied().flatten().filter(|route| route.pattern.method == call.method);
    routes.find_map(|route| Some((route, route.parameter(path)?)))
}

/// Whether other nodes may send this request. Any node may request pages, which are read-only, and control nodes may
/// send console actions.
pub(super) fn is_open_to_nodes(method: &str, path: &str) -> bool {
    let call = ApiRequest::new(method, path, Vec::new());
    let is_action = |route: &Route| {
        route.pattern.method == "POST" && matches!(route.open_to, OpenTo::Consoles | OpenTo::ControlNodes)
    };
    call.page().is_some() || find(&call).is_some_and(|(route, _)| is_action(route))
}

/// Whether this page may contain secrets. Only operators can view it in a console, and only operators and control nodes
/// can fetch it from another node.
pub(crate) fn is_for_operators(path: &str) -> bool {
    find(&ApiRequest::new("GET", path, Vec::new())).is_some_and(|(route, _)| route.open_to == OpenTo::Operators)
}

/// Whether the response depends only on the node's snapshot.
pub(super) fn changes_with_snapshot(call: &ApiRequest) -> bool {
    find(call).is_some_and(|(route, _)| route.is_snapshot_only)
}

/// Authorizes a request and dispatches it to its handler.
pub(super) async fn route(core: &ApiState, mut call: ApiRequest) -> ApiResult {
    let found = find(&call).filter(|(route, _)| route.is_for(call.forwarded));
    let (route, parameter) = found.map(|(route, parameter)| (route, parameter.to_owned())).unzip();
    call.parameter = parameter.unwrap_or_default();
    Box::pin(core.check_key(&mut call, route.map(|route| route.pattern))).await?;
    let mut response = dispatch(core, route, &call).await;
    name_nodes(core, &call, &mut response);
    response
}

async fn dispatch(core: &ApiState, route: Option<&Route>, call: &ApiRequest) -> ApiResult {
    if call.page().is_some()
        && let Some(page) = core.page_of_named_node(call).await?
    {
        return Ok(page);
    }
    route.ok_or_else(|| no_route(call))?.handler.answer(core, call).await
}

/// Replaces node IDs with names in an error or in warnings. Words that appear in the request are left unchanged.
fn name_nodes(core: &ApiState, call: &ApiRequest, response: &mut ApiResult) {
    let texts = match response {
        Ok(output) => output.warnings.as_mut_slice(),
        // The IDs of a database balancer's nodes are chosen by the user.
        Err(failure) if failure.code.starts_with("BALANCER_") => return,
        Err(failure) => std::slice::from_mut(&mut failure.message),
    };
    let names = NodeNames::new(core.control());
    for text in texts {
        names.replace_ids(text, &format!("{} {} {}", call.path, call.query, String::from_utf8_lossy(&call.body)));
    }
}

fn no_route(call: &ApiRequest) -> Failure {
    if let Some(page) = call.page() {
        return Failure::usage(format!("{} {page:?}", compat::NO_PAGE));
    }
    let method = &call.method;
    let path = &call.path;
    Failure::usage(format!("{} {method} {path}", compat::NO_ROUTE))
        .hint("Check that the command and the node run the same release")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether some path matches both.
    fn meet(one: &[&str], other: &[&str]) -> bool {
        match (one, other) {
            ([part, ..], _) | (_, [part, ..]) if part.starts_with("{*") => true,
            ([a, one @ ..], [b, other @ ..]) => {
                (a == b || a.starts_with('{') || b.starts_with('{')) && meet(one, other)
            }
            (one, other) => one.is_empty() && other.is_empty(),
        }
    }

    #[test]
    fn every_endpoint_has_one_route() {
        let served: Vec<_> = ROUTES.iter().copied().flatten().map(|route| route.pattern).collect();
        for pattern in postroad_api::endpoint::ALL {
            assert_eq!(served.iter().filter(|served| *served == pattern).count(), 1, "{pattern:?}");
        }
    }

    #[test]
    fn routes_do_not_overlap() {
        let routes: Vec<&Route> = ROUTES.iter().copied().flatten().collect();
        for (index, one) in routes.iter().enumerate() {
            let parts: Vec<&str> = one.pattern.path.split('/').collect();
            for other in routes[index + 1..].iter().filter(|other| other.pattern.method == one.pattern.method) {
                let others: Vec<&str> = other.pattern.path.split('/').collect();
                assert!(
                    !meet(&parts, &others),
                    "{} {} and {}",
                    one.pattern.method,
                    one.pattern.path,
                    other.pattern.path
                );
            }
        }
    }

    #[test]
    fn path_resolves_to_route_and_parameter() {
        for (method, path, expected) in [
            ("GET", "/api/links", Some(("links", ""))),
            ("GET", "/api/links/", Some(("links", ""))),
            ("GET", "/api/links/db?wide=1", Some(("links/{name}", "db"))),
            ("POST", "/api/links/db/target", Some(("links/{name}/target", "db"))),
            ("POST", "/api/relays/rebalance", Some(("relays/rebalance", ""))),
            ("GET", "/api/actors", Some(("actors/{*path}", ""))),
            ("GET", "/api/console/actor/node/control", Some(("console/actor/{*path}", "node/control"))),
            ("POST", "/api/links/db/trial", Some(("links/{name}/test", "db"))),
            ("GET", "/api/actorsx", None),
            ("GET", "/api/links/db/target", None),
            ("PUT", "/api/links", None),
            ("GET", "/links", None),
            ("GET", "/", None),
        ] {
            let call = ApiRequest::new(method, path, Vec::new());
            assert_eq!(
                find(&call).map(|(route, parameter)| (route.pattern.path, parameter)),
                expected,
                "{method} {path}"
            );
        }
    }

    #[test]
    fn other_nodes_may_request_only_console_pages_and_actions() {
        for (method, path, open) in [
            ("GET", "/api/console/tree?node=web", true),
            ("GET", "/api/console/of-a-later-release", true),
            ("POST", "/api/restart/node/relay", true),
            ("POST", "/api/moves/7?peer=2&relay=3", true),
            ("POST", "/api/job", true),
            ("POST", "/api/jobs", false),
            ("POST", "/api/commands", false),
            ("POST", "/api/backups", false),
            ("POST", "/api/backups/run", false),
            ("POST", "/api/backups/disable", false),
            ("POST", "/api/workloads/api/restore", false),
            ("POST", "/api/console/tree", false),
            ("GET", "/api/links", false),
            ("GET", "/api/leader/health", false),
            ("GET", "/api/leader/alerts", false),
            ("POST", "/api/leave", false),
            ("POST", "/api/links/db/test", false),
            ("POST", "/api/relays/fra/drain", false),
            ("POST", "/api/relays/fra/resume", false),
            ("POST", "/api/relays/fra/disconnect", false),
        ] {
            assert_eq!(is_open_to_nodes(method, path), open, "{method} {path}");
        }
        assert!(is_for_operators("/api/console/workloads/api/output?node=web&after=7"));
        assert!(!is_for_operators("/api/console/workloads/api"));
        assert!(is_for_operators("/api/console/rollouts/api/output"));
    }
}
