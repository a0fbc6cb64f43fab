//! The control node's side of a join: it reads one request, verifies the proof and sends the response.

use std::{fmt, future::Future};

use postroad_cluster::{
    command::Enrolment,
    control::wire::join::{JoinRequest, JoinResponse},
    id::{NodeId, TokenId},
    limits::{HANDSHAKE_TIMEOUT, JOIN_ANSWER_TIMEOUT},
    refusal::{Code, Refusal, code},
};
use postroad_core::{
    codec::{self, WireError},
    level::Level,
};
use postroad_trust::{PublicKey, TokenVerifier, TrustError, verify_key};

use super::PROOF_LABEL;
use crate::{
    connection::{
        CloseCode, closed, exporter,
        frame::{FrameError, Stream, StreamCode},
    },
    endpoint::Joiner,
};

/// The maximum size of a request. Names and addresses have their own limits.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// The control node's lookups and decisions for joining hosts.
pub trait JoinService: Sync {
    /// Returns the verifier of a token, even a used token, or the reason why the token is invalid.
    fn verifier(&self, token: TokenId) -> Result<TokenVerifier, Refusal>;

    /// Enrolls a host whose proof is valid. The use of the token must be committed before this returns a welcome.
    fn enrol(&self, token: TokenId, enrolment: Enrolment) -> impl Future<Output = JoinResponse> + Send;

    /// The cluster's format level, which the joining host must support.
    fn level(&self) -> Level {
        Level::FIRST
    }

    /// Returns the key that a node joined with, or the reason why there is none.
    fn key_of(&self, node: NodeId) -> Result<PublicKey, Refusal>;

    /// Issues a certificate for a node that has proven its key.
    fn renew(&self, node: NodeId) -> JoinResponse;
}

/// The identity that a joining host presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinSubject {
    /// A new host with this token.
    Token(TokenId),
    /// A node whose certificate has expired.
    Node(NodeId),
}

impl fmt::Display for JoinSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(token) => token.fmt(f),
            Self::Node(node) => node.fmt(f),
        }
    }
}

/// The outcome of a join connection, for logging.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinOutcome {
    /// The host was sent a welcome or a rejection.
    Answered {
        /// The identity that the host claimed.
        subject: JoinSubject,
        /// The rejection code, or `None` if the join succeeded.
        refused: Option<Code>,
        /// Whether the host acknowledged the response.
        received: bool,
    },
    /// The host did not send a valid request.
    Nothing,
}

/// Handles one join connection.
///
/// Every wait has a timeout, regardless of what the client does: [`HANDSHAKE_TIMEOUT`] for the request and for the
/// acknowledgment, and [`JOIN_ANSWER_TIMEOUT`] for the commit.
pub async fn handle_join(joiner: Joiner, service: &impl JoinService) -> JoinOutcome {
    let within = |wait| joiner.clock.timeout(wait);
    let taken = tokio::select! {
        biased;
        taken = read_request(&joiner.quinn) => taken,
        () = within(HANDSHAKE_TIMEOUT) => None,
    };
    let Some((mut stream, request)) = taken else {
        let reason = "no join request was received";
        closed::close(&joiner.quinn, CloseCode::Protocol.as_str(), CloseCode::Protocol, reason);
        return JoinOutcome::Nothing;
    };
    let subject = match &request {
        JoinRequest::Enrol { token, .. } => JoinSubject::Token(*token),
        JoinRequest::Renew { node, .. } => JoinSubject::Node(*node),
    };
    let response = tokio::select! {
        biased;
        response = decide(&joiner, request, service) => response.unwrap_or_else(JoinResponse::Refused),
        () = within(JOIN_ANSWER_TIMEOUT) => JoinResponse::Refused(timeout_refusal()),
    };
    let received = tokio::select! {
        biased;
        received = send_response(&mut stream, &response) => received,
        () = within(HANDSHAKE_TIMEOUT) => false,
    };
    closed::close(&joiner.quinn, CloseCode::Done.as_str(), CloseCode::Done, "the join was answered");
    let refused = match response {
        JoinResponse::Refused(refusal) => Some(refusal.code),
        JoinResponse::Welcome { .. } => None,
    };
    JoinOutcome::Answered { subject, refused, received }
}

/// Verifies the proof for this connection, and only then lets the service decide.
async fn decide(joiner: &Joiner, request: JoinRequest, service: &impl JoinService) -> Result<JoinResponse, Refusal> {
    let exporter = exporter(&joiner.quinn, PROOF_LABEL, &[]);
    let refused = |error: TrustError, hint: &str| Refusal::new(error.code(), error.to_string(), hint);
    match request {
        JoinRequest::Enrol { token, proof, enrolment } => {
            let public = PublicKey(enrolment.public);
            let checked = service.verifier(token)?.check(&exporter, &public, &proof);
            checked.map_err(|error| refused(error, "Copy the entire token again, or create a new token."))?;
            let level = service.level();
            if joiner.level < level {
                let message = format!(
                    "the cluster is at format level {level}, but this binary only supports up to level {}",
                    joiner.level
                );
                let hint = format!(
                    "Install {}, then run the same command again. The token has not been used",
                    level.releases()
                );
                return Err(Refusal::new(code::LEVEL_UNSUPPORTED, message, hint));
            }
            Ok(service.enrol(token, enrolment).await)
        }
        JoinRequest::Renew { node, signature } => {
            let checked = verify_key(service.key_of(node)?, node, &exporter, &signature);
            checked.map_err(|error| refused(error, "Restore this node's data directory, or join again."))?;
            Ok(service.renew(node))
        }
    }
}

fn timeout_refusal() -> Refusal {
    let hint = "Run the same command again. It is safe to retry with the same token and key.";
    Refusal::new(code::TIMED_OUT, "timed out waiting for the control nodes to decide", hint)
}

async fn read_request(quinn: &quinn::Connection) -> Option<(Stream, JoinRequest)> {
    let mut stream = Stream::new(quinn.accept_bi().await.ok()?, StreamCode::Malformed);
    let (length, _) = stream.read_request_head().await.ok()?;
    if length > REQUEST_BYTES_MAX {
        return None;
    }
    let message = stream.read_message(length).await.ok()?;
    let request: Result<JoinRequest, WireError> = codec::decode(&message);
    Some((stream, request.ok()?))
}

/// Sends the response and waits until it is acknowledged.
async fn send_response(stream: &mut Stream, response: &JoinResponse) -> bool {
    let sent: Result<(), FrameError> = stream.write_response(&codec::encode(response)).await;
    stream.on_drop = None;
    sent.is_ok() && matches!(stream.send.stopped().await, Ok(None))
}
