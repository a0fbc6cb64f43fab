//! What a control node answers: snapshots, certificates, commands, facts and joins.

use std::{collections::BTreeSet, future::Future, pin::Pin, sync::Arc, time::Duration};

use postroad_cluster::{
    command::{Action, Command, Enrolment, Outcome},
    control::{
        leader,
        releases::Release,
        wire::{
            control::{ControlRequest, ControlResponse},
            join::JoinResponse,
        },
    },
    id::{NodeId, PublicKeyBytes, Role, TokenId, Version},
    limits::{CERTIFICATE_LIFETIME, VERSION_AHEAD_MAX},
    refusal::{Code, Refusal, code},
    report::FleetReport,
    state::NodeRecord,
};
use postroad_core::{
    level::Level,
    time::{Clock as _, MonotonicTime},
};
use postroad_runtime::locks::lock;
use postroad_transport::{
    connection::Connection,
    endpoint::Joiner,
    join::{JoinOutcome, JoinService, JoinSubject, handle_join},
};
use postroad_trust::{Issuer, PeerIdentity, PublicKey, Subject, TokenVerifier};

use crate::{
    addresses,
    control::{
        ControlContext, client,
        inbound::{InboundConnections, LastSnapshot, NodeShare},
        log_trace,
        remote::{self, RemoteCall, RemoteResponse},
        secret_keys,
        signer::Signer,
    },
};

/// Handles API requests that come over the control protocol.
pub trait ApiHandler: Send + Sync {
    /// Answers one request with a status and a JSON body.
    fn answer(
        &self,
        method: String,
        path: String,
        body: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = (u16, Vec<u8>)> + Send>>;

    /// Whether other nodes may request it: every member may read pages, control nodes may also act for their consoles.
    fn is_open_to_nodes(&self, method: &str, path: &str) -> bool;

    /// Whether of other members only operators and control nodes may read this page, which may hold secrets.
    fn is_for_operators(&self, path: &str) -> bool;
}

/// Whether a node may read a page of another one.
fn may_read(peer: &PeerIdentity, api: Option<&dyn ApiHandler>, path: &str) -> bool {
    peer.roles.contains(&Role::Control)
        || peer.roles.contains(&Role::Operator)
        || api.is_some_and(|api| !api.is_for_operators(path))
}

/// The service of a control node.
pub struct ControlService {
    pub(crate) context: Arc<ControlContext>,
    inbound: InboundConnections,
}

impl ControlService {
    pub(crate) fn new(context: Arc<ControlContext>) -> Arc<Self> {
        Arc::new(Self { context, inbound: InboundConnections::default() })
    }

    /// Reads a console page of any node.
    ///
    /// # Errors
    /// Why there is no answer, for people.
    pub async fn get_page(&self, node: NodeId, path: String) -> Result<RemoteResponse, Refusal> {
        let call = RemoteCall::Page(path);
        remote::call_from_control(&self.context, &self.inbound, node, call, false).await
    }

    /// Has any node do what a path of its API does.
    ///
    /// # Errors
    /// Why it did not, for people. Without an answer the outcome is unknown.
    pub async fn act(&self, node: NodeId, path: String) -> Result<RemoteResponse, Refusal> {
        remote::call_from_control(&self.context, &self.inbound, node, RemoteCall::Act(path), false).await
    }

    /// Sends a command to the leader as this node.
    ///
    /// # Errors
    /// A refusal for people.
    pub async fn propose(&self, action: Action, expected: Option<Version>) -> Result<Outcome, Refusal> {
        let command = Command { at: self.context.node.clock.wall(), proposer: self.context.node.me, expected, action };
        match client::propose(&self.context, command).await? {
            Outcome::Refused(refusal) => Err(refusal),
            outcome => Ok(outcome),
        }
    }

    /// Answers a peer's requests until its connection ends.
    pub(crate) async fn serve(self: Arc<Self>, connection: Connection) {
        let (peer, reads) = (connection.peer(), connection.level());
        let share = self.inbound.add(&connection, self.context.node.now());
        let of = Arc::clone(&self);
        let handler = move |request: ControlRequest, deadline: MonotonicTime| {
            let (service, peer, share) = (Arc::clone(&of), peer.get().clone(), Arc::clone(&share));
            async move { service.answer(&peer, reads, &share, request, deadline).await }
        };
        connection.serve_until::<ControlRequest, ControlResponse, _, _>(handler).await;
        self.inbound.remove(&connection);
    }

    async fn answer(
        &self,
        peer: &PeerIdentity,
        reads: Level,
        share: &NodeShare,
        request: ControlRequest,
        deadline: MonotonicTime,
    ) -> ControlResponse {
        if let Err(refusal) = self.check_key(peer) {
            return ControlResponse::Refused(refusal);
        }
        if reads == Level::FIRST {
            // An older leader sends no report here, and a node that has gone back is known before its first one.
            self.note_release(peer.node, &Release::unannounced());
        }
        let control = peer.roles.contains(&Role::Control);
        match request {
            ControlRequest::SnapshotAfter { have, content_hash } => {
                self.snapshot_after(peer.node, reads, share, have, content_hash, deadline).await
            }
            ControlRequest::CertificateRenew { public } => self.certificate(peer, public),
            ControlRequest::Propose { command } => self.proposed(peer, share, *command).await,
            ControlRequest::Report(report) => self.reported(peer.node, Release::unannounced(), report).await,
            ControlRequest::AnnouncedReport { release, report } => {
                self.reported(peer.node, release.cleaned(), report).await
            }
            ControlRequest::AnnouncedReportForward { from, release, report } if control => {
                self.note_release(from, &release);
                self.to_leader_actor(from, report)
            }
            ControlRequest::Releases if control => ControlResponse::Releases(self.context.announced()),
            ControlRequest::ReportForward { from, report } if control => self.to_leader_actor(from, report),
            ControlRequest::SecretKeys { ids } => {
                let _permit = share.page().await;
                secret_keys::give(&self.context, peer, ids)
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
                    None => refused(code::NO_API, "this control node serves no API", "Ask another control node"),
                }
            }
            ControlRequest::PageGet { path, .. } if !may_read(peer, self.context.api().map(AsRef::as_ref), &path) => {
                refused(
                    code::NOT_ALLOWED,
                    "only operators and control nodes may read the output of workloads",
                    "Run the command on a control node, or on the host itself",
                )
            }
            ControlRequest::PageGet { node, path } => {
                // Other control nodes ask for all nodes.
                let _permit = if control { None } else { Some(share.page().await) };
                let call = RemoteCall::Page(path);
                remote::respond(remote::call_from_control(&self.context, &self.inbound, node, call, control).await)
            }
            ControlRequest::RemoteAction { node, path } if control => {
                let call = RemoteCall::Act(path);
                remote::respond(remote::call_from_control(&self.context, &self.inbound, node, call, true).await)
            }
            _ => refused(
                code::ROLE_MISSING,
                "only control nodes may ask this",
                "Use a certificate with the role control",
            ),
        }
    }

    /// Checks that the peer has the key that its node joined with. Any control node's issuing key can certify another
    /// key for that number; a control node's own certificate is beyond that, and may be newer than the state here.
    fn check_key(&self, peer: &PeerIdentity) -> Result<(), Refusal> {
        if peer.roles.contains(&Role::Control) || self.key_of(peer.node)? == peer.public {
            return Ok(());
        }
        let message = format!("{} joined with a different key", peer.node);
        Err(Refusal::new(code::KEY_OTHER, message, "Restore the node's data directory, or join again with a new token"))
    }

    async fn raft(&self, from: NodeId, message: Vec<u8>) -> ControlResponse {
        match &self.context.consensus {
            Some(consensus) => ControlResponse::Raft { message: consensus.handle(from, message).await },
            None => ControlResponse::Refused(client::not_control()),
        }
    }

    /// The signer, once the authority has certified this node and the cluster has agreed on it.
    fn signer(&self) -> Result<Signer, Refusal> {
        let missing = || {
            Refusal::new(
                code::NOT_CERTIFIED,
                "this control node may not sign yet",
                "Certify it: postroad control promote NAME --authority FILE",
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

    fn issuer(&self) -> Result<Issuer, Refusal> {
        self.signer()?;
        let stored = self.context.node.stored_identity();
        let issuer = stored.issuing().and_then(|keys| keys.certified_issuer(&stored.cluster));
        let hint = "Certify this node again: postroad control promote NAME --authority FILE";
        match issuer {
            Some(Ok(issuer)) => Ok(issuer),
            Some(Err(error)) => Err(Refusal::new(error.code(), error.to_string(), hint)),
            None => Err(Refusal::new(code::NOT_CERTIFIED, "this control node may not issue certificates", hint)),
        }
    }

    async fn snapshot_after(
        &self,
        recipient: NodeId,
        reads: Level,
        share: &NodeShare,
        have: Version,
        content_hash: Option<[u8; 32]>,
        deadline: MonotonicTime,
    ) -> ControlResponse {
        let Some(consensus) = &self.context.consensus else { return ControlResponse::Refused(client::not_control()) };
        let signer = match self.signer() {
            Ok(signer) => signer,
            Err(refusal) => return ControlResponse::Refused(refusal),
        };
        // A round trip earlier, so that the answer arrives in time.
        let margin = Duration::from_millis(500);
        let limit =
            self.context.node.clock.sleep_until(MonotonicTime(deadline.0.saturating_sub(margin.as_nanos() as u64)));
        tokio::pin!(limit);
        let mut applied = consensus.applied();
        loop {
            let version = consensus.state().version;
            // What is far ahead is of a removed control node: it counts as nothing, and the node has to hear of that.
            let have = if have.0 > version.0 + VERSION_AHEAD_MAX { Version(0) } else { have };
            if version > have {
                let mut last = share.snapshot(&*self.context.node.clock, have).await;
                let state = consensus.state();
                if reads < state.level {
                    let (level, needs) = (state.level, state.level.releases());
                    let message = format!("the cluster is at format level {level}, which needs {needs}");
                    return refused(code::LEVEL_UNSUPPORTED, &message, "Upgrade this node");
                }
                *last = LastSnapshot { at: self.context.node.now(), version: state.version };
                let traced = log_trace::newest_trace(consensus, have.0, state.version.0);
                return match (signer.snapshot(&state, recipient, content_hash).map(Box::new), traced) {
                    (Some(signed), Some(trace)) => ControlResponse::SnapshotTraced { trace, signed },
                    (Some(signed), None) => ControlResponse::Snapshot(signed),
                    (None, _) => refused(code::NODE_UNKNOWN, "this node was removed from the cluster", "Join again"),
                };
            }
            tokio::select! {
                biased;
                alive = applied.changed() => if !alive { return ControlResponse::Unchanged },
                () = &mut limit => return ControlResponse::Unchanged,
            }
        }
    }

    fn certificate(&self, peer: &PeerIdentity, public: [u8; 32]) -> ControlResponse {
        let Some(consensus) = &self.context.consensus else { return ControlResponse::Refused(client::not_control()) };
        let state = consensus.state();
        let Some(record) = state.nodes.get(&peer.node).filter(|record| record.public == public) else {
            return refused(code::NODE_UNKNOWN, "no node with this id has this key", "Join again with a new token");
        };
        match self.issue(peer.node, record.roles.clone(), public) {
            Ok(chain) => ControlResponse::Certificate { chain },
            Err(refusal) => ControlResponse::Refused(refusal),
        }
    }

    fn issue(&self, node: NodeId, roles: BTreeSet<Role>, public: PublicKeyBytes) -> Result<Vec<Vec<u8>>, Refusal> {
        let subject = Subject { node, roles, lifetime: CERTIFICATE_LIFETIME };
        self.issuer()?
            .issue(&subject, PublicKey(public), self.context.node.clock.wall(), &*self.context.node.entropy)
            .map_err(|error| Refusal::new(error.code(), error.to_string(), "Check this control node's log"))
    }

    async fn proposed(&self, peer: &PeerIdentity, share: &NodeShare, command: Command) -> ControlResponse {
        let Some(consensus) = &self.context.consensus else { return ControlResponse::Refused(client::not_control()) };
        if let Err(refusal) = self.check_issuer(&command.action) {
            return ControlResponse::Refused(refusal);
        }
        let about_itself = matches!(command.action, Action::NodeUpdate { .. } | Action::IssuerAdd { .. });
        if peer.roles.contains(&Role::Control) && !(about_itself && command.proposer == peer.node) {
            // The sender has already looked for the leader: nothing is forwarded twice.
            return match log_trace::propose(&self.context, consensus, command).await {
                Ok((_, outcome)) => ControlResponse::Outcome(outcome),
                Err(postroad_raft::ProposeError::NotLeader { leader }) => ControlResponse::NoLeader { leader },
                Err(postroad_raft::ProposeError::Level(refusal)) => ControlResponse::Refused(refusal),
                Err(error) => ControlResponse::Refused(Refusal::new(error.code(), error.to_string(), "Try again")),
            };
        }
        if command.proposer != peer.node {
            return refused(code::NOT_ALLOWED, "the command names another node as its author", "Name yourself");
        }
        if let Err(refusal) = consensus.state().may_propose(peer.node, &command.action) {
            return ControlResponse::Refused(refusal);
        }
        let proposing = (!peer.roles.contains(&Role::Operator)).then(|| share.propose(self.context.node.now()));
        let _proposing = match proposing.transpose() {
            Ok(proposing) => proposing,
            Err(refusal) => return ControlResponse::Refused(refusal),
        };
        match client::propose(&self.context, command).await {
            Ok(outcome) => ControlResponse::Outcome(outcome),
            Err(refusal) => ControlResponse::Refused(refusal),
        }
    }

    async fn reported(&self, from: NodeId, release: Release, report: FleetReport) -> ControlResponse {
        if let Err(refusal) = report.check_size() {
            tracing::debug!(%from, %refusal, "a report was refused");
            return ControlResponse::Refused(refusal);
        }
        self.note_release(from, &release);
        let leader = self.context.consensus.as_ref().and_then(|consensus| consensus.leadership().get().leader);
        match leader {
            Some(leader) if leader == self.context.node.me => return self.to_leader_actor(from, report),
            Some(leader) => {
                let request = |level| match level {
                    Level::FIRST => Some(ControlRequest::ReportForward { from, report }),
                    _ => Some(ControlRequest::AnnouncedReportForward { from, release, report }),
                };
                // A lost report does no harm: the next one follows.
                let _ = self.context.client.ask_with(leader, request, client::LEADER_TIMEOUT).await;
            }
            None => {}
        }
        ControlResponse::Done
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

    /// A new issuer needs the authority's signature, which alone makes a control node: a token does not.
    fn check_issuer(&self, action: &Action) -> Result<(), Refusal> {
        let Action::IssuerAdd { node, issuer } = action else { return Ok(()) };
        let trust = self.context.node.credentials.trust.current();
        trust.verify_issuer(*node, issuer, self.context.node.wall()).map_err(|error| {
            let hint = "Have this cluster's authority certify it: postroad control promote NAME --authority FILE";
            Refusal::new(error.code(), error.to_string(), hint)
        })
    }

    /// Answers a host that has no valid certificate.
    pub(crate) async fn join(self: Arc<Self>, joiner: Joiner) {
        let from = joiner.remote_address();
        match handle_join(joiner, &*self).await {
            JoinOutcome::Answered { subject: JoinSubject::Token(token), refused: None, .. } => {
                tracing::info!(%from, %token, "node joined");
            }
            JoinOutcome::Answered { subject: JoinSubject::Node(node), refused: None, .. } => {
                tracing::info!(%from, %node, "renewed the expired certificate of a node");
            }
            JoinOutcome::Answered { subject, refused: Some(code), .. } => {
                tracing::warn!(%from, %subject, %code, "a join was refused");
            }
            JoinOutcome::Nothing => tracing::debug!(%from, "join connection closed without a request"),
        }
    }

    async fn enrolled(&self, token: TokenId, enrolment: Enrolment) -> Result<JoinResponse, Refusal> {
        // Before anything is committed: a control node that cannot issue must not use up a token.
        self.issuer()?;
        let public = enrolment.public;
        let Outcome::Enrolled { node, roles } = self.propose(Action::Enrol { token, enrolment }, None).await? else {
            return Err(Refusal::new(code::OUTCOME_UNKNOWN, "the join had an unexpected outcome", "Try again"));
        };
        self.welcome(node, roles, public)
    }

    fn renewed(&self, node: NodeId) -> Result<JoinResponse, Refusal> {
        let record = self.record(node)?;
        self.welcome(node, record.roles, record.public)
    }

    fn welcome(&self, node: NodeId, roles: BTreeSet<Role>, public: PublicKeyBytes) -> Result<JoinResponse, Refusal> {
        let chain = self.issue(node, roles.clone(), public)?;
        let state = self.context.consensus.as_ref().ok_or_else(client::not_control)?.state();
        Ok(JoinResponse::Welcome {
            cluster: self.context.node.cluster.clone(),
            node,
            roles,
            chain,
            authorities: state.authorities.clone(),
            controls: state.controls(),
        })
    }

    fn record(&self, node: NodeId) -> Result<NodeRecord, Refusal> {
        let state = self.context.consensus.as_ref().ok_or_else(client::not_control)?.state();
        state.node(node).cloned()
    }
}

impl JoinService for ControlService {
    fn verifier(&self, token: TokenId) -> Result<TokenVerifier, Refusal> {
        let state = self.context.consensus.as_ref().ok_or_else(client::not_control)?.state();
        let record = state.tokens.get(&token).ok_or_else(|| {
            let hint = "Create a token: postroad token create --role node";
            Refusal::new(code::TOKEN_UNKNOWN, "this cluster did not create this token, or no longer remembers it", hint)
        })?;
        Ok(TokenVerifier::from_bytes(record.verifier.0))
    }

    async fn enrol(&self, token: TokenId, enrolment: Enrolment) -> JoinResponse {
        self.enrolled(token, enrolment).await.unwrap_or_else(JoinResponse::Refused)
    }

    fn level(&self) -> Level {
        self.context.level()
    }

    fn key_of(&self, node: NodeId) -> Result<PublicKey, Refusal> {
        Ok(PublicKey(self.record(node)?.public))
    }

    fn renew(&self, node: NodeId) -> JoinResponse {
        self.renewed(node).unwrap_or_else(JoinResponse::Refused)
    }
}

fn refused(code: Code, message: &str, hint: &str) -> ControlResponse {
    ControlResponse::Refused(Refusal::new(code, message, hint))
}
