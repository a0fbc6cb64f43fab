//! A simulated ACME CA that issues certificates and fails in the same ways as a real CA. It validates a challenge on
//! one of the name's ingress nodes, chosen at random.
//!
//! Keys and tokens come from a separate seeded generator, so they do not affect the run's other random numbers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::ready,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use postroad_actors::{
    certificate::Certificates,
    ports::acme::{AcmeClient, AcmeOrder, Pending},
};
use postroad_cluster::certificate::{
    orderer::Setback,
    record::{Authority, Challenge, Validity},
    view::CHALLENGE_PATH,
};
use postroad_core::time::{Clock as _, WallTime};
use postroad_runtime::locks::lock;
use postroad_trust::{SecretValue, sha256};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    clock::{SimClock, WORLD_BEGINS},
    network::SimNetwork,
    world::World,
};

/// The one-way latency of a request or response.
const LATENCY: Duration = Duration::from_millis(40);

/// The client's request timeout, which is the same as in the real client.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Long enough that a check that runs once per second sees every validation.
const VALIDATION_DURATION: Duration = Duration::from_millis(1_200);

/// A temporary fault at the CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AuthorityFault {
    Outage,
    /// The CA rejects new orders, and says when to retry.
    RateLimit,
    /// The CA rejects about half of all requests with `badNonce`.
    BadNonces,
    /// The CA processes every request, but about a third of the responses are lost.
    LostAnswers,
    /// Validations do not finish.
    SlowValidation,
    /// The CA deactivates every account that logs in.
    Deactivation,
}

impl AuthorityFault {
    pub const ALL: [Self; 6] =
        [Self::Outage, Self::RateLimit, Self::BadNonces, Self::LostAnswers, Self::SlowValidation, Self::Deactivation];
}

/// A node that a name's DNS record points to. `None` while the node is down.
pub(super) type Ingress = Option<(SimNetwork, Weak<Certificates>)>;

struct State {
    began: Instant,
    rng: StdRng,
    lifetime: Duration,
    /// The injected faults, with their end times.
    faults: BTreeMap<AuthorityFault, Instant>,
    dns: BTreeMap<String, Vec<Ingress>>,
    /// Whether each account is active, by its thumbprint.
    accounts: BTreeMap<String, bool>,
    /// The names that each account has proven.
    proofs: BTreeSet<(String, String)>,
    /// The number and name of the most recently started order.
    newest: (u64, String),
    /// When a client last polled a validation that was still pending.
    validating: Option<Instant>,
    overlaps: BTreeSet<String>,
    issued: Vec<(String, WallTime)>,
    keys: Vec<String>,
}

impl State {
    fn now(&self) -> WallTime {
        WORLD_BEGINS.after(self.began.elapsed())
    }

    /// Returns the remaining duration of this fault, if it is active.
    fn left(&self, fault: AuthorityFault) -> Option<Duration> {
        Some(self.faults.get(&fault)?.duration_since(Instant::now())).filter(|left| !left.is_zero())
    }

    fn has(&self, fault: AuthorityFault) -> bool {
        self.left(fault).is_some()
    }

    fn word(&mut self) -> String {
        format!("{:032x}", self.rng.random::<u128>())
    }

    fn key(&mut self) -> String {
        let key = self.word();
        self.keys.push(key.clone());
        key
    }

    fn validate(&mut self, host: &str, Challenge { token, thumbprint }: &Challenge) -> Result<(), Setback> {
        let addresses = self.dns.get(host).ok_or_else(|| refused("dns", 400))?;
        let asked = addresses[self.rng.random_range(0..addresses.len())].as_ref();
        let node = asked.filter(|(network, _)| network.is_current()).and_then(|(_, node)| node.upgrade());
        let response =
            node.ok_or_else(|| refused("connection", 400))?.answer(host, &format!("{CHALLENGE_PATH}{token}"));
        if response != Some(format!("{token}.{thumbprint}")) {
            return Err(refused("unauthorized", 403));
        }
        self.proofs.insert((thumbprint.clone(), host.to_owned()));
        Ok(())
    }
}

fn refused(kind: &str, status: u16) -> Setback {
    Setback::Refused { kind: kind.to_owned(), status: Some(status), detail: "simulated".to_owned() }
}

/// The CA of one run. Clones share their state.
#[derive(Clone)]
pub struct SimAuthority(Arc<Mutex<State>>);

impl fmt::Debug for SimAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimAuthority")
    }
}

impl SimAuthority {
    pub(super) fn new(world: &World, lifetime: Duration) -> Self {
        Self(Arc::new(Mutex::new(State {
            began: Instant::now() - world.age(),
            rng: StdRng::seed_from_u64(world.seed ^ 0x6163_6D65),
            lifetime,
            faults: BTreeMap::new(),
            dns: BTreeMap::new(),
            accounts: BTreeMap::new(),
            proofs: BTreeSet::new(),
            newest: (0, String::new()),
            validating: None,
            overlaps: BTreeSet::new(),
            issued: Vec::new(),
            keys: Vec::new(),
        })))
    }

    /// Returns the ACME port for a host. It uses the host's clock, so that a frozen host sends nothing.
    pub(super) fn client(&self, clock: SimClock) -> Arc<dyn AcmeClient> {
        Arc::new(Client { authority: self.clone(), clock })
    }

    pub(super) fn resolve(&self, host: &str, addresses: Vec<Ingress>) {
        lock(&self.0).dns.insert(host.to_owned(), addresses);
    }

    /// Returns the true time.
    #[must_use]
    pub fn now(&self) -> WallTime {
        lock(&self.0).now()
    }

    pub fn fail(&self, fault: AuthorityFault, lasts: Duration) {
        lock(&self.0).faults.insert(fault, Instant::now() + lasts);
    }

    #[must_use]
    pub fn is_failing(&self) -> bool {
        lock(&self.0).faults.values().any(|end| *end > Instant::now())
    }

    /// Whether a client is waiting for a validation.
    #[must_use]
    pub fn is_validating(&self) -> bool {
        lock(&self.0).validating.is_some_and(|asked| asked.elapsed() < 2 * POLL_INTERVAL)
    }

    /// Describes the orders that continued after a later order had started.
    #[must_use]
    pub fn overlaps(&self) -> BTreeSet<String> {
        lock(&self.0).overlaps.clone()
    }

    /// Returns the times at which certificates were issued for a name.
    #[must_use]
    pub fn issued(&self, host: &str) -> Vec<WallTime> {
        lock(&self.0).issued.iter().filter(|(name, _)| name == host).map(|(_, at)| *at).collect()
    }

    /// Returns the number of active accounts and the total number of accounts.
    #[must_use]
    pub fn accounts(&self) -> (usize, usize) {
        let accounts = &lock(&self.0).accounts;
        (accounts.values().filter(|is_active| **is_active).count(), accounts.len())
    }

    /// Returns every private key that a client has generated.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        lock(&self.0).keys.clone()
    }
}

/// Returns the validity period of a certificate from this CA, if it was issued for `host`.
pub(super) fn read(certificate: &SecretValue, host: &str) -> Option<Validity> {
    let words: Vec<&str> = str::from_utf8(certificate.expose()).ok()?.split(' ').collect();
    let [_key, name, starts, expires] = words[..] else { return None };
    (name == host)
        .then_some(Validity { starts: WallTime(starts.parse().ok()?), expires: WallTime(expires.parse().ok()?) })
}

#[derive(Clone, Debug)]
struct Client {
    authority: SimAuthority,
    clock: SimClock,
}

impl AcmeClient for Client {
    fn account_key(&self) -> Result<SecretValue, Setback> {
        Ok(SecretValue::new(lock(&self.authority.0).key().into_bytes()))
    }

    fn open(&self, _authority: Authority, host: String) -> Pending<'_, Box<dyn AcmeOrder>> {
        let newest = &mut lock(&self.authority.0).newest;
        *newest = (newest.0 + 1, host.clone());
        let order =
            SimOrder { client: self.clone(), known: OrderState { number: newest.0, host, ..OrderState::default() } };
        Box::pin(ready(Ok(Box::new(order) as Box<dyn AcmeOrder>)))
    }
}

struct SimOrder {
    client: Client,
    known: OrderState,
}

/// The state of one order, shared by the CA and its client.
#[derive(Default)]
struct OrderState {
    number: u64,
    host: String,
    thumbprint: String,
    /// `None` if an earlier authorization is reused.
    challenge: Option<Challenge>,
    /// The result of the validation, and the time from which the client can see it.
    proof: Option<(Result<(), Setback>, Instant)>,
    certificate: Option<(String, WallTime)>,
    retry_after: Duration,
}

type Request = fn(&mut State, &mut OrderState) -> Result<(), Setback>;

impl SimOrder {
    async fn sleep(&self, duration: Duration) {
        let clock = &self.client.clock;
        clock.sleep_until(clock.now().saturating_add(duration)).await;
    }

    async fn send(&mut self, request: Request) -> Result<(), Setback> {
        self.sleep(LATENCY).await;
        let Some(response) = self.arrive(request) else {
            self.sleep(REQUEST_TIMEOUT).await;
            return Err(Setback::authority("the authority was not reached: no answer"));
        };
        self.sleep(LATENCY).await;
        response
    }

    /// Processes a request at the CA. Returns `None` if the response is lost.
    fn arrive(&mut self, request: Request) -> Option<Result<(), Setback>> {
        let mut state = lock(&self.client.authority.0);
        let known = &mut self.known;
        if known.number < state.newest.0 {
            let overlap =
                format!("an order for {} continued after an order for {} had started", known.host, state.newest.1);
            state.overlaps.insert(overlap);
        }
        if state.has(AuthorityFault::Outage) {
            return Some(Err(Setback::authority("the authority was not reached: connection refused")));
        }
        if state.has(AuthorityFault::BadNonces) && state.rng.random_ratio(1, 2) {
            return Some(Err(refused("badNonce", 400)));
        }
        let response = request(&mut state, known);
        let is_lost = state.has(AuthorityFault::LostAnswers) && state.rng.random_ratio(1, 3);
        (!is_lost).then_some(response)
    }
}

impl AcmeOrder for SimOrder {
    fn log_in<'a>(&'a mut self, key: &'a SecretValue) -> Pending<'a, ()> {
        let [a, b, c, d, ..] = sha256(&[key.expose()]);
        self.known.thumbprint = format!("{:08x}", u32::from_be_bytes([a, b, c, d]));
        Box::pin(self.send(|state, known| {
            let deactivates = state.has(AuthorityFault::Deactivation);
            let account = state.accounts.entry(known.thumbprint.clone());
            let is_active = *account.and_modify(|is_active| *is_active &= !deactivates).or_insert(true);
            if is_active { Ok(()) } else { Err(refused("unauthorized", 401)) }
        }))
    }

    fn deactivate(&mut self) -> Pending<'_, ()> {
        Box::pin(self.send(|state, known| {
            state.accounts.insert(known.thumbprint.clone(), false);
            Ok(())
        }))
    }

    fn place(&mut self) -> Pending<'_, ()> {
        Box::pin(self.send(|state, known| {
            if let Some(left) = state.left(AuthorityFault::RateLimit) {
                known.retry_after = left;
                return Err(refused("rateLimited", 429));
            }
            if state.proofs.contains(&(known.thumbprint.clone(), known.host.clone())) && state.rng.random_ratio(1, 5) {
                known.proof = Some((Ok(()), Instant::now()));
            } else {
                known.challenge = Some(Challenge { token: state.word(), thumbprint: known.thumbprint.clone() });
            }
            Ok(())
        }))
    }

    fn challenge(&mut self) -> Pending<'_, Option<Challenge>> {
        Box::pin(async move {
            self.send(|_, _| Ok(())).await?;
            Ok(self.known.challenge.clone())
        })
    }

    fn respond(&mut self) -> Pending<'_, ()> {
        Box::pin(self.send(|state, known| {
            let challenge = known.challenge.as_ref().ok_or_else(|| refused("malformed", 400))?;
            known.proof = Some((state.validate(&known.host, challenge), Instant::now() + VALIDATION_DURATION));
            Ok(())
        }))
    }

    fn await_proof(&mut self) -> Pending<'_, ()> {
        Box::pin(async move {
            loop {
                self.send(|_, _| Ok(())).await?;
                {
                    let mut state = lock(&self.client.authority.0);
                    let ended = self.known.proof.as_ref().filter(|(_, from)| *from <= Instant::now());
                    if let Some((proof, _)) = ended.filter(|_| !state.has(AuthorityFault::SlowValidation)) {
                        state.validating = None;
                        return proof.clone();
                    }
                    state.validating = Some(Instant::now());
                }
                self.sleep(POLL_INTERVAL).await;
            }
        })
    }

    fn finalize(&mut self) -> Pending<'_, ()> {
        Box::pin(self.send(|state, known| {
            if !matches!(known.proof, Some((Ok(()), _))) || known.certificate.is_some() {
                return Err(refused("orderNotReady", 403));
            }
            let starts = state.now();
            let expires = state.now().after(state.lifetime);
            known.certificate = Some((format!("{} {} {} {}", state.key(), known.host, starts.0, expires.0), expires));
            state.issued.push((known.host.clone(), starts));
            Ok(())
        }))
    }

    fn download(&mut self) -> Pending<'_, (SecretValue, WallTime)> {
        Box::pin(async move {
            self.send(|_, _| Ok(())).await?;
            let (certificate, expires) = self.known.certificate.clone().ok_or_else(|| refused("malformed", 404))?;
            Ok((SecretValue::new(certificate.into_bytes()), expires))
        })
    }

    fn retry_after(&self) -> Duration {
        self.known.retry_after
    }
}
