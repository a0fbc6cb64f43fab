//! Opens a flow on a circuit whose relay admits it, and ensures that the target is connected at most once.
//!
//! Until a response arrives, it is unknown whether the target has connected. A flow is therefore retried on another
//! circuit only if the target confirms that it has not connected the tunnel and never will
//! ([`ResetCode::allows_retry`]), or if nothing was written to the stream. Any other failure ends the flow. A flow with
//! a prefetched admission does not wait for a response.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{BackendId, CircuitId, LinkId, NodeId, TunnelId},
    limits::{ADMISSION_TIMEOUT, ADMIT_PAUSE, ADMIT_REQUEST_TIMEOUT, OPEN_ATTEMPTS_MAX},
    refusal::{Code, Refusal, code},
    relays::{
        admission_cache::AdmissionKey,
        assignment::CircuitChoiceReason,
        grant::SignedGrant,
        link::{AdmissionCandidate, admission_order},
        view::LinkView,
        wire::{
            flow::{BackendFrame, CertifiedFrame, LinkTestFrame, OpenFrame, RequestsFrame, ResetCode},
            session::{NodeRequest, NodeResponse},
        },
    },
};
use postroad_core::{codec, level::Level, time::MonotonicTime};
use postroad_transport::{
    connection::Connection,
    flow::{EarlyData, FlowCounters, FlowEnd},
    network::TcpStream,
    node_socket::CircuitKey,
};

use super::{
    admission,
    stream::{Purpose, Stream, StreamError},
};
use crate::{
    ports::sleep,
    relays::{RelaysContext, circuits::StreamGuard, grants},
};

/// How often an opening flow checks whether the relay that it has asked still carries its circuit.
const RELAY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The parameters for opening a tunnel.
pub(super) struct OpenRequest<'a> {
    pub(super) context: &'a Arc<RelaysContext>,
    pub(super) link: LinkId,
    pub(super) view: &'a LinkView,
    pub(super) grant: SignedGrant,
    pub(super) purpose: Purpose,
}

/// A tunnel that a relay has admitted.
pub(super) struct OpenTunnel {
    pub(super) stream: Stream,
    pub(super) tunnel: TunnelId,
    pub(super) guard: StreamGuard,
    pub(super) why: CircuitChoiceReason,
}

/// An application's connection whose first bytes are sent while its flow is still opening.
pub(super) struct EarlyClient<'a> {
    pub(super) tcp: &'a mut TcpStream,
    pub(super) ahead: &'a mut EarlyData,
    pub(super) counters: &'a FlowCounters,
}

/// Why a tunnel was rejected, as a stable code and a human-readable reason.
#[derive(Debug)]
pub(super) struct OpenRefusal {
    pub(super) code: Code,
    pub(super) reason: String,
}

impl OpenRefusal {
    /// Converts the target's reset code.
    pub(super) fn from_reset(reset: ResetCode) -> Self {
        Self { code: reset.code(), reason: reset.describe().to_owned() }
    }
}

impl From<&Refusal> for OpenRefusal {
    fn from(refusal: &Refusal) -> Self {
        Self { code: refusal.code, reason: refusal.to_string() }
    }
}

/// Why a tunnel did not open.
pub(super) enum OpenError {
    /// The target has not connected the tunnel and never will, so the flow may be retried on another circuit.
    Free(OpenRefusal),
    /// The tunnel was rejected or may have been connected, so the flow ends.
    Refused(OpenRefusal),
    /// The flow has ended.
    Ended(FlowEnd),
    /// This worker is handing over. The target has not connected the tunnel and never will, so the next worker may open
    /// the flow.
    Leaving,
}

impl std::fmt::Display for OpenError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Free(refused) | Self::Refused(refused) => f.write_str(&refused.reason),
            Self::Ended(end) => end.fmt(f),
            Self::Leaving => f.write_str("this node is reloading"),
        }
    }
}

/// The outcome of asking relays.
enum AdmissionResponse {
    Admitted,
    /// This circuit's relay rejected the tunnel, but another circuit's relay may admit it.
    Elsewhere(Refusal),
    Refused(OpenRefusal),
}

/// Maps the reset code of a stream that the target ended before the flow started.
fn refused_by_target(guard: &StreamGuard, number: u64) -> OpenError {
    let code = ResetCode::from_number(number);
    if code == ResetCode::Closing {
        // The other end is closing the circuit, and its own notice is still in flight.
        guard.circuit().close();
    }
    match code {
        code if code.allows_retry() => OpenError::Free(OpenRefusal::from_reset(code)),
        ResetCode::PeerReset => OpenError::Ended(FlowEnd::PeerReset(number)),
        code => OpenError::Refused(OpenRefusal::from_reset(code)),
    }
}

impl OpenRequest<'_> {
    /// Opens a tunnel, retrying on other circuits as long as the target confirms that it has not connected.
    pub(super) async fn open(&self, mut client: Option<EarlyClient<'_>>) -> Result<OpenTunnel, OpenError> {
        let wait = self.context.flow_wait();
        let limit = self.context.node.now().saturating_add(wait);
        let mut tried = BTreeSet::new();
        let mut last = None;
        for _ in 0..OPEN_ATTEMPTS_MAX {
            let left = limit.duration_since(self.context.node.now());
            let Some((guard, relay, why)) = self.place_within(&tried, left, client.is_some()).await? else { break };
            let circuit = guard.circuit().key.circuit;
            tried.insert(circuit);
            match self.attempt(guard, relay, why, &tried, &mut client).await {
                Ok(opened) => return Ok(opened),
                Err(OpenError::Free(refused)) => {
                    let OpenRefusal { code, reason } = &refused;
                    tracing::debug!(link = %self.link, %circuit, %code, reason, "retrying the flow on another circuit");
                    last = Some(refused);
                }
                Err(failure) => return Err(failure),
            }
        }
        let no_path = || OpenRefusal {
            code: code::PATH_ABSENT,
            reason: format!("no path to {} within {} s", self.view.target, wait.as_secs()),
        };
        Err(OpenError::Refused(last.unwrap_or_else(no_path)))
    }

    /// Waits for a circuit that can take the flow. If the flow has a socket, the wait also ends when a handover begins.
    async fn place_within(
        &self,
        tried: &BTreeSet<CircuitId>,
        wait: Duration,
        has_socket: bool,
    ) -> Result<Option<(StreamGuard, Option<NodeId>, CircuitChoiceReason)>, OpenError> {
        let circuits = &self.context.circuits;
        let limit = sleep(&*self.context.node.clock, wait);
        tokio::pin!(limit);
        loop {
            let changed = circuits.changed();
            tokio::pin!(changed);
            // Armed before the check, so that a circuit that is established in between is not missed.
            changed.as_mut().enable();
            if let Some((served, guard)) = self.context.choose_for_flow(self.view.target, self.link, tried) {
                return Ok(Some((guard, served.relay, served.why)));
            }
            if has_socket && circuits.is_leaving() {
                return Err(OpenError::Leaving);
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = &mut limit => return Ok(None),
            }
        }
    }

    async fn attempt(
        &self,
        mut guard: StreamGuard,
        relay: Option<NodeId>,
        why: CircuitChoiceReason,
        tried: &BTreeSet<CircuitId>,
        client: &mut Option<EarlyClient<'_>>,
    ) -> Result<OpenTunnel, OpenError> {
        if let Some(client) = client {
            client.ahead.rewind();
        }
        let via = relay.map(|relay| AdmissionKey { relay, link: self.link, generation: self.view.generation });
        let ahead = via.and_then(|via| admission::take_cached(self.context, guard.circuit(), via, &self.grant));
        // Each attempt uses a new tunnel ID, so that a late admission for an earlier attempt cannot open anything.
        let tunnel = ahead.unwrap_or_else(|| TunnelId(self.context.node.entropy.next_u64()));
        let limit = sleep(&*self.context.node.clock, self.context.flow_wait());
        let circuit = Arc::clone(guard.circuit());
        // A link test is not handed over, and ends with its circuit.
        let tie = |stream| self.purpose.test().is_some() || self.context.circuits.tie(&mut guard, stream);
        let frame = self.frame(tunnel, &circuit.connection);
        let opened = Stream::open_if(&circuit.connection, &frame, limit, tie).await;
        drop(frame);
        let mut stream = opened.map_err(|error| match error {
            StreamError::Before(reason) => OpenError::Free(OpenRefusal { code: code::CIRCUIT_LOST, reason }),
            StreamError::During(reason) => OpenError::Ended(FlowEnd::CircuitLost(reason)),
        })?;
        if ahead.is_some() {
            return Ok(OpenTunnel { stream, tunnel, guard, why });
        }
        // Boxed because this future is large, and the flow's task would otherwise hold its memory for as long as the
        // flow is open.
        let response = Box::pin(self.read_response(&mut stream, &guard, relay, tunnel, tried, client)).await?;
        match response {
            AdmissionResponse::Admitted => Ok(OpenTunnel { stream, tunnel, guard, why }),
            AdmissionResponse::Refused(refused) => Err(OpenError::Refused(refused)),
            AdmissionResponse::Elsewhere(refusal) => Err(Box::pin(self.withdrawn(&mut stream, &refusal)).await),
        }
    }

    fn frame(&self, tunnel: TunnelId, circuit: &Connection) -> Vec<u8> {
        let link = self.link;
        let generation = self.view.generation;
        let open = OpenFrame { tunnel, link, generation, grant: self.grant.clone() };
        let frame = match self.purpose.on(circuit) {
            Purpose::Connection => codec::encode(&open),
            Purpose::Requests(BackendId::MAIN) => codec::encode(&RequestsFrame { open }),
            Purpose::Requests(backend) => codec::encode(&BackendFrame { open, backend }),
            Purpose::Test(kind) => codec::encode(&LinkTestFrame { open, kind }),
        };
        if circuit.level() == Level::FIRST {
            return frame;
        }
        codec::encode(&CertifiedFrame { key_signature: grants::key_signature(self.context, &self.grant), frame })
    }

    /// Waits for a relay's response, a rejection by the target, or the application's close, whichever comes first. The
    /// application's first bytes are sent in the meantime.
    async fn read_response(
        &self,
        stream: &mut Stream,
        guard: &StreamGuard,
        relay: Option<NodeId>,
        tunnel: TunnelId,
        tried: &BTreeSet<CircuitId>,
        client: &mut Option<EarlyClient<'_>>,
    ) -> Result<AdmissionResponse, OpenError> {
        let over = || OpenError::Ended(FlowEnd::Finished);
        let Some((send, _)) = stream.halves() else { return Err(over()) };
        let stopped = send.stopped();
        let is_for_application = client.is_some();
        let early_data = async {
            match client {
                Some(EarlyClient { tcp, ahead, counters }) => ahead.run(tcp, send, counters).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            reset = stopped => Err(match reset {
                Ok(Some(code)) => refused_by_target(guard, code.into_inner()),
                Ok(None) => over(),
                Err(error) => OpenError::Ended(error.into()),
            }),
            response = self.admit(guard.circuit().key, relay, tunnel, tried, is_for_application) => Ok(response),
            end = early_data => Err(OpenError::Ended(end)),
        }
    }

    /// Withdraws a tunnel that its circuit's relay rejected. The flow ends unless the target confirms that it has not
    /// connected, because a relay's rejection does not prove that.
    async fn withdrawn(&self, stream: &mut Stream, refusal: &Refusal) -> OpenError {
        let limit = sleep(&*self.context.node.clock, self.context.flow_wait());
        let reset = tokio::select! {
            biased;
            reset = stream.withdraw() => reset,
            () = limit => None,
        };
        match reset {
            Some(code) if code.allows_retry() => OpenError::Free(refusal.into()),
            _ => OpenError::Refused(OpenRefusal {
                code: refusal.code,
                reason: format!("{refusal}; the connection to the target may or may not have been opened"),
            }),
        }
    }

    /// Asks relays in turn until one admits the tunnel and notifies the target node.
    ///
    /// The circuit's own relay is asked first. If it rejects the tunnel, another circuit is tried if there is one. If a
    /// relay dies during the request, the next relay is asked for the same tunnel. If the only relay is in backoff, an
    /// occasional tunnel tries it, and the others wait as if they had been rejected.
    ///
    /// While the target node is down, an application's connection waits as long as an open flow would. Other callers
    /// get the rejection sooner, because they can try another node.
    async fn admit(
        &self,
        key: CircuitKey,
        own: Option<NodeId>,
        tunnel: TunnelId,
        tried: &BTreeSet<CircuitId>,
        is_for_application: bool,
    ) -> AdmissionResponse {
        // Without any session, the tunnel waits as long as an open flow would. Once a relay has responded, a shorter
        // timeout applies.
        let give_up = self.context.node.now().saturating_add(self.context.flow_wait());
        let mut answered_by: Option<MonotonicTime> = None;
        let mut last: Option<Refusal> = None;
        loop {
            let mut asked = BTreeSet::new();
            while let Some(relay) = self.next(key, &asked) {
                asked.insert(relay);
                let response = if self.context.allow_attempt(relay, self.link) {
                    self.request_admission_while_forwarding(key, relay, tunnel).await
                } else {
                    Some(Err(last.clone().unwrap_or_else(|| self.throttled(relay))))
                };
                match response {
                    Some(Ok(())) => return AdmissionResponse::Admitted,
                    Some(Err(refusal)) => {
                        if Some(relay) == own && self.context.has_alternative(self.view.target, self.link, tried) {
                            return AdmissionResponse::Elsewhere(refusal);
                        }
                        answered_by.get_or_insert(self.context.node.now());
                        last = Some(refusal);
                    }
                    None => {}
                }
            }
            // No relay is asked during this wait, because the requests would use up the sessions' capacity.
            let is_target_down = || is_for_application && self.context.socket.usable_channels(key).is_empty();
            while self.context.node.now() < give_up && is_target_down() {
                answered_by = None;
                sleep(&*self.context.node.clock, ADMIT_PAUSE).await;
            }
            let limit = answered_by.map_or(give_up, |since| since.saturating_add(ADMISSION_TIMEOUT).min(give_up));
            if self.context.node.now() >= limit {
                let unreachable =
                    || OpenRefusal { code: code::RELAY_SILENT, reason: "no relay responded in time".to_owned() };
                return AdmissionResponse::Refused(last.as_ref().map_or_else(unreachable, OpenRefusal::from));
            }
            sleep(&*self.context.node.clock, ADMIT_PAUSE).await;
        }
    }

    /// Returns a relay's response if it arrives in time. The wait ends early if the relay stops carrying the circuit,
    /// because the relay is then probably dead and its session has not noticed yet.
    async fn request_admission_while_forwarding(
        &self,
        key: CircuitKey,
        relay: NodeId,
        tunnel: TunnelId,
    ) -> Option<Result<(), Refusal>> {
        let carries = || self.carrying(key) == Some(relay);
        let left = async {
            if !carries() {
                return std::future::pending().await;
            }
            while carries() {
                sleep(&*self.context.node.clock, RELAY_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            response = self.ask(relay, tunnel) => response,
            () = left => None,
        }
    }

    /// Builds the error for a tunnel that may not try the relay now. It reuses the code from the relay's earlier
    /// rejections.
    fn throttled(&self, relay: NodeId) -> Refusal {
        let code = self.context.refuses(relay, self.link).unwrap_or(code::OTHER);
        let name = self.context.relay(relay).map_or_else(|| relay.to_string(), |view| view.name.to_string());
        Refusal::new(
            code,
            format!("relay {name} refuses new tunnels, so it is only retried occasionally"),
            format!("For details: postroad explain {} {name}", self.view.name),
        )
    }

    fn carrying(&self, key: CircuitKey) -> Option<NodeId> {
        self.context.socket.status(key).ok().and_then(|status| status.relay)
    }

    /// Returns a relay's response if it arrives in time.
    async fn ask(&self, relay: NodeId, tunnel: TunnelId) -> Option<Result<(), Refusal>> {
        let session = self.context.session(relay)?;
        let link = self.link;
        let generation = self.view.generation;
        let grant = self.grant.clone();
        let mut request = NodeRequest::Admit { tunnel, link, generation, grant };
        match grants::present(self.context, &session.connection, &mut request, ADMIT_REQUEST_TIMEOUT).await {
            Ok(NodeResponse::Admitted { .. }) => {
                self.context.relay_admitted(relay, link);
                Some(Ok(()))
            }
            Ok(NodeResponse::Refused(refusal)) => {
                self.context.relay_refused(relay, link, &refusal);
                Some(Err(refusal))
            }
            Ok(_) | Err(_) => None,
        }
    }

    /// Returns the next relay to ask in this round, skipping relays that are stale for the link (RP-35).
    fn next(&self, key: CircuitKey, asked: &BTreeSet<NodeId>) -> Option<NodeId> {
        let context = self.context;
        let carrying = self.carrying(key);
        let relays = context
            .sessions()
            .into_iter()
            .filter(|(relay, _)| !asked.contains(relay) && !context.is_stale(*relay, self.link));
        let relays = relays.map(|(relay, session)| AdmissionCandidate {
            relay,
            round_trip_us: session.round_trip_us,
            refusing: context.refuses(relay, self.link).is_some(),
            draining: context.is_draining(relay),
        });
        admission_order(carrying, relays.collect()).into_iter().next()
    }
}
