//! The API server. It accepts requests from the Unix socket, from other control nodes and from the console. Every
//! request has a timeout, and requests that may change something are traced.

use std::{
    collections::BTreeMap,
    path::Path,
    pin::Pin,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use axum::{
    Router,
    body::to_bytes,
    extract::{ConnectInfo, Request, State},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use postroad_actors::{
    control::service, ports::links::PeerStream, problem::ProblemAges, start::NodeHandle, trace::TraceSpan,
    workload::routing::requests::RequestCounts,
};
use postroad_api::{
    request::TIMEOUT as REQUEST_TIMEOUT,
    types::{CommandStart, Definition},
};
use postroad_cluster::{
    health::prober::Prober,
    id::{Name, NodeId},
    media::view::BalancerReport,
    vote::Verdict,
    workload::view::ReplicaUsage,
};
use postroad_core::{
    context::{self, TraceContext, in_context},
    trace::TraceId,
};
use postroad_host::{
    api::{exchange::status_of, socket},
    output::{errors::Failure, result::Output},
};
use postroad_runtime::inspect::ROWS_SECONDS;
use tokio::{net::UnixListener, sync::oneshot, task::JoinHandle, time::timeout};

use super::{
    ApiResult, ApiState, compat, conditional,
    console::{FleetCache, Rows},
    jobs::Jobs,
    request::{ApiRequest, Caller},
    route,
    ssh_user::SshChange,
    stop::StopSignal,
};
use crate::model::{
    alerts::{REMEMBERED_CHECKS, RecentProblems},
    node_stats::NodeStats,
};

/// The maximum size of a request body. It comfortably fits the largest secret in Base64.
const BODY_BYTES_MAX: usize = 128 << 10;

/// How long open requests may take to finish when the node stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Like `STOP_TIMEOUT`, but for a handover, which must not be delayed by long polls.
const PAUSE_TIMEOUT: Duration = Duration::from_millis(500);

/// How often to check for problems in the background, so that their start times are accurate.
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(5);

/// On a node that sends alerts, every sixth check also queries the other nodes for their problems.
const FLEET_OBSERVATION_EVERY: u64 = 6;

/// A follower fetches all reports for each check. In a cluster of more than [`SMALL_FLEET_MAX`] nodes, it only runs
/// every third check, which is often enough to keep track of start times.
const FOLLOWER_OBSERVATION_EVERY: u64 = 3;

const SMALL_FLEET_MAX: usize = 50;
const _: () =
    assert!(2 * FLEET_OBSERVATION_EVERY <= REMEMBERED_CHECKS, "the check history must span two observation rounds");

/// Routes a request with a timeout. A request that may change something is traced. It starts a new trace unless the
/// forwarding node already started one.
async fn route_traced(core: &ApiState, call: ApiRequest) -> ApiResult {
    let late = || {
        Err(Failure::timed_out(format!("the node did not respond within {} s", REQUEST_TIMEOUT.as_secs()))
            .hint("The request may still succeed: check postroad status before you try again"))
    };
    if call.method == "GET" {
        return timeout(REQUEST_TIMEOUT, route::route(core, call)).await.unwrap_or_else(|_| late());
    }
    let context = core.context();
    let initial_context = context::context();
    let trace = initial_context.trace.unwrap_or_else(|| TraceId::sampled(context.entropy.next_u64()));
    let at = context.now();
    let kind = format!("{} {}", call.method, call.path.chars().take(200).collect::<String>());
    let doing = TraceContext { trace: Some(trace), by: Some("api".into()) };
    let response =
        timeout(REQUEST_TIMEOUT, in_context(doing, route::route(core, call))).await.unwrap_or_else(|_| late());
    context.trace_spans.note(TraceSpan {
        trace,
        place: "api",
        kind,
        by: initial_context.by.unwrap_or_else(|| "this host".into()),
        at,
        took: context.now().duration_since(at),
        outcome: response.as_ref().map_or_else(|failure| failure.code.to_string(), |_| "done".to_owned()),
        failed: response.is_err(),
    });
    response.map(|output| Output { trace: Some(trace), ..output })
}

/// Handles a request from the socket or from another node.
async fn answer(core: &ApiState, call: ApiRequest) -> (StatusCode, Vec<u8>) {
    // Responses to forwarded requests omit old field names. They would double the size of a page that must fit in one
    // message between nodes. The node that the client contacted adds them.
    let path = call.path.clone();
    let query = call.query.clone();
    let needs_old_names = !call.forwarded || call.is_old;
    match route_traced(core, call).await {
        Ok(mut output) => {
            if needs_old_names {
                compat::add_old_names(&path, &mut output.data, Some(core.context().settings.packet_bytes_max));
                compat::add_empty_fields(&query, &mut output.data);
            }
            (StatusCode::OK, output.envelope().to_string().into_bytes())
        }
        Err(failure) => (status_of(&failure), failure.envelope().to_string().into_bytes()),
    }
}

/// Handles a request over HTTP. `known` is its `If-None-Match` header.
async fn respond(core: &ApiState, call: ApiRequest, known: &str) -> Response {
    if call.method != "GET" {
        return conditional::response("", answer(core, call).await);
    }
    let refused = |failure: &Failure| {
        conditional::response("", (status_of(failure), failure.envelope().to_string().into_bytes()))
    };
    let wait = match conditional::wait(&call) {
        Ok(wait) if !known.is_empty() && route::changes_with_snapshot(&call) => wait,
        Ok(_) => Duration::ZERO,
        Err(failure) => return refused(&failure),
    };
    let permit = (!wait.is_zero()).then(|| core.waiting.try_acquire());
    if matches!(permit, Some(Err(_))) {
        return refused(&conditional::too_many_waiting());
    }
    let context = core.context();
    let fetch = || answer(core, call.clone());
    let response = conditional::wait_for_change(known, wait, || context.next_snapshot(), fetch).await;
    conditional::response(known, response)
}

async fn handle(
    State(core): State<Arc<ApiState>>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    request: Request,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let known = conditional::cached_tags(&parts.headers);
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        let failure = Failure::usage(format!("the request is incomplete or larger than {BODY_BYTES_MAX} bytes"));
        let body = failure.envelope().to_string().into_bytes();
        return conditional::response("", (StatusCode::PAYLOAD_TOO_LARGE, body));
    };
    let mut call =
        ApiRequest { caller, ..ApiRequest::new(parts.method.as_str(), &parts.uri.to_string(), body.to_vec()) };
    let wants_streams = super::commands::has_streams(&call)
        && parts.headers.get(header::UPGRADE).is_some_and(|protocol| protocol == CommandStart::PROTOCOL);
    call.upgrade = parts.extensions.remove().filter(|_| wants_streams);
    let over_ssh = SshChange::from_request(&core, &call, &parts.headers);
    let response = respond(&core, call, known).await;
    if let Some(change) = over_ssh
        && response.status() == StatusCode::OK
    {
        change.note(&core).await;
    }
    if wants_streams && response.status() == StatusCode::OK {
        let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, CommandStart::PROTOCOL)];
        return (StatusCode::SWITCHING_PROTOCOLS, headers).into_response();
    }
    response
}

/// Serves the API over the control protocol. The reference is weak because the node owns the service that holds it, and
/// a strong reference would create a cycle.
struct ControlProtocolApi(Weak<ApiState>);

impl service::ApiHandler for ControlProtocolApi {
    fn answer(
        &self,
        method: String,
        path: String,
        body: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = (u16, Vec<u8>)> + Send>> {
        let core = self.0.upgrade();
        Box::pin(async move {
            let Some(core) = core else {
                let failure = Failure::unreachable("this control node is stopping");
                return (status_of(&failure).as_u16(), failure.envelope().to_string().into_bytes());
            };
            let (status, body) =
                answer(&core, ApiRequest { forwarded: true, ..ApiRequest::new(&method, &path, body) }).await;
            (status.as_u16(), body)
        })
    }

    fn is_open_to_nodes(&self, method: &str, path: &str) -> bool {
        route::is_open_to_nodes(method, path)
    }

    fn is_for_operators(&self, path: &str) -> bool {
        route::is_for_operators(path)
    }

    fn last_output(&self, node: NodeId, workload: Name) -> Pin<Box<dyn Future<Output = Vec<String>> + Send>> {
        let core = self.0.upgrade();
        Box::pin(async move {
            let Some(core) = core else { return Vec::new() };
            core.fetch_last_output(node, &workload).await.unwrap_or_default()
        })
    }

    fn serve_tunnel(&self, stream: Box<dyn PeerStream>) {
        if let Some(core) = self.0.upgrade() {
            tokio::spawn(async move { core.run_command(stream).await });
        }
    }
}

/// The API of a running node.
pub struct ApiServer {
    state: Arc<ApiState>,
    /// `None` while the server is paused.
    accepting: Option<AcceptTask>,
    observing: JoinHandle<()>,
}

/// The task that serves the socket.
struct AcceptTask {
    end: oneshot::Sender<()>,
    server: JoinHandle<()>,
}

impl AcceptTask {
    fn start(listener: UnixListener, state: &Arc<ApiState>) -> Self {
        let (end, ended) = oneshot::channel::<()>();
        let app = Router::new().fallback(handle).with_state(Arc::clone(state));
        let server =
            axum::serve(listener, app.into_make_service_with_connect_info::<Caller>()).with_graceful_shutdown(async {
                // The API stops whether the signal is sent or the sender is dropped.
                let _ = ended.await;
            });
        let server = tokio::spawn(async move {
            if let Err(error) = server.await {
                tracing::error!(%error, "API stopped");
            }
        });
        Self { end, server }
    }
}

/// Serves the node's API on the Unix socket at `path`, and to other control nodes. `acts` controls whether those nodes
/// may restart this node's actors.
///
/// # Errors
///
/// Fails if another process is using the socket, or if the socket cannot be bound.
pub fn serve(path: &Path, node: Arc<NodeHandle>, stop: StopSignal, acts: bool) -> Result<ApiServer, Failure> {
    let listener = socket::bind(path)?;
    let state = Arc::new_cyclic(|me| ApiState {
        node,
        seen: ProblemAges::default(),
        stop,
        acts,
        cache: FleetCache::default(),
        jobs: Jobs::default(),
        host_access: OnceLock::new(),
        socket: path.to_owned(),
        me: Weak::clone(me),
        link_test: tokio::sync::Mutex::default(),
        waiting: tokio::sync::Semaphore::new(conditional::WAITING_MAX),
    });
    state.control().serve_api(Arc::new(ControlProtocolApi(Arc::downgrade(&state))));
    let accepting = Some(AcceptTask::start(listener, &state));
    let observer = Arc::clone(&state);
    let sampler = Arc::clone(&state);
    let problems = async move {
        let mut ticks = tokio::time::interval(OBSERVATION_INTERVAL);
        let mut recent = RecentProblems::default();
        for count in 0..=u64::MAX {
            ticks.tick().await;
            let followed = observer.control().group().filter(|group| !group.is_leader());
            let is_costly = followed.is_some_and(|group| group.state().nodes.len() > SMALL_FLEET_MAX);
            if is_costly && !count.is_multiple_of(FOLLOWER_OBSERVATION_EVERY) {
                continue;
            }
            observer.observe_problems(count.is_multiple_of(FLEET_OBSERVATION_EVERY), &mut recent).await;
        }
    };
    // Checking for problems may wait for the leader, which must not delay usage sampling.
    let observing = tokio::spawn(async move {
        tokio::join!(problems, sampler.sample_usage());
    });
    tracing::info!(socket = %path.display(), "API listening");
    Ok(ApiServer { state, accepting, observing })
}

/// The console's in-process handle to the node's API.
#[derive(Clone)]
pub struct ConsoleApi(Arc<ApiState>);

impl ConsoleApi {
    /// The node's name.
    pub(crate) fn node(&self) -> &str {
        self.0.context().name.as_str()
    }

    /// The path of the API socket.
    pub(crate) fn socket(&self) -> &Path {
        &self.0.socket
    }

    /// Fetches the page at an API path, which may include a query.
    pub(crate) async fn get(&self, address: &str) -> ApiResult {
        Box::pin(route_traced(&self.0, ApiRequest::new("GET", address, Vec::new()))).await
    }

    /// Like [`Self::get`], but returns an HTTP response with JSON. `known` is the client's `If-None-Match` header.
    pub(crate) async fn respond(&self, address: &str, known: &str) -> Response {
        respond(&self.0, ApiRequest::new("GET", address, Vec::new()), known).await
    }

    /// Runs the action at this path of the API, on behalf of the named operator.
    pub(crate) async fn act(&self, method: &str, path: &str, body: &str, by: &str) -> ApiResult {
        let context = TraceContext { trace: None, by: Some(by.into()) };
        let request = ApiRequest::new(method, path, body.as_bytes().to_vec());
        in_context(context, Box::pin(route_traced(&self.0, request))).await
    }

    /// Records in the audit log what an operator is about to do.
    pub(crate) async fn note(&self, who: &Name, what: &str, reason: &str) -> Result<(), Failure> {
        timeout(REQUEST_TIMEOUT, self.0.note(who, what, reason)).await.unwrap_or_else(|_| {
            Err(Failure::timed_out(format!(
                "the cluster did not commit the audit entry within {} s",
                REQUEST_TIMEOUT.as_secs()
            ))
            .hint("Nothing was changed. Check the cluster: postroad status"))
        })
    }

    /// This node's stats and actor rows.
    pub(crate) async fn stats(&self) -> (NodeStats, Rows) {
        (self.0.stats().await, self.0.rows(ROWS_SECONDS))
    }

    /// The node's status, at most a second old.
    pub(crate) async fn recent_status(&self) -> Arc<postroad_actors::status::Status> {
        self.0.recent_status().await
    }

    /// The verdicts on servers (only on control nodes), and this node's own probes.
    pub(crate) fn servers(&self) -> (BTreeMap<Name, Option<Verdict>>, Option<Arc<Prober>>) {
        (self.0.verdicts(), self.0.probes())
    }

    /// The counts of HTTP requests that this node has proxied to workloads.
    pub(crate) fn requests(&self) -> RequestCounts {
        self.0.node.components().workload.routing.requests.counts()
    }

    /// The expiry of the certificate that this node serves for each name, as a Unix time in seconds.
    pub(crate) fn certificate_expiries(&self) -> BTreeMap<String, u64> {
        let shown = self.0.node.components().certificates.shown().hosts.into_iter();
        shown.filter_map(|(host, shown)| Some((host, shown.validity?.expires.0 / 1_000))).collect()
    }

    /// This node's media balancer, if it has one.
    pub(crate) fn media(&self) -> Option<BalancerReport> {
        self.0.node.components().media.balancer_report()
    }

    /// The workloads that this node may run, each with the resource usage of its local replica, if there is one.
    pub(crate) fn replicas(&self) -> BTreeMap<Name, Option<ReplicaUsage>> {
        self.0.node.components().workload.own()
    }
}

impl ApiServer {
    /// Sets the function that lists the host access that a definition grants its containers. Until it is set, no deploy
    /// key can change a workload that has a definition.
    #[doc(hidden)]
    pub fn judge_definitions_by(&self, host_access: fn(&Definition) -> Result<Vec<String>, String>) {
        self.state.host_access.get_or_init(|| host_access);
    }

    /// Returns the console's handle to the API.
    pub fn pages(&self) -> ConsoleApi {
        ConsoleApi(Arc::clone(&self.state))
    }

    /// Removes the socket and stops the API, giving open requests a few seconds to finish.
    pub async fn stop(mut self) {
        self.observing.abort();
        self.stop_accepting(STOP_TIMEOUT).await;
    }

    /// Pauses the API for a handover. Open requests are finished, and new connections wait in the socket's backlog.
    pub async fn pause(&mut self) {
        self.stop_accepting(PAUSE_TIMEOUT).await;
    }

    /// Undoes [`Self::pause`].
    pub fn resume(&mut self) {
        match socket::bind(&self.state.socket) {
            Ok(listener) => self.accepting = Some(AcceptTask::start(listener, &self.state)),
            Err(failure) => tracing::error!(code = %failure.code, "API stopped: {failure}"),
        }
    }

    async fn stop_accepting(&mut self, grace: Duration) {
        socket::remove(&self.state.socket);
        let Some(AcceptTask { end, mut server }) = self.accepting.take() else { return };
        let _ = end.send(());
        if timeout(grace, &mut server).await.is_err() {
            server.abort();
        }
    }
}
