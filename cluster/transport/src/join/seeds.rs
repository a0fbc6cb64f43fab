//! The client side of a join. It tries each seed address in turn, with a timeout, until one accepts or rejects the
//! join.

use std::{
    collections::BTreeSet,
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use postroad_cluster::{
    command::Enrolment,
    control::wire::join::{JoinRequest, JoinResponse},
    id::{Name, NodeId, Role},
    limits::{JOIN_ANSWER_TIMEOUT, JOIN_SEED_TIMEOUT, JOIN_SEEDS_MAX},
    refusal::Refusal,
};
use postroad_core::{
    codec,
    level::Level,
    time::{Clock, Entropy, Timer},
};
use postroad_trust::{Anchors, Fingerprint, JoinSecret, PublicKey, SigningKey, prove_key};
use quinn::{AsyncUdpSocket, ClientConfig, VarInt};

use super::{JoinError, Joined, PROOF_LABEL, SeedFailure};
use crate::{
    connection::{CloseReason, exporter, frame},
    endpoint::{dial_up_to_twice, endpoint_config, set_connection_id_source, transport},
    network::race::race,
    runtime::DriverRuntime,
    tls::{self, JoinVerifier, Protocol, SERVER_NAME, SeedVerification, VerifierOutput},
};

/// The options for a join.
pub struct JoinOptions {
    /// A socket that is used only for this join.
    pub socket: Arc<dyn AsyncUdpSocket>,
    /// The clock port.
    pub clock: Arc<dyn Clock>,
    /// The entropy port.
    pub entropy: Arc<dyn Entropy>,
    /// The addresses of each seed. Seeds are tried in this order, at most [`JOIN_SEEDS_MAX`].
    pub seeds: Vec<Vec<SocketAddr>>,
    /// The fingerprint of the cluster's authority.
    pub fingerprint: Fingerprint,
    /// The cluster's name, if it is known.
    pub cluster: Option<Name>,
    /// The credential that the joining host proves.
    pub claim: JoinClaim,
}

/// The credential that a joining host proves.
#[derive(Clone, Debug)]
pub enum JoinClaim {
    /// A join token, which enrolls a new host as a node.
    Token {
        /// The token's secret.
        secret: JoinSecret,
        /// The description of the joining host.
        enrolment: Enrolment,
    },
    /// The key that an existing node originally joined with.
    Key { node: NodeId, key: SigningKey },
}

impl JoinClaim {
    fn public(&self) -> PublicKey {
        match self {
            Self::Token { enrolment, .. } => PublicKey(enrolment.public),
            Self::Key { key, .. } => key.public(),
        }
    }

    /// Builds the request, with a proof that is bound to one connection through its TLS exporter value.
    fn request(&self, exporter: &[u8; 32]) -> JoinRequest {
        match self {
            Self::Token { secret, enrolment } => JoinRequest::Enrol {
                token: secret.id(),
                proof: secret.proof(exporter, &self.public()),
                enrolment: enrolment.clone(),
            },
            Self::Key { node, key } => JoinRequest::Renew { node: *node, signature: prove_key(key, *node, exporter) },
        }
    }

    /// Whether a certificate for the node `found` is acceptable for this claim.
    fn allows(&self, found: NodeId) -> bool {
        match self {
            Self::Token { .. } => true,
            Self::Key { node, .. } => found == *node,
        }
    }
}

impl fmt::Debug for JoinOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinOptions").field("seeds", &self.seeds).field("claim", &self.claim).finish_non_exhaustive()
    }
}

/// Joins a cluster by trying the seeds in order. A rejection is final. A seed that is unreachable, belongs to another
/// cluster or is temporarily unable to decide is skipped. The first seed that loses the connection is tried once more
/// at the end.
///
/// # Errors
/// Returns a [`JoinError`] if the join fails. A join is idempotent: a retry with the same token and key gets the same
/// response.
pub async fn join(options: JoinOptions) -> Result<Joined, JoinError> {
    join_reading(Level::NEWEST, options).await
}

/// Like [`join`], for a node that supports the format levels up to `reads`.
pub async fn join_reading(reads: Level, options: JoinOptions) -> Result<Joined, JoinError> {
    if options.seeds.is_empty() {
        return Err(JoinError::NoSeeds);
    }
    let mut secret = [0; 32];
    options.entropy.fill(&mut secret);
    let config = endpoint_config(&*options.entropy, &secret);
    let socket = Arc::clone(&options.socket);
    let quinn = quinn::Endpoint::new_with_abstract_socket(config, None, socket, Arc::new(DriverRuntime::current()))
        .map_err(|error| JoinError::Socket(error.to_string()))?;
    let mut attempts = Vec::new();
    for addresses in options.seeds.iter().take(JOIN_SEEDS_MAX) {
        if let Some(result) = try_addresses(&quinn, &options, reads, addresses, &mut attempts).await {
            return result;
        }
    }
    // A running seed can lose a connection. For example, it ignores the rest of a handshake after the socket has
    // switched between TCP and UDP, which happens if the seed was paused.
    if let Some(&(seed, _)) = attempts.iter().find(|(_, failure)| matches!(failure, SeedFailure::Closed(_)))
        && let Some(result) = try_addresses(&quinn, &options, reads, &[seed], &mut attempts).await
    {
        return result;
    }
    Err(JoinError::NoAnswer(attempts))
}

/// Tries the addresses of one seed. Returns `None` if there is no final response. Failures are added to `attempts`.
async fn try_addresses(
    quinn: &quinn::Endpoint,
    options: &JoinOptions,
    reads: Level,
    addresses: &[SocketAddr],
    attempts: &mut Vec<(SocketAddr, SeedFailure)>,
) -> Option<Result<Joined, JoinError>> {
    // One name may resolve to several control nodes, so try the other addresses after an inconclusive response.
    let mut left: Vec<SocketAddr> = addresses.iter().copied().take(JOIN_SEEDS_MAX).collect();
    loop {
        let (seed, dialled) = connect_to_seed(quinn, options, reads, &left, attempts).await?;
        match try_seed(options, seed, dialled).await {
            Ok(joined) => return Some(Ok(joined)),
            Err(Failure::Final(refusal)) => return Some(Err(JoinError::Refused { seed, refusal })),
            Err(Failure::Next(failure)) => attempts.push((seed, failure)),
        }
        left.retain(|address| attempts.iter().all(|(failed, _)| failed != address));
    }
}

/// A connection to a control node, and the trust anchors that were verified in its handshake.
type SeedConnection = (quinn::Connection, Anchors);

/// Connects to the first of a seed's addresses that is a control node of the cluster. Failures are added to `attempts`.
async fn connect_to_seed(
    quinn: &quinn::Endpoint,
    options: &JoinOptions,
    reads: Level,
    addresses: &[SocketAddr],
    attempts: &mut Vec<(SocketAddr, SeedFailure)>,
) -> Option<(SocketAddr, SeedConnection)> {
    let attempts = &Mutex::new(attempts);
    let attempt = |seed| async move {
        let dialled = tokio::select! {
            biased;
            dialled = dial_up_to_twice(&*options.clock, || dial(quinn, options, reads, seed)) => dialled,
            () = options.clock.timeout(JOIN_SEED_TIMEOUT) => Err(SeedFailure::TimedOut(JOIN_SEED_TIMEOUT)),
        };
        let failed = |failure| attempts.lock().unwrap_or_else(PoisonError::into_inner).push((seed, failure));
        dialled.map(|dialled| (seed, dialled)).map_err(failed)
    };
    race(addresses, |pause| after(options, pause), attempt).await.ok()
}

fn after(options: &JoinOptions, wait: Duration) -> Timer {
    options.clock.sleep_until(options.clock.now().saturating_add(wait))
}

/// Whether another seed may succeed.
enum Failure {
    Final(Refusal),
    Next(SeedFailure),
}

impl From<SeedFailure> for Failure {
    fn from(failure: SeedFailure) -> Self {
        Self::Next(failure)
    }
}

async fn try_seed(
    options: &JoinOptions,
    seed: SocketAddr,
    (connection, anchors): SeedConnection,
) -> Result<Joined, Failure> {
    let response = tokio::select! {
        biased;
        response = send_request(&connection, options) => response?,
        () = options.clock.timeout(JOIN_ANSWER_TIMEOUT) => return Err(SeedFailure::TimedOut(JOIN_ANSWER_TIMEOUT).into()),
    };
    connection.close(VarInt::from_u32(0), b"DONE: the join was answered");
    match response {
        // The rejection is temporary or specific to this control node, so another seed may succeed.
        JoinResponse::Refused(refusal) if refusal.code.kind().may_help_elsewhere() => {
            Err(SeedFailure::Later(refusal).into())
        }
        JoinResponse::Refused(refusal) => Err(Failure::Final(refusal)),
        welcome @ JoinResponse::Welcome { .. } => Ok(check_welcome(welcome, options, anchors, seed)?),
    }
}

/// Dials a seed. Succeeds only if it is a control node whose authority matches the fingerprint.
async fn dial(
    quinn: &quinn::Endpoint,
    options: &JoinOptions,
    reads: Level,
    seed: SocketAddr,
) -> Result<SeedConnection, SeedFailure> {
    let verification: VerifierOutput<SeedVerification> = Arc::new(Mutex::new(None));
    let verifier = JoinVerifier::new(options.fingerprint, options.cluster.clone(), Arc::clone(&verification));
    let mut config =
        ClientConfig::new(tls::client_config(None, Arc::new(verifier), &options.clock, Protocol::Join, reads));
    config.transport_config(transport::patient_control());
    set_connection_id_source(&mut config, Arc::clone(&options.entropy));
    let connecting = quinn
        .connect_with(config, seed, SERVER_NAME)
        .map_err(|error| SeedFailure::Malformed(format!("cannot connect to this address: {error}")))?;
    let dialled = connecting.await;
    match (tls::take(&verification), dialled) {
        (Some(SeedVerification::Refused { error, shown }), _) => Err(SeedFailure::Untrusted { error, shown }),
        (Some(SeedVerification::Trusted(anchors)), Ok(connection)) => Ok((connection, anchors)),
        (_, Err(error)) => Err(SeedFailure::Closed(CloseReason::from_error(&error))),
        (None, Ok(_)) => Err(SeedFailure::Malformed("it presented no certificate".to_owned())),
    }
}

/// Sends the request with its proof and returns the response.
async fn send_request(connection: &quinn::Connection, options: &JoinOptions) -> Result<JoinResponse, SeedFailure> {
    let request = options.claim.request(&exporter(connection, PROOF_LABEL, &[]));
    let reply =
        frame::send_request(connection, &codec::encode(&request), JOIN_ANSWER_TIMEOUT).await.map_err(|error| {
            match error {
                frame::FrameError::Lost(error) => SeedFailure::Closed(CloseReason::from_error(&error)),
                _ => SeedFailure::Malformed("its response was incomplete".to_owned()),
            }
        })?;
    codec::decode(&reply).map_err(|error| SeedFailure::Malformed(error.to_string()))
}

/// Accepts a welcome only if its certificate is valid under the authorities that came with it, and is for this key and
/// node.
fn check_welcome(
    welcome: JoinResponse,
    options: &JoinOptions,
    mut anchors: Anchors,
    through: SocketAddr,
) -> Result<Joined, SeedFailure> {
    let JoinResponse::Welcome { cluster, node, roles, chain, authorities, controls } = welcome else {
        return Err(SeedFailure::Malformed("it neither accepted nor rejected the join".to_owned()));
    };
    let unfit = |what: &str| SeedFailure::Malformed(format!("the certificate that it issued is invalid: {what}"));
    if cluster != anchors.cluster {
        return Err(unfit("it is for another cluster"));
    }
    anchors.authorities.clone_from(&authorities);
    let links: Vec<&[u8]> = chain.iter().map(Vec::as_slice).collect();
    let verified = anchors.verify_chain(&links, options.clock.wall()).map_err(|error| unfit(&error.to_string()))?;
    let found = verified.get();
    // A node certifies its own `control` role after it has been promoted.
    let certified: BTreeSet<Role> = roles.iter().copied().filter(|role| *role != Role::Control).collect();
    let same_node = found.node == node && options.claim.allows(node);
    if found.public != options.claim.public() || !same_node || found.roles != certified {
        return Err(unfit("it is for a different key, node or set of roles"));
    }
    Ok(Joined { through, cluster, node, roles, chain, authorities, controls })
}
