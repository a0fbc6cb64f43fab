//! Tests of joining with a token: dead seed addresses, wrong fingerprints, rejected tokens, and which responses a
//! client accepts.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    command::Enrolment,
    control::wire::join::JoinResponse,
    failure_domain::FailureDomain,
    id::{NodeId, Role, TokenId},
    limits::{CERTIFICATE_LIFETIME, HANDSHAKE_TIMEOUT, JOIN_ANSWER_TIMEOUT, JOIN_SEED_TIMEOUT},
    refusal::{Refusal, code},
};
use postroad_core::time::{Clock, Entropy};
use postroad_transport::{
    endpoint::{ExpectedPeer, InboundPeer, transport},
    join::{
        JoinClaim, JoinError, JoinOptions, JoinOutcome, JoinService, JoinSubject, Joined, SeedFailure, handle_join,
        join,
    },
    tls::{Identity, Protocol},
};
use postroad_trust::{Fingerprint, JoinSecret, PublicKey, SigningKey, Subject, TokenVerifier};

use crate::support::quic::{Node, World, paused};

/// How a control node of the tests handles joins.
#[derive(Clone, Copy, PartialEq)]
enum Behaviour {
    Honest,
    /// Has no leader.
    Leaderless,
    /// Never decides.
    Slow,
    /// Accepts the join, but issues a certificate for a different key.
    WrongKey,
    /// Drops its first connection without a response.
    LosesFirstConnection,
}

/// The verifiers of tokens and, once used, the key that has used each.
type Tokens = BTreeMap<TokenId, (TokenVerifier, Option<[u8; 32]>)>;

struct Control {
    world: Arc<World>,
    node: Node,
    tokens: Mutex<Tokens>,
    commits: AtomicUsize,
    answers: Mutex<Vec<JoinOutcome>>,
    behaviour: Behaviour,
}

impl Control {
    fn start(world: &Arc<World>, number: u64, behaviour: Behaviour) -> Arc<Self> {
        let node = world.node(number, &[Role::Control], &[Protocol::Control, Protocol::Join]);
        let control = Arc::new(Self {
            world: Arc::clone(world),
            node,
            tokens: Mutex::default(),
            commits: AtomicUsize::new(0),
            answers: Mutex::default(),
            behaviour,
        });
        let serving = Arc::clone(&control);
        tokio::spawn(async move {
            if behaviour == Behaviour::LosesFirstConnection {
                drop(serving.node.endpoint.accept().await);
            }
            while let Some(InboundPeer::Joiner(joiner)) = serving.node.endpoint.accept().await {
                let one = Arc::clone(&serving);
                tokio::spawn(async move {
                    let response = handle_join(joiner, &*one).await;
                    one.answers.lock().unwrap().push(response);
                });
            }
        });
        control
    }

    fn token(&self) -> JoinSecret {
        let secret = JoinSecret::generate(&*self.world.entropy);
        self.tokens.lock().unwrap().insert(secret.id(), (secret.verifier(), None));
        secret
    }

    fn welcome(&self, public: PublicKey) -> JoinResponse {
        let roles: BTreeSet<Role> = [Role::Node].into();
        let subject = Subject { node: NodeId(50), roles: roles.clone(), lifetime: CERTIFICATE_LIFETIME };
        let other = || SigningKey::generate(&*self.world.entropy).public();
        let public = if self.behaviour == Behaviour::WrongKey { other() } else { public };
        let world = &self.world;
        JoinResponse::Welcome {
            cluster: world.authority.cluster().clone(),
            node: NodeId(50),
            roles,
            chain: world.issuer.issue(&subject, public, world.clock.wall(), &*world.entropy).unwrap(),
            authorities: vec![world.authority.certificate().to_vec()],
            controls: [(NodeId(1), self.node.address.to_string())].into(),
        }
    }
}

impl JoinService for Control {
    fn verifier(&self, token: TokenId) -> Result<TokenVerifier, Refusal> {
        let unknown = || Refusal::new(code::TOKEN_UNKNOWN, "there is no such token", "Make another.");
        self.tokens.lock().unwrap().get(&token).map(|(verifier, _)| verifier.clone()).ok_or_else(unknown)
    }

    async fn enrol(&self, token: TokenId, enrolment: Enrolment) -> JoinResponse {
        self.commits.fetch_add(1, Ordering::Relaxed);
        match self.behaviour {
            Behaviour::Leaderless => {
                return JoinResponse::Refused(Refusal::new(code::NO_LEADER, "no leader", "Try later."));
            }
            Behaviour::Slow => std::future::pending::<()>().await,
            Behaviour::Honest | Behaviour::WrongKey | Behaviour::LosesFirstConnection => {}
        }
        {
            let mut tokens = self.tokens.lock().unwrap();
            let used = &mut tokens.get_mut(&token).unwrap().1;
            if used.is_some_and(|by| by != enrolment.public) {
                return JoinResponse::Refused(Refusal::new(code::TOKEN_USED, "this token was used", "Make another."));
            }
            *used = Some(enrolment.public);
        }
        self.welcome(PublicKey(enrolment.public))
    }

    fn key_of(&self, node: NodeId) -> Result<PublicKey, Refusal> {
        let tokens = self.tokens.lock().unwrap();
        let used = tokens.values().find_map(|(_, by)| *by).filter(|_| node == NodeId(50));
        used.map(PublicKey).ok_or_else(|| Refusal::new(code::NODE_UNKNOWN, "there is no such node", "Join."))
    }

    fn renew(&self, node: NodeId) -> JoinResponse {
        self.key_of(node).map_or_else(JoinResponse::Refused, |public| self.welcome(public))
    }
}

struct Joining {
    key: SigningKey,
    options: JoinOptions,
}

fn joining(world: &World, from: &str, seeds: &[SocketAddr], secret: &JoinSecret) -> Joining {
    let key = SigningKey::generate(&*world.entropy);
    let enrolment = Enrolment {
        name: "web-4".parse().unwrap(),
        public: key.public().0,
        advertised: None,
        domain: FailureDomain::default(),
    };
    let options = JoinOptions {
        socket: world.fabric.bind(from),
        clock: Arc::clone(&world.clock) as Arc<dyn Clock>,
        entropy: Arc::clone(&world.entropy) as Arc<dyn Entropy>,
        seeds: seeds.iter().map(|seed| vec![*seed]).collect(),
        fingerprint: world.authority.fingerprint(),
        cluster: None,
        claim: JoinClaim::Token { secret: secret.clone(), enrolment },
    };
    Joining { key, options }
}

fn world(seed: u64) -> Arc<World> {
    Arc::new(World::new(seed))
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

// The token, seed addresses and fingerprint from the join command are enough to get a working certificate.
#[test]
fn join_succeeds_despite_unreachable_seeds() {
    paused(|| async {
        let world = world(1);
        let control = Control::start(&world, 1, Behaviour::Honest);
        let secret = control.token();
        let seeds = [address("10.0.8.1:9443"), address("10.0.8.2:9443"), control.node.address];
        let Joining { key, options } = joining(&world, "10.0.7.1:1", &seeds, &secret);
        let begin = tokio::time::Instant::now();
        let joined: Joined = join(options).await.unwrap();
        assert!(begin.elapsed() < 2 * JOIN_SEED_TIMEOUT + Duration::from_secs(1), "{:?}", begin.elapsed());
        assert_eq!((joined.node, joined.through), (NodeId(50), control.node.address));
        assert_eq!(joined.controls[&NodeId(1)], "10.0.0.1:9443");
        tokio::time::sleep(Duration::from_secs(1)).await;
        let answered =
            JoinOutcome::Answered { subject: JoinSubject::Token(secret.id()), refused: None, received: true };
        assert_eq!(*control.answers.lock().unwrap(), [answered]);
        // The certificate lets the host act as a node.
        let identity = Identity::new(joined.chain, key, &world.anchors()).unwrap();
        let relay = world.node(2, &[Role::Relay], &[Protocol::Relay]);
        let node = world.node_with(50, identity, &[], transport::listener());
        let expect = ExpectedPeer { node: Some(NodeId(2)), role: Role::Relay };
        assert!(node.endpoint.connect(relay.address, Protocol::Relay, expect, transport::session()).await.is_ok());
    });
}

// A token is single-use. A retry with the same key gets the same response, but a different key is rejected.
#[test]
fn a_used_token_is_valid_only_for_its_own_key() {
    paused(|| async {
        let world = world(2);
        let control = Control::start(&world, 1, Behaviour::Honest);
        let secret = control.token();
        let seeds = [control.node.address];
        let first = joining(&world, "10.0.7.1:1", &seeds, &secret);
        let mut again = joining(&world, "10.0.7.2:1", &seeds, &secret);
        again.options.claim = first.options.claim.clone();
        let other = joining(&world, "10.0.7.3:1", &seeds, &secret);
        let first = join(first.options).await.unwrap();
        assert_eq!(join(again.options).await.unwrap().node, first.node);
        let error = join(other.options).await.unwrap_err();
        assert_eq!(error.code(), "TOKEN_USED", "{error}");
        assert!(error.to_string().starts_with("join rejected by 10.0.0.1:9443: this token was used"), "{error}");
    });
}

// A node that was offline past its certificate's expiry can come back with only its key.
#[test]
fn a_node_gets_a_new_certificate_for_its_own_key_only() {
    paused(|| async {
        let world = world(10);
        let control = Control::start(&world, 1, Behaviour::Honest);
        let seeds = [control.node.address];
        let Joining { key, options } = joining(&world, "10.0.7.1:1", &seeds, &control.token());
        let fingerprint = options.fingerprint;
        let first = join(options).await.unwrap();
        tokio::time::sleep(2 * CERTIFICATE_LIFETIME).await;
        control.node.identity.replace(world.identity(1, &[Role::Control], CERTIFICATE_LIFETIME));
        assert!(
            Identity::new(first.chain, key.clone(), &world.anchors()).unwrap().peer_identity().expires
                < world.clock.wall()
        );
        let renewal = |from: &str, node: u64, key: &SigningKey| {
            let claim = JoinClaim::Key { node: NodeId(node), key: key.clone() };
            join(JoinOptions { claim, fingerprint, ..joining(&world, from, &seeds, &control.token()).options })
        };
        let renewed = renewal("10.0.7.2:1", 50, &key).await.unwrap();
        let identity = Identity::new(renewed.chain, key.clone(), &world.anchors()).unwrap();
        assert!(identity.peer_identity().expires > world.clock.wall());
        let other = SigningKey::generate(&*world.entropy);
        let error = renewal("10.0.7.3:1", 50, &other).await.unwrap_err();
        assert_eq!(error.code(), "SIGNATURE_INVALID", "{error}");
        let error = renewal("10.0.7.4:1", 51, &key).await.unwrap_err();
        assert_eq!(error.code(), "NODE_UNKNOWN", "{error}");
    });
}

#[test]
fn rejects_unknown_tokens_and_invalid_proofs_without_committing() {
    paused(|| async {
        let world = world(3);
        let control = Control::start(&world, 1, Behaviour::Honest);
        let seeds = [control.node.address];
        let unknown = JoinSecret::generate(&*world.entropy);
        let error = join(joining(&world, "10.0.7.1:1", &seeds, &unknown).options).await.unwrap_err();
        assert_eq!(error.code(), "TOKEN_UNKNOWN", "{error}");
        // A proof for a different token is invalid under this token's ID.
        let victim = control.token();
        let verifier = control.tokens.lock().unwrap().remove(&victim.id()).unwrap();
        control.tokens.lock().unwrap().insert(unknown.id(), verifier);
        let error = join(joining(&world, "10.0.7.2:1", &seeds, &unknown).options).await.unwrap_err();
        assert_eq!(error.code(), "TOKEN_PROOF_INVALID", "{error}");
        assert_eq!(control.commits.load(Ordering::Relaxed), 0);
    });
}

#[test]
fn rejects_wrong_fingerprint_before_sending_proof() {
    paused(|| async {
        let world = world(4);
        let control = Control::start(&world, 1, Behaviour::Honest);
        let secret = control.token();
        let mut joining = joining(&world, "10.0.7.1:1", &[control.node.address], &secret);
        joining.options.fingerprint = Fingerprint([7; 32]);
        let error = join(joining.options).await.unwrap_err();
        assert_eq!(error.code(), "FINGERPRINT_MISMATCH", "{error}");
        let shown = world.authority.fingerprint();
        assert!(error.to_string().contains(&format!("it presented {shown}")), "{error}");
        let JoinError::NoAnswer(attempts) = &error else { panic!("{error}") };
        assert!(matches!(attempts[..], [(_, SeedFailure::Untrusted { .. })]));
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(control.answers.lock().unwrap().is_empty());
        assert_eq!(control.node.endpoint.counts().refused["FINGERPRINT_MISMATCH"], 1);
    });
}

#[test]
fn token_proof_is_sent_only_to_control_nodes() {
    paused(|| async {
        let world = world(5);
        let relay = world.node(1, &[Role::Relay], &[Protocol::Join]);
        let secret = JoinSecret::generate(&*world.entropy);
        let error = join(joining(&world, "10.0.7.1:1", &[relay.address], &secret).options).await.unwrap_err();
        assert_eq!(error.code(), "ROLE_MISSING", "{error}");
        let error = join(joining(&world, "10.0.7.2:1", &[], &secret).options).await.unwrap_err();
        assert_eq!(error, JoinError::NoSeeds);
    });
}

#[test]
fn skips_seeds_that_cannot_process_the_join() {
    paused(|| async {
        let world = world(6);
        let leaderless = Control::start(&world, 1, Behaviour::Leaderless);
        let slow = Control::start(&world, 2, Behaviour::Slow);
        let honest = Control::start(&world, 3, Behaviour::Honest);
        let secret = honest.token();
        for control in [&leaderless, &slow] {
            control.tokens.lock().unwrap().insert(secret.id(), (secret.verifier(), None));
        }
        let seeds = [leaderless.node.address, slow.node.address, honest.node.address];
        let begin = tokio::time::Instant::now();
        let joined = join(joining(&world, "10.0.7.1:1", &seeds, &secret).options).await.unwrap();
        assert_eq!(joined.through, honest.node.address);
        assert!(begin.elapsed() <= JOIN_ANSWER_TIMEOUT + Duration::from_secs(1), "{:?}", begin.elapsed());
        let error = join(joining(&world, "10.0.7.2:1", &seeds[..1], &secret).options).await.unwrap_err();
        assert_eq!(error.code(), "NO_LEADER", "{error}");
    });
}

#[test]
fn tries_all_seed_addresses_without_waiting_for_unreachable_ones() {
    paused(|| async {
        let world = world(11);
        let leaderless = Control::start(&world, 1, Behaviour::Leaderless);
        let honest = Control::start(&world, 2, Behaviour::Honest);
        let secret = honest.token();
        leaderless.tokens.lock().unwrap().insert(secret.id(), (secret.verifier(), None));
        let seeds = vec![vec![address("10.0.8.1:9443"), leaderless.node.address, honest.node.address]];
        let begin = tokio::time::Instant::now();
        let joined = join(JoinOptions { seeds, ..joining(&world, "10.0.7.1:1", &[], &secret).options }).await.unwrap();
        assert_eq!(joined.through, honest.node.address);
        assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
    });
}

#[test]
fn retries_a_seed_that_lost_the_connection() {
    paused(|| async {
        let world = world(12);
        let control = Control::start(&world, 1, Behaviour::LosesFirstConnection);
        let seeds = [control.node.address, address("10.0.8.1:9443")];
        let joined = join(joining(&world, "10.0.7.1:1", &seeds, &control.token()).options).await.unwrap();
        assert_eq!(joined.through, control.node.address);
    });
}

#[test]
fn error_lists_every_seed_when_none_responds() {
    paused(|| async {
        let world = world(7);
        let secret = JoinSecret::generate(&*world.entropy);
        let seeds = [address("10.0.8.1:9443"), address("10.0.8.2:9443")];
        let error = join(joining(&world, "10.0.7.1:1", &seeds, &secret).options).await.unwrap_err();
        assert_eq!(error.code(), "SEEDS_UNREACHABLE");
        let text = error.to_string();
        let waited = format!("10.0.8.1:9443: no response within {} ms", JOIN_SEED_TIMEOUT.as_millis());
        assert!(text.contains(&waited) && text.contains("10.0.8.2:9443"), "{text}");
        assert!(!text.contains(&secret.to_text()));
    });
}

#[test]
fn rejects_welcome_with_mismatched_key() {
    paused(|| async {
        let world = world(8);
        let control = Control::start(&world, 1, Behaviour::WrongKey);
        let secret = control.token();
        let error = join(joining(&world, "10.0.7.1:1", &[control.node.address], &secret).options).await.unwrap_err();
        assert_eq!(error.code(), "MALFORMED", "{error}");
    });
}

// Anyone can connect, so an unauthenticated peer must not be able to use much memory before its request is checked.
#[test]
fn unauthenticated_peer_can_send_only_limited_data() {
    paused(|| async {
        let world = world(10);
        let control = world.node(1, &[Role::Control], &[Protocol::Control, Protocol::Join]);
        let secret = JoinSecret::generate(&*world.entropy);
        let mut joining = joining(&world, "10.0.7.1:1", &[control.address], &secret);
        let JoinClaim::Token { enrolment, .. } = &mut joining.options.claim else { panic!("expected a token claim") };
        enrolment.advertised = Some("x".repeat(1 << 20));
        let (joined, stranger) = tokio::join!(join(joining.options), control.endpoint.accept());
        assert!(joined.is_err() && matches!(stranger, Some(InboundPeer::Joiner(_))));
        let packets = world.fabric.packets().into_iter().filter(|(_, _, to, _)| *to == control.address);
        let sent: usize = packets.map(|(.., bytes)| bytes).sum();
        assert!((32 << 10..64 << 10).contains(&sent), "{sent} bytes arrived");
    });
}

// A node with a certificate that uses the join protocol, and a client that sends no request, both cost only a bounded
// wait.
#[test]
fn joiner_that_sends_no_request_is_disconnected() {
    paused(|| async {
        let world = world(9);
        let control = Control::start(&world, 1, Behaviour::Honest);
        let node = world.node(2, &[Role::Node], &[]);
        let expect = ExpectedPeer { node: None, role: Role::Control };
        // The node waits for a confirmation, which join connections never get.
        let error = node.endpoint.connect(control.node.address, Protocol::Join, expect, transport::control()).await;
        assert!(error.is_err());
        tokio::time::sleep(2 * HANDSHAKE_TIMEOUT).await;
        // The second attempt exists for networks that drop the response to the first.
        assert_eq!(*control.answers.lock().unwrap(), [JoinOutcome::Nothing, JoinOutcome::Nothing]);
    });
}
