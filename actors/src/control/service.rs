//! Handles the requests that a control node receives for snapshots, certificates, commands and reports.

use std::sync::Arc;

use postroad_cluster::{
    command::{Action, Command, Outcome},
    control::{
        leader,
        releases::Release,
        wire::{
            control::{ControlRequest, ControlResponse},
            update::{ForwardedReport, SnapshotPoll, SnapshotUpdate},
        },
    },
    id::{NodeId, Role, Version},
    limits::REPORT_FORWARD_TIMEOUT,
    refusal::{Code, Refusal, code},
    report::FleetReport,
    state::NodeRecord,
};
use postroad_core::{
    codec,
    level::Level,
    time::{Clock as _, MonotonicTime},
};
use postroad_runtime::locks::lock;
use postroad_transport::connection::Connection;
use postroad_trust::{Issuer, PeerIdentity, PublicKey};

pub use super::context::ApiHandler;
use crate::{
    addresses,
    control::{
        ControlContext, archives, client, evidence,
        inbound::{InboundConnections, NodeShare},
        log_trace,
        poll::PendingPoll,
        publisher::{Publisher, SnapshotCounts},
        remote::{self, RemoteCall, RemoteResponse},
        reports::PreviousReports,
        role, secret_keys,
        signer::Signer,
        tunnel::{self, OpenTunnel},
    },
    ports::sleep,
};

/// Whether a node may read another node's page.
fn may_read(peer: &PeerIdentity, api: Option<&dyn ApiHandler>, path: &str) -> bool {
    peer.roles.contains(&Role::Control)
        || peer.roles.contains(&Role::Operator)
        || api.is_some_and(|api| !api.is_for_operators(path))
}

/// The response when this node is not the leader, or could not reach the leader.
const NO_LEADER: ControlResponse = ControlResponse::NoLeader { leader: None };

/// The service of a control node.
pub struct ControlService {
    pub(crate) context: Arc<ControlContext>,
    inbound: InboundConnections,
    publisher: Publisher,
}

/// The state of one connection from a peer.
struct Caller {
    /// The highest format level that the peer supports.
    reads: Level,
    share: Arc<NodeShare>,
    reports: PreviousReports,
}

impl ControlService {
    pub(crate) fn new(context: Arc<ControlContext>) -> Arc<Self> {
        Arc::new(Self { context, inbound: InboundConnections::default(), publisher: Publisher::default() })
    }

    pub fn snapshot_counts(&self) -> SnapshotCounts {
        self.publisher.counts()
    }

    /// Reads a console page of any node.
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable or the request is rejected.
    pub async fn get_page(&self, node: NodeId, path: String) -> Result<RemoteResponse, Refusal> {
        let call = RemoteCall::Page(path);
        remote::call_from_control(&self.context, &self.inbound, node, call, false).await
    }

    /// Runs the action at an API path on any node. The node may receive the request once from each control node. `body`
    /// is either empty or JSON, and JSON requires format level 2.
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable or the request is rejected. If there was no response, the outcome is unknown.
    pub async fn act_with_body(&self, node: NodeId, path: String, body: Vec<u8>) -> Result<RemoteResponse, Refusal> {
        remote::call_from_control(&self.context, &self.inbound, node, RemoteCall::Act { path, body }, false).await
    }

    /// Opens a stream to the API of any node.
    #[doc(hidden)]
    pub async fn open_tunnel(&self, node: NodeId) -> Result<OpenTunnel, Refusal> {
        tunnel::open(&self.context, Some(&self.inbound), node, false).await
    }

    /// Like [`Self::act_with_body`], on behalf of another control node.
    async fn act_for_control(&self, node: NodeId, path: String, body: Vec<u8>) -> ControlResponse {
        let call = RemoteCall::Act { path, body };
        remote::respond(remote::call_from_control(&self.context, &self.inbound, node, call, true).await)
    }

    /// Sends a command to the leader as this node.
    ///
    /// # Errors
    ///
    /// Fails if the leader cannot be reached or the cluster rejects the command.
    pub async fn propose(&self, action: Action, expected: Option<Version>) -> Result<Outcome, Refusal> {
        let command = Command { at: self.context.node.clock.wall(), proposer: self.context.node.me, expected, action };
        match client::propose(&self.context, command).await? {
            Outcome::Refused(refusal) => Err(refusal),
            outcome => Ok(outcome),
        }
    }

    /// Serves a peer's requests until its connection ends.
    pub(crate) async fn serve(self: Arc<Self>, connection: Connection) {
        let peer = connection.peer();
        let share = self.inbound.add(&connection, self.context.node.now());
        let caller = Arc::new(Caller { reads: connection.level(), share, reports: PreviousReports::default() });
        let shared_service = Arc::clone(&self);
        let opener = Arc::clone(&peer);
        let tunnels = move |opened| {
            let service = Arc::clone(&shared_service);
            let peer = role::as_agreed(&shared_service.context, opener.get().clone());
            if service.check_key(&peer).is_ok() {
                tokio::spawn(
                    async move { tunnel::accept(&service.context, Some(&service.inbound), &peer, opened).await },
                );
            }
        };
        let shared_service = Arc::clone(&self);
        let handler = move |request: ControlRequest, deadline: MonotonicTime| {
            let service = Arc::clone(&shared_service);
            let mut peer = peer.get().clone();
            let caller = Arc::clone(&caller);
            // Skip the role check for Raft, because a lagging member may first learn of a new control node when that
            // node contacts it as the leader.
            if !matches!(request, ControlRequest::Raft { .. }) {
                peer = role::as_agreed(&shared_service.context, peer);
            }
            async move { service.answer(&peer, &caller, request, deadline).await }
        };
        connection.serve_with_tunnels(handler, Some(Box::new(tunnels))).await;
        self.inbound.remove(&connection);
    }

    async fn answer(
        &self,
        peer: &PeerIdentity,
        caller: &Caller,
        request: ControlRequest,
        deadline: MonotonicTime,
    ) -> ControlResponse {
        // The evidence is collected before the peer's key is checked, because the peer may have received that key after
        // the backup.
        if let ControlRequest::SnapshotPoll(poll) = &request
            && let Err(refusal) = evidence::collect(&self.context, &self.inbound, peer, &caller.share, poll.have).await
        {
            return ControlResponse::Refused(refusal);
        }
        if let Err(refusal) = self.check_key(peer) {
            return ControlResponse::Refused(refusal);
        }
        if caller.reads == Level::FIRST {
            // An older leader sends no report here, and a downgraded node should be detected before its first report.
            self.note_release(peer.node, &Release::unannounced());
        }
        let control = peer.roles.contains(&Role::Control);
        let share = &*caller.share;
        match request {
            ControlRequest::SnapshotAfter { have, content_hash } => {
                let poll = SnapshotPoll { have, content_hash, digest: None, is_spare: false };
                self.snapshot(peer.node, caller, poll, false, deadline).await
            }
            ControlRequest::SnapshotPoll(poll) => self.snapshot(peer.node, caller, poll, true, deadline).await,
            ControlRequest::CertificateRenew { public } => self.certificate(peer, public),
            ControlRequest::Propose { command } => self.proposed(peer, share, *command).await,
            ControlRequest::Report(report) => {
                self.handle_full_report(peer.node, share, Release::unannounced(), report).await
            }
            ControlRequest::AnnouncedReport { release, report } => {
                self.handle_full_report(peer.node, share, release, report).await
            }
            ControlRequest::ReportUpdate { release, report } => match caller.reports.next(peer.node, &report) {
                Ok(report) => self.reported(peer.node, share, release, report).await,
                Err(refusal) => ControlResponse::Refused(refusal),
            },
            ControlRequest::ReportsForward(reports) if control => self.forwarded(&caller.reports, reports),
            ControlRequest::FleetReports if control => {
                self.context.fleet_reports().map_or(NO_LEADER, ControlResponse::FleetReports)
            }
            ControlRequest::AnnouncedReportForward { from, release, report } if control => {
                self.note_release(from, &release);
                self.to_leader_actor(from, report)
            }
            ControlRequest::Releases if control => ControlResponse::Releases(self.context.announced()),
            ControlRequest::ReportForward { from, report } if control => self.to_leader_actor(from, report),
            ControlRequest::SecretKeys { ids } => {
                let _permit = share.page().await;
                secret_keys::export_keys(&self.context, peer, ids)
            }
            ControlRequest::ArchiveRead { id, offset, fetch_missing } => {
                let _permit = share.page().await;
                let part = archives::read_part(&self.context, id, offset, fetch_missing, control).await;
                part.map_or_else(ControlResponse::Refused, ControlResponse::ArchivePart)
            }
            ControlRequest::SecretKeyStore { id, key } if control => {
                let stored = secret_keys::store(&self.context, id, key).await;
                stored.map_or_else(ControlResponse::Refused, |()| ControlResponse::Done)
            }
            ControlRequest::Raft { message } if control => self.raft(peer.node, message).await,
            ControlRequest::Api { method, path, body } if control || peer.roles.contains(&Role::Operator) => {
                match self.context.api() {
                    Some(api) => {
                        let (status, body) = api.answer(method, path, body).await;
                        ControlResponse::Api { status, body }
                    }
                    None => refused(code::NO_API, "this control node has no API", "Try another control node"),
                }
            }
            ControlRequest::PageGet { path, .. } if !may_read(peer, self.context.api().map(AsRef::as_ref), &path) => {
                refused(
                    code::NOT_ALLOWED,
                    "only operators and control nodes can read the output of workloads",
                    "Run the command on a control node, or on the host itself",
                )
            }
            ControlRequest::PageGet { node, path } => {
                // Other control nodes are not limited, because they request pages on behalf of all nodes.
                let _permit = if control { None } else { Some(share.page().await) };
                let call = RemoteCall::Page(path);
                remote::respond(remote::call_from_control(&self.context, &self.inbound, node, call, control).await)
            }
            ControlRequest::RemoteAction { node, path } if control => {
                self.act_for_control(node, path, Vec::new()).await
            }
            ControlRequest::RemoteRequest { node, path, body } if control => {
                self.act_for_control(node, path, body).await
            }
            _ => refused(
                code::ROLE_MISSING,
                "only control nodes can make this request",
                "Use a certificate with the control role",
            ),
        }
    }

    /// Checks that the peer has the key that its node joined with, because any control node could certify another key
    /// for that node's id. Control nodes are exempt: no issuing key can forge their certificates, and those may be
    /// newer than the state here.
    fn check_key(&self, peer: &PeerIdentity) -> Result<(), Refusal> {
        // Connections are checked against the snapshot, which lags behind the state after `control recover`. A single
        // Raft message from an excluded node would depose this leader.
        let is_revoked = |group: &postroad_raft::Consensus| group.state().revoked_nodes.contains(&peer.node);
        if peer.roles.contains(&Role::Control) && self.context.consensus.as_ref().is_some_and(is_revoked) {
            let message = format!("{} is no longer a control node of this cluster", peer.node);
            return Err(Refusal::new(code::CERTIFICATE_REVOKED, message, "Shut that node down"));
        }
        if peer.roles.contains(&Role::Control) || PublicKey(self.record(peer.node)?.public) == peer.public {
            return Ok(());
        }
        let message = format!("{} joined with a different key", peer.node);
        Err(Refusal::new(code::KEY_OTHER, message, "Give it a new key: postroad node re-enroll NAME"))
    }

    async fn raft(&self, from: NodeId, message: Vec<u8>) -> ControlResponse {
        match &self.context.consensus {
            Some(consensus) => ControlResponse::Raft { message: consensus.handle(from, message).await },
            None => ControlResponse::Refused(client::not_control()),
        }
    }

    /// Returns the signer, once the authority has certified this node and the cluster has committed that.
    fn signer(&self) -> Result<Signer, Refusal> {
        let missing = || {
            Refusal::new(
                code::NOT_CERTIFIED,
                "this control node is not certified to sign yet",
                "Promote it: postroad control promote NAME --authority FILE",
            )
        };
        let keys = self.context.node.stored_identity().issuing().ok_or_else(missing)?;
        let key_signature = keys.snapshot_key_signature.ok_or_else(missing)?;
        let state = self.context.consensus.as_ref().ok_or_else(client::not_control)?.state();
        if state.issuers.get(&self.context.node.me).is_none_or(|issuer| issuer.snapshot_key != keys.snapshot.public().0)
        {
            return Err(missing());
        }
        Ok(Signer { node: self.context.node.me, key: keys.snapshot, key_signature })
    }

    pub(super) fn issuer(&self) -> Result<Issuer, Refusal> {
        self.signer()?;
        let stored = self.context.node.stored_identity();
        let issuer = stored.issuing().and_then(|keys| keys.certified_issuer(&stored.cluster));
        let hint = "Promote this node again: postroad control promote NAME --authority FILE";
        match issuer {
            Some(Ok(issuer)) => Ok(issuer),
            Some(Err(error)) => Err(Refusal::new(error.code(), error.to_string(), hint)),
            None => {
                Err(Refusal::new(code::NOT_CERTIFIED, "this control node is not certified to issue certificates", hint))
            }
        }
    }

    async fn snapshot(
        &self,
        node: NodeId,
        caller: &Caller,
        poll: SnapshotPoll,
        takes_deltas: bool,
        deadline: MonotonicTime,
    ) -> ControlResponse {
        let Some(consensus) = &self.context.consensus else { return ControlResponse::Refused(client::not_control()) };
        let signer = match self.signer() {
            Ok(signer) => signer,
            Err(refusal) => return ControlResponse::Refused(refusal),
        };
        let reads = caller.reads;
        let share = &*caller.share;
        let publisher = &self.publisher;
        let clock = &*self.context.node.clock;
        *lock(&share.poll) = Some(poll);
        let waiter = PendingPoll { node, reads, takes_deltas, share, consensus, publisher, signer, clock };
        match waiter.answer(poll, deadline).await {
            Ok(Some(update)) if takes_deltas => ControlResponse::SnapshotUpdate(Box::new(update)),
            Ok(Some(SnapshotUpdate { signed, trace: Some(trace), .. })) => {
                ControlResponse::SnapshotTraced { trace, signed: Box::new(signed) }
            }
            Ok(Some(update)) => ControlResponse::Snapshot(Box::new(update.signed)),
            Ok(None) => ControlResponse::Unchanged,
            Err(refusal) => ControlResponse::Refused(refusal),
        }
    }

    async fn proposed(&self, peer: &PeerIdentity, share: &NodeShare, command: Command) -> ControlResponse {
        let Some(consensus) = &self.context.consensus else { return ControlResponse::Refused(client::not_control()) };
        if let Err(refusal) = self.check_issuer(&command.action) {
            return ControlResponse::Refused(refusal);
        }
        let about_itself = matches!(command.action, Action::NodeUpdate { .. } | Action::IssuerAdd { .. });
        if peer.roles.contains(&Role::Control) && !(about_itself && command.proposer == peer.node) {
            // The sender has already looked up the leader, so a command is never forwarded twice.
            return match log_trace::propose(&self.context, consensus, command).await {
                Ok((_, outcome)) => ControlResponse::Outcome(outcome),
                Err(postroad_raft::ProposeError::NotLeader { leader }) => ControlResponse::NoLeader { leader },
                Err(postroad_raft::ProposeError::Level(refusal)) => ControlResponse::Refused(refusal),
                Err(error) => ControlResponse::Refused(Refusal::new(error.code(), error.to_string(), "Try again")),
            };
        }
        if command.proposer != peer.node {
            return refused(code::NOT_ALLOWED, "the command claims to come from another node", "Name yourself");
        }
        if let Err(refusal) = consensus.state().may_propose(peer.node, &command.action) {
            return ControlResponse::Refused(refusal);
        }
        let proposing = (!peer.roles.contains(&Role::Operator)).then(|| share.propose(self.context.node.now()));
        let mut proposing = match proposing.transpose() {
            Ok(proposing) => proposing,
            Err(refusal) => return ControlResponse::Refused(refusal),
        };
        let result = client::propose(&self.context, command).await;
        // A proposal that reached no leader cost no write, so it does not count toward the node's rate limit.
        if let Some(recent) = &mut proposing
            && result.as_ref().is_err_and(|refusal| refusal.code == code::NO_LEADER)
        {
            recent.pop_back();
        }
        result.map_or_else(ControlResponse::Refused, ControlResponse::Outcome)
    }

    async fn handle_full_report(
        &self,
        from: NodeId,
        share: &NodeShare,
        release: Release,
        report: FleetReport,
    ) -> ControlResponse {
        if let Err(refusal) = report.check_size() {
            tracing::debug!(%from, %refusal, "rejected a report");
            return ControlResponse::Refused(refusal);
        }
        // A lost report is harmless, because another one follows.
        self.reported(from, share, release, report).await;
        ControlResponse::Done
    }

    /// Passes a report to the leader. Responds with `Done` if the leader received it and still has quorum.
    async fn reported(
        &self,
        from: NodeId,
        share: &NodeShare,
        release: Release,
        mut report: FleetReport,
    ) -> ControlResponse {
        let context = &self.context;
        let release = release.cleaned();
        self.note_release(from, &release);
        let Some(consensus) = &context.consensus else { return NO_LEADER };
        // A node gets no snapshot for entries that do not concern it. If its content is current, treat its report as
        // being at the newest version.
        let poll = lock(&share.poll).filter(|poll| poll.have == report.snapshot);
        if let Some(version) = poll.and_then(|poll| self.publisher.confirm(consensus, from, &poll)) {
            report.snapshot = report.snapshot.max(version);
        }
        let Some(leader) = consensus.leadership().get().leader else { return NO_LEADER };
        if leader == context.node.me {
            let delivered = self.to_leader_actor(from, report);
            return consensus.leader().map_or(NO_LEADER, |_| delivered);
        }
        let delivery = async {
            if context.level() > Level::FIRST {
                return context.reports.add(from, release, codec::encode_at(context.level(), &report)).await.is_ok();
            }
            let request = |level| match level {
                Level::FIRST => Some(ControlRequest::ReportForward { from, report }),
                _ => Some(ControlRequest::AnnouncedReportForward { from, release, report }),
            };
            matches!(context.client.call_with(leader, request, client::LEADER_TIMEOUT).await, Ok(ControlResponse::Done))
        };
        tokio::select! {
            biased;
            is_delivered = delivery => if is_delivered { ControlResponse::Done } else { NO_LEADER },
            () = sleep(&*context.node.clock, REPORT_FORWARD_TIMEOUT) => NO_LEADER,
        }
    }

    fn forwarded(&self, previous: &PreviousReports, reports: Vec<ForwardedReport>) -> ControlResponse {
        let Some(group) = self.context.group().filter(|group| group.is_leader()) else { return NO_LEADER };
        let state = group.state();
        for ForwardedReport { from, release, report } in
            reports.into_iter().filter(|forwarded| state.nodes.contains_key(&forwarded.from))
        {
            match previous.next(from, &report) {
                Ok(report) => {
                    self.note_release(from, &release);
                    self.to_leader_actor(from, report);
                }
                Err(refusal) => return ControlResponse::Refused(refusal),
            }
        }
        group.leader().map_or(NO_LEADER, |_| ControlResponse::Done)
    }

    fn note_release(&self, node: NodeId, release: &Release) {
        if let Some(group) = self.context.group() {
            lock(&self.context.releases).heard(&group.state(), node, release, self.context.node.now());
        }
    }

    fn to_leader_actor(&self, from: NodeId, report: FleetReport) -> ControlResponse {
        if let Some(reporter) = self.context.reporter() {
            reporter.heard(from, &report);
        }
        if let Some(leader) = addresses::leader(&self.context.node.registry) {
            let _ = leader.send(leader::Event::Reported { from, report: Box::new(report) });
        }
        ControlResponse::Done
    }

    /// Checks that a new issuer has the authority's signature. Only that signature makes a control node, and a token is
    /// not enough.
    fn check_issuer(&self, action: &Action) -> Result<(), Refusal> {
        let Action::IssuerAdd { node, issuer } = action else { return Ok(()) };
        let trust = self.context.node.credentials.trust.current();
        trust.verify_issuer(*node, issuer, self.context.node.wall()).map_err(|error| {
            let hint = "Promote it with this cluster's authority file: postroad control promote NAME --authority FILE";
            Refusal::new(error.code(), error.to_string(), hint)
        })
    }

    pub(super) fn record(&self, node: NodeId) -> Result<NodeRecord, Refusal> {
        let state = self.context.consensus.as_ref().ok_or_else(client::not_control)?.state();
        state.node(node).cloned()
    }
}

fn refused(code: Code, message: &str, hint: &str) -> ControlResponse {
    ControlResponse::Refused(Refusal::new(code, message, hint))
}
