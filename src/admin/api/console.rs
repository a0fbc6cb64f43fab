//! Handlers for `/api/console`, which provide the data for the console's pages about this node or any other node. The
//! web console, the terminal console and scripts all use them.

mod explain;
mod survey;
mod trace;
mod traffic;
mod usage;
mod usage_cache;
mod workload_plan;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use postroad_actors::{
    control::{remote, service::ControlService},
    status::{self, Status},
};
use postroad_api::endpoint;
use postroad_cluster::{
    id::{NodeId, Role},
    limits::{PAGE_PART_BYTES_MAX, REASON_BYTES_MAX},
    printable::printable,
    refusal::{Kind, Refusal, code},
};
use postroad_core::time::MonotonicTime;
use postroad_host::output::{errors::Failure, format, result::Output};
use postroad_runtime::inspect::{ActorRow, ROWS_SECONDS};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{task::JoinSet, time::timeout};

use self::survey::{FLEET_AGE, POLLED_NODES_MAX, Survey};
use super::{
    ApiResult, ApiState, compat,
    names::NodeNames,
    request::{ApiRequest, OpenTo, Route, data, serve},
    unknown,
};
use crate::model::{
    balancers::NodeBalancers,
    control::{self, MemberStatus},
    links::report::{LinkReport, RateMeter},
    node_stats::{self, NodeStats},
    overview::{self, LastReport, Overview},
    topology,
};

/// The cluster-wide pages. Other pages are defined in the module for their subject.
pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::OVERVIEW_PAGE.pattern, &ApiState::overview_page),
    serve(endpoint::STATS_PAGE.pattern, &ApiState::stats_page),
    serve(endpoint::LINKS_PAGE.pattern, &ApiState::links_page),
    serve(endpoint::NODE_LINKS_PAGE.pattern, &ApiState::node_links_page),
    serve(endpoint::ADDRESSES_PAGE.pattern, &ApiState::addresses_page),
    serve(endpoint::BALANCERS_PAGE.pattern, &ApiState::balancers_page),
    serve(endpoint::NODE_BALANCERS_PAGE.pattern, &ApiState::node_balancers_page),
    serve(endpoint::TOPOLOGY_PAGE.pattern, &ApiState::topology_page),
    serve(endpoint::CONTROL_PAGE.pattern, &ApiState::control_page),
    serve(endpoint::AUDIT_PAGE.pattern, &ApiState::audit),
    serve(endpoint::EXPLAIN_PAGE.pattern, &ApiState::explain_page),
    serve(endpoint::CIRCUITS_PAGE.pattern, &ApiState::circuits_page),
    serve(endpoint::TRACE_PAGE.pattern, &ApiState::trace_page),
    serve(endpoint::STEPS_PAGE.pattern, &ApiState::steps_page),
    serve(endpoint::WORKLOAD_USAGE.pattern, &ApiState::usage_page),
    serve(endpoint::WORKLOAD_NODE_USAGE.pattern, &ApiState::node_usage_page),
    serve(endpoint::WORKLOAD_PLAN.pattern, &ApiState::workload_plan_page),
    serve(endpoint::WORKLOAD_PLAN_OF_LEADER.pattern, &ApiState::workload_plan_of_leader).open_to(OpenTo::ControlNodes),
];

/// How long a status is cached for pages.
const STATUS_AGE: Duration = Duration::from_millis(900);

/// How long a page waits for the leader before it falls back to this node's own view.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a page waits for other nodes. Late responses appear on the next refresh.
const FLEET_TIMEOUT: Duration = Duration::from_millis(500);

/// How many pages from other nodes are cached, in case those nodes stop responding.
const PAGES_MAX: usize = 64;

/// How many Raft terms are remembered. This covers a few elections, or one night of an unstable group.
const TERMS_MAX: usize = 64;

/// Caches the last response from each node, so that pages never wait for an unreachable node.
#[derive(Debug, Default)]
pub(crate) struct FleetCache {
    status: Mutex<Option<(MonotonicTime, Arc<Status>)>>,
    responses: Mutex<BTreeMap<NodeId, LastResponse>>,
    polled: tokio::sync::Mutex<Option<MonotonicTime>>,
    pages: Mutex<BTreeMap<String, (MonotonicTime, Value)>>,
    terms: Mutex<VecDeque<control::Term>>,
    rows: Mutex<BTreeMap<usize, (MonotonicTime, Rows)>>,
    links: Survey<LinkReport>,
    balancers: Survey<NodeBalancers>,
    /// The same report as `balancers`, from the nodes that have HTTP addresses.
    addresses: Survey<NodeBalancers>,
    /// The rates of this node's own links.
    link_rates: Mutex<RateMeter>,
    usage: usage_cache::UsageCache,
}

/// One row for each of the node's actors.
pub(super) type Rows = Arc<[ActorRow]>;

/// A node's last response.
#[derive(Debug, Default)]
struct LastResponse {
    stats: Option<(MonotonicTime, NodeStats)>,
    silence: Option<String>,
    /// The bytes per second that its relay forwarded between its last two reports.
    forwards: Option<u64>,
}

/// The usable interval between two reports, in milliseconds. A longer interval does not reflect the current load, and a
/// shorter interval is too imprecise.
const LOAD_INTERVAL_MS: std::ops::RangeInclusive<u64> = 500..=30_000;

/// The bytes per second that a relay forwarded between two reports.
fn forwarding_rate(before: &NodeStats, after: &NodeStats) -> Option<u64> {
    let relay = after.relay.as_ref()?;
    let earlier = before.relay.as_ref()?;
    let ms = after.now.0.checked_sub(before.now.0).filter(|ms| LOAD_INTERVAL_MS.contains(ms))?;
    // A restarted relay counts from zero.
    Some(relay.bytes.checked_sub(earlier.bytes)?.saturating_mul(1_000) / ms)
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Fetches one node's report for a cluster-wide page, or returns why it is missing. The size is limited because the
/// node may be compromised, and because the entire page has to fit in one message.
async fn fetch_report<T: DeserializeOwned>(service: &ControlService, node: NodeId, path: String) -> Result<T, String> {
    let get = |path| async move {
        let (status, body) = service.get_page(node, path).await?;
        if body.len() > PAGE_PART_BYTES_MAX {
            return Err(Refusal::new(
                code::OTHER,
                format!("it responded with {}", format::bytes(body.len() as u64)),
                "",
            ));
        }
        Ok((status, body))
    };
    let report = match compat::page(&path, get).await {
        Ok(Ok(output)) => compat::tolerant::known(&output.data).map_err(|error| error.to_string()),
        Ok(Err(Failure { message, .. })) | Err(Refusal { message, .. }) => Err(message),
    };
    report.map_err(|reason| printable(&reason).chars().take(REASON_BYTES_MAX).collect())
}

impl FleetCache {
    fn record_response(&self, node: NodeId, now: MonotonicTime, report: Result<NodeStats, String>) {
        let mut responses = lock(&self.responses);
        let last = responses.entry(node).or_default();
        match report {
            Ok(stats) => {
                let forwards = last.stats.as_ref().and_then(|(_, before)| forwarding_rate(before, &stats));
                *last = LastResponse { stats: Some((now, stats)), silence: None, forwards };
            }
            Err(reason) => last.silence = Some(reason),
        }
    }

    fn last_report(&self, node: NodeId, now: MonotonicTime) -> LastReport {
        let responses = lock(&self.responses);
        let Some(last) = responses.get(&node) else { return LastReport::default() };
        LastReport {
            stats: last.stats.as_ref().map(|(_, stats)| stats.clone()),
            age_ms: last.stats.as_ref().map(|(at, _)| now.duration_since(*at).as_millis() as u64),
            silence: last.silence.clone(),
            forwards: if last.silence.is_none() { last.forwards } else { None },
        }
    }

    /// Records the status's Raft term, with its leader and cause, if the term is new.
    pub(super) fn record_term(&self, status: &Status) {
        let Some(view) = &status.control else { return };
        let leader = view.leader.map(|leader| {
            let member = view.members.iter().find(|member| member.id == leader);
            member.map_or_else(|| leader.to_string(), |member| member.name.clone())
        });
        let mut terms = lock(&self.terms);
        let last = terms.front();
        if last.is_some_and(|last| last.term == view.term && last.leader == leader) {
            return;
        }
        let term = control::Term { term: view.term, leader, cause: view.cause.clone(), since: status.now };
        // A term with its leader replaces the same term without one.
        if last.is_some_and(|last| last.term == term.term && last.leader.is_none()) {
            terms.pop_front();
        }
        terms.push_front(term);
        terms.truncate(TERMS_MAX);
    }

    fn terms(&self) -> Vec<control::Term> {
        lock(&self.terms).iter().cloned().collect()
    }

    fn cache_page(&self, address: &str, now: MonotonicTime, page: &Value) {
        let mut pages = lock(&self.pages);
        pages.insert(address.to_owned(), (now, page.clone()));
        while pages.len() > PAGES_MAX {
            let oldest = pages.iter().min_by_key(|(_, (at, _))| *at).map(|(address, _)| address.clone());
            let Some(oldest) = oldest else { return };
            pages.remove(&oldest);
        }
    }

    fn cached_page(&self, address: &str) -> Option<(MonotonicTime, Value)> {
        lock(&self.pages).get(address).cloned()
    }
}

impl ApiState {
    /// Fetches the page from the node selected by the query. Returns `None` if that is this node.
    pub(super) async fn page_of_named_node(&self, call: &ApiRequest) -> Result<Option<Output>, Failure> {
        let filters = call.filters();
        let wanted = filters.get("node");
        if call.forwarded || wanted.is_empty() || wanted == self.context().name.as_str() {
            return Ok(None);
        }
        let node = self.node_by_name(wanted).await?;
        if node == self.context().me {
            return Ok(None);
        }
        self.page_of(node, wanted, &format!("{}?{}", call.path, call.query)).await.map(Some)
    }

    /// Fetches a page from another node, and falls back to the cached copy if the node does not respond.
    async fn page_of(&self, node: NodeId, name: &str, address: &str) -> ApiResult {
        let now = self.context().now();
        match self.get_page(node, address).await {
            Ok(response) => {
                let output = response?;
                // Paging through a workload's output would fill the cache with large pages that are only read once.
                if !["before=", "after=", "search="].iter().any(|key| address.contains(key)) {
                    self.cache.cache_page(address, now, &output.data);
                }
                Ok(output)
            }
            // The node denied access, so a cached page must not be shown either.
            Err(refusal) if refusal.code == code::NOT_ALLOWED => Err(refusal.into()),
            Err(refusal) => {
                let reason = refusal.message;
                let Some((at, page)) = self.cache.cached_page(address) else {
                    let message = format!("{name} is unreachable, and this page is not cached: {reason}");
                    return Err(Failure::new(Kind::Unreachable, code::NODE_SILENT, message)
                        .hint(
                            "Check that the node is running and can reach a control node. The overview shows when it \
                             last responded",
                        )
                        .details(serde_json::json!({ "node": name, "silent": true })));
                };
                let age = format::duration(now.duration_since(at));
                let warning = format!("{name} is unreachable; showing its page from {age} ago ({reason})");
                Ok(Output { data: page, ..Output::default() }.warn([warning]))
            }
        }
    }

    async fn get_page(&self, node: NodeId, address: &str) -> Result<ApiResult, Refusal> {
        match self.node.service() {
            Some(service) => compat::page(address, |path| service.get_page(node, path)).await,
            None => compat::page(address, |path| remote::call_from_node(self.control(), node, path)).await,
        }
    }

    /// Looks up a member by name. Other nodes ask a control node.
    pub(super) async fn node_by_name(&self, name: &str) -> Result<NodeId, Failure> {
        if let Ok(consensus) = self.consensus() {
            return super::node_of(&consensus.state(), name).map(|(node, _)| node);
        }
        let overview = self.fleet_from_control().await;
        let cards = overview.map_or_default(|overview| overview.cards);
        let found = cards.iter().find(|card| card.name == name).map(|card| card.id);
        found.ok_or_else(|| {
            let names = cards.iter().map(|card| card.name.as_str());
            unknown(
                "NODE_UNKNOWN",
                "node",
                name,
                names,
                "Only control nodes can list all nodes. Check that one is connected: postroad status",
            )
        })
    }

    /// A status that is at most a second old, unless the leader does not respond.
    pub(super) async fn recent_status(&self) -> Arc<Status> {
        let context = self.context();
        let known = lock(&self.cache.status).clone();
        if let Some((at, status)) = &known
            && context.now().duration_since(*at) < STATUS_AGE
        {
            return Arc::clone(status);
        }
        let fresh = if let Ok(found) = timeout(STATUS_TIMEOUT, self.status()).await {
            found.into_inner()
        } else {
            // This node's own view is available immediately.
            let rows = self.rows(ROWS_SECONDS);
            let mut own = status::status(self.node.components(), None, &rows, &self.seen);
            NodeNames::new(self.control()).replace_in_status(&mut own);
            own
        };
        let fresh = Arc::new(fresh);
        *lock(&self.cache.status) = Some((context.now(), Arc::clone(&fresh)));
        fresh
    }

    async fn stats_page(&self, _: &ApiRequest) -> ApiResult {
        Ok(endpoint::STATS_PAGE.answer(&self.stats().await))
    }

    pub(super) async fn stats(&self) -> NodeStats {
        let capacity = self.context().settings.resources.as_ref().and_then(|meter| meter.host());
        let stats = node_stats::node_stats(
            &*self.recent_status().await,
            self.context().wall(),
            &self.rows(ROWS_SECONDS),
            self.context().registry.turns(),
            self.own_member(),
        );
        let failing = self.relays().circuits.pairs.failing_relays(self.context().now());
        NodeStats { failing_relays: failing.into_iter().collect(), capacity, ..stats }
    }

    /// One row per actor, cached for up to a second so that several readers cost no more than one.
    pub(super) fn rows(&self, window: usize) -> Rows {
        let now = self.context().now();
        let mut kept = lock(&self.cache.rows);
        match kept.get(&window) {
            Some((at, rows)) if now.duration_since(*at) < STATUS_AGE => Arc::clone(rows),
            _ => {
                let rows: Rows = self.context().registry.rows(window).into();
                // Cache one list per time window. There are only three windows.
                kept.insert(window, (now, Arc::clone(&rows)));
                rows
            }
        }
    }

    fn own_member(&self) -> Option<MemberStatus> {
        let status = self.consensus().ok()?.status();
        Some(MemberStatus {
            role: serde_json::to_value(status.role).ok()?.as_str()?.to_lowercase(),
            term: status.term,
            voted_for: status.voted_for,
            log: status.last_log.unwrap_or_default(),
            committed: status.committed.unwrap_or_default(),
            applied: status.applied.unwrap_or_default(),
            snapshot: status.snapshot,
            purged: status.purged,
        })
    }

    /// Fetches a page from the first control node that responds, or returns `None`. Used by nodes that are not control
    /// nodes.
    pub(super) async fn forward_to_control(&self, address: &str) -> Option<ApiResult> {
        for control in self.control().connections().into_keys() {
            if let Ok(response) = self.get_page(control, address).await {
                return Some(response);
            }
        }
        None
    }

    /// Fetches the overview from the first control node that responds. Used by nodes that are not control nodes.
    async fn fleet_from_control(&self) -> Result<Overview, Refusal> {
        let mut last = Refusal::new(code::CONTROL_UNREACHABLE, "no control node is connected", "");
        for control in self.control().connections().into_keys() {
            let get = |path| remote::call_from_node(self.control(), control, path);
            match compat::page("/api/console/overview", get).await {
                Ok(result) => {
                    if let Some(overview) = result.ok().and_then(|output| compat::tolerant::known(&output.data).ok()) {
                        return Ok(overview);
                    }
                }
                Err(refusal) => last = refusal,
            }
        }
        Err(last)
    }

    async fn overview(&self, carried: bool) -> ApiResult {
        let context = self.context();
        if self.consensus().is_ok() {
            self.poll_all_nodes().await;
        } else if !carried {
            match self.fleet_from_control().await {
                Ok(overview) => return Ok(endpoint::OVERVIEW_PAGE.answer(&overview)),
                Err(refusal) => {
                    self.cache.record_response(context.me, context.now(), Ok(self.stats().await));
                    let warning = format!(
                        "no control node is reachable, so this is only the local view of {}: {}",
                        context.name, refusal.message
                    );
                    return Ok(endpoint::OVERVIEW_PAGE.answer(&self.own_overview().await).warn([warning]));
                }
            }
        }
        Ok(endpoint::OVERVIEW_PAGE.answer(&self.own_overview().await))
    }

    async fn overview_page(&self, call: &ApiRequest) -> ApiResult {
        self.overview(call.forwarded).await
    }

    async fn topology_page(&self, call: &ApiRequest) -> ApiResult {
        self.page_from_overview(call, topology::topology).await
    }

    async fn control_page(&self, call: &ApiRequest) -> ApiResult {
        self.page_from_overview(call, |overview| control::group(overview, self.cache.terms())).await
    }

    /// A page that is computed from the overview.
    pub(super) async fn page_from_overview<T: Serialize>(
        &self,
        call: &ApiRequest,
        make: impl Fn(&Overview) -> T,
    ) -> ApiResult {
        let output = self.overview(call.forwarded).await?;
        let overview: Overview = compat::tolerant::known(&output.data).map_err(|error| {
            Failure::failed("PAGE_MALFORMED", format!("the overview has an unknown format: {error}"))
        })?;
        Ok(data(make(&overview)).warn(output.warnings))
    }

    pub(super) async fn own_overview(&self) -> Overview {
        let status = self.recent_status().await;
        let context = self.context();
        let members = match &self.control().consensus {
            Some(consensus) => {
                let state = consensus.state();
                let member = |(id, record): (&NodeId, &postroad_cluster::state::NodeRecord)| {
                    (*id, record.name.to_string(), record.roles.iter().copied().collect::<Vec<Role>>())
                };
                state.nodes.iter().map(member).collect()
            }
            None => vec![(status.node.id, status.node.name.to_string(), status.node.roles.clone())],
        };
        let now = context.now();
        let since = |what: &str| self.seen.since(what, status.now);
        let last_report = |node| self.cache.last_report(node, now);
        let mut page = overview::overview(Status::clone(&status), context.wall(), members, last_report, since);
        if let Some(consensus) = &self.control().consensus {
            overview::add_records(&mut page.cards, &consensus.state());
        }
        page
    }

    /// Requests stats from every node, unless that was done recently. Only waits for fast responses. Slower responses
    /// appear on the next refresh. Concurrent callers wait for the same poll, which takes less than a second.
    pub(super) async fn poll_all_nodes(&self) {
        let mut polled = self.cache.polled.lock().await;
        let now = self.context().now();
        if polled.is_some_and(|at| now.duration_since(at) < FLEET_AGE) {
            return;
        }
        *polled = Some(now);
        let own = self.stats().await;
        self.cache.record_response(self.context().me, now, Ok(own));
        let Some(service) = self.node.service().cloned() else { return };
        let Some(consensus) = &self.control().consensus else { return };
        let state = consensus.state();
        lock(&self.cache.responses).retain(|node, _| state.nodes.contains_key(node));
        let mut poll_tasks = JoinSet::new();
        let permits = Arc::new(tokio::sync::Semaphore::new(POLLED_NODES_MAX));
        for node in state.nodes.keys().copied().filter(|node| *node != self.context().me) {
            let service = Arc::clone(&service);
            let permits = Arc::clone(&permits);
            poll_tasks.spawn(async move {
                let _permit = permits.acquire_owned().await;
                let report = fetch_report::<NodeStats>(&service, node, "/api/console/stats".to_owned()).await;
                (node, report.map(|stats| stats.checked(node)))
            });
        }
        let core = self.me.upgrade();
        let collect = async move {
            while let Some(Ok((node, mut report))) = poll_tasks.join_next().await {
                let Some(core) = &core else { return };
                if let Err(reason) = &mut report {
                    NodeNames::new(core.control()).replace_ids(reason, "");
                }
                core.cache.record_response(node, core.context().now(), report);
            }
        };
        // The remaining requests continue in the background, each with its own timeout.
        let mut collecting = tokio::spawn(collect);
        let _ = timeout(FLEET_TIMEOUT, &mut collecting).await;
    }
}
