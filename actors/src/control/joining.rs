//! Handles requests from hosts without a valid certificate, which either join the cluster or return by proving their
//! key.
//!
//! This module also issues certificates for existing members.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use postroad_cluster::{
    command::{Action, Enrolment, Outcome},
    control::wire::{
        control::{ControlRequest, ControlResponse},
        join::JoinResponse,
    },
    id::{Name, NodeId, PublicKeyBytes, Role, TokenId},
    limits::{CERTIFICATE_LIFETIME, REENROLMENT_SILENCE},
    refusal::{Refusal, code},
    state::TokenHolder,
};
use postroad_core::level::Level;
use postroad_transport::{
    endpoint::Joiner,
    join::{JoinOutcome, JoinService, JoinSubject, handle_join},
};
use postroad_trust::{PeerIdentity, PublicKey, Subject, TokenVerifier};

use super::{client, service::ControlService};
use crate::ports::sleep;

/// The error for an attempt to re-enroll a control node that is still running.
#[doc(hidden)]
#[must_use]
pub fn still_runs(name: &Name) -> Refusal {
    Refusal::new(
        code::REENROLL_CONTROL,
        format!(
            "control node {name} is still running, and a control node can only be re-enrolled with an empty data \
             directory"
        ),
        format!("Stop {name}, move its data directory away, and run this command again"),
    )
}

impl ControlService {
    /// Serves a host that has no valid certificate.
    pub(crate) async fn join(self: Arc<Self>, joiner: Joiner) {
        let from = joiner.remote_address();
        match handle_join(joiner, &Joining { service: &self, from: from.ip().to_canonical() }).await {
            JoinOutcome::Answered { subject: JoinSubject::Token(token), refused: None, .. } => {
                tracing::info!(%from, %token, "node joined");
            }
            JoinOutcome::Answered { subject: JoinSubject::Node(node), refused: None, .. } => {
                tracing::info!(%from, %node, "renewed the expired certificate of a node");
            }
            JoinOutcome::Answered { subject, refused: Some(code), .. } => {
                tracing::warn!(%from, %subject, %code, "rejected a join request");
            }
            JoinOutcome::Nothing => tracing::debug!(%from, "join connection closed without a request"),
        }
    }

    /// Rejects a re-enrollment from any host other than the one in its token (RP-52).
    async fn check_host(&self, token: TokenId, from: IpAddr) -> Result<(), Refusal> {
        let state = self.context.consensus.as_ref().ok_or_else(client::not_control)?.state();
        let holder = state.tokens.get(&token).map(|record| &record.holder);
        let Some(TokenHolder::Again { node, host: Some(host) }) = holder else { return Ok(()) };
        let found = if let Ok(address) = host.parse::<IpAddr>() {
            vec![address]
        } else {
            let resolved = self.context.node.network.resolve(&format!("{host}:1")).await;
            resolved.unwrap_or_default().iter().map(std::net::SocketAddr::ip).collect()
        };
        if found.iter().any(|address| address.to_canonical() == from) {
            return Ok(());
        }
        let name = &state.node(*node)?.name;
        Err(Refusal::new(
            code::REENROLL_OTHER_HOST,
            format!("this token can only re-enroll {name} from {host}, but the request came from {from}"),
            format!(
                "If that is the node's new address, create a new token: postroad node re-enroll {name} --from {from}"
            ),
        ))
    }

    /// Refuses to replace a control node that is still responding, because quorum may depend on it.
    async fn check_unreachable(&self, token: TokenId) -> Result<(), Refusal> {
        let context = &self.context;
        let state = self.context.consensus.as_ref().ok_or_else(client::not_control)?.state();
        let holder = state.tokens.get(&token).map(|record| &record.holder);
        let Some(TokenHolder::Again { node, .. }) = holder else { return Ok(()) };
        if !state.issuers.contains_key(node) {
            return Ok(());
        }
        let pending_request = context.client.ask(*node, &ControlRequest::Releases, REENROLMENT_SILENCE);
        let responses = *node == context.node.me
            || tokio::select! {
                biased;
                answer = pending_request => answer.is_ok(),
                () = sleep(&*context.node.clock, REENROLMENT_SILENCE) => false,
            };
        if responses { Err(still_runs(&state.node(*node)?.name)) } else { Ok(()) }
    }

    async fn enrolled(&self, token: TokenId, enrolment: Enrolment, from: IpAddr) -> Result<JoinResponse, Refusal> {
        self.check_host(token, from).await?;
        self.check_unreachable(token).await?;
        // Check this before committing anything, so that a control node that cannot issue certificates does not use up
        // a token.
        self.issuer()?;
        let public = enrolment.public;
        let Outcome::Enrolled { node, roles } = self.propose(Action::Enrol { token, enrolment }, None).await? else {
            return Err(Refusal::new(code::OUTCOME_UNKNOWN, "the join returned an unexpected result", "Try again"));
        };
        self.welcome(node, roles, public)
    }

    pub(super) fn certificate(&self, peer: &PeerIdentity, public: [u8; 32]) -> ControlResponse {
        let Some(consensus) = &self.context.consensus else { return ControlResponse::Refused(client::not_control()) };
        let state = consensus.state();
        let Some(record) = state.nodes.get(&peer.node).filter(|record| record.public == public) else {
            let message = "no node matches this ID and key";
            let hint = "Join again with a new token";
            return ControlResponse::Refused(Refusal::new(code::NODE_UNKNOWN, message, hint));
        };
        match self.issue(peer.node, record.roles.clone(), public) {
            Ok(chain) => ControlResponse::Certificate { chain },
            Err(refusal) => ControlResponse::Refused(refusal),
        }
    }

    fn issue(&self, node: NodeId, roles: BTreeSet<Role>, public: PublicKeyBytes) -> Result<Vec<Vec<u8>>, Refusal> {
        let subject = Subject { node, roles, lifetime: CERTIFICATE_LIFETIME };
        self.issuer()?
            .issue(&subject, PublicKey(public), self.context.node.wall(), &*self.context.node.entropy)
            .map_err(|error| Refusal::new(error.code(), error.to_string(), "Check this control node's log"))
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
}

/// One join attempt at a control node.
struct Joining<'a> {
    service: &'a ControlService,
    from: IpAddr,
}

impl JoinService for Joining<'_> {
    fn verifier(&self, token: TokenId) -> Result<TokenVerifier, Refusal> {
        let state = self.service.context.consensus.as_ref().ok_or_else(client::not_control)?.state();
        let record = state.tokens.get(&token).ok_or_else(|| {
            let hint = "Create a token: postroad token create --role node";
            Refusal::new(
                code::TOKEN_UNKNOWN,
                "this token is unknown: it belongs to another cluster, or its record was deleted",
                hint,
            )
        })?;
        Ok(TokenVerifier::from_bytes(record.verifier.0))
    }

    async fn enrol(&self, token: TokenId, enrolment: Enrolment) -> JoinResponse {
        self.service.enrolled(token, enrolment, self.from).await.unwrap_or_else(JoinResponse::Refused)
    }

    fn level(&self) -> Level {
        self.service.context.level()
    }

    fn key_of(&self, node: NodeId) -> Result<PublicKey, Refusal> {
        Ok(PublicKey(self.service.record(node)?.public))
    }

    fn renew(&self, node: NodeId) -> JoinResponse {
        self.service.renewed(node).unwrap_or_else(JoinResponse::Refused)
    }
}
