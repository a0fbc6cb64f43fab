//! Recordings of `database`. A balancer had no memory, shared no epochs and knew no leader lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use postroad_core::{behavior::ReplyId, codec::WireError, recording, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{convert_values, recording::Recording};
use crate::balancer::{
    database::{
        self as live,
        choice::{self, Target},
        evidence::{self, Position, ProbeError, Replica, Role},
        lag::LogPositionHistory,
        memory::Memory,
        report::Report,
        routing::{self, ReadTarget},
        settings,
    },
    epochs::KnownEpochs,
};

/// Reads a recording of format 0.
pub fn decode(bytes: &[u8]) -> Result<recording::Recording<live::DatabaseBalancer>, WireError> {
    Recording::<DatabaseBalancer, Event, Effect>::decode(bytes)
}

#[derive(Serialize, Deserialize)]
struct DatabaseBalancer {
    settings: Settings,
    listed: BTreeMap<String, String>,
    evidence: BTreeMap<String, Evidence>,
    history: LogPositionHistory,
    routing: Routing,
    said: BTreeMap<String, Said>,
    answers: u64,
    numbers: BTreeMap<String, u64>,
    unheard: BTreeSet<String>,
}

impl From<DatabaseBalancer> for live::DatabaseBalancer {
    fn from(old: DatabaseBalancer) -> Self {
        Self {
            settings: old.settings.into(),
            listed: old.listed,
            evidence: convert_values(old.evidence),
            history: old.history,
            routing: old.routing.into(),
            said: convert_values(old.said),
            answers: old.answers,
            numbers: old.numbers,
            unheard: old.unheard,
            memory: Memory::default(),
            agreed: KnownEpochs::new(),
            doubted: None,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Settings {
    period_ms: u64,
    timeout_ms: u64,
    unhealthy_after: u64,
    primary_in_ro: bool,
    max_lag_bytes: u64,
    max_lag_seconds: u64,
    active_weight: u64,
    connection_reserve: u64,
    close_rw_on_primary_change: bool,
    cluster: Option<String>,
}

impl From<Settings> for settings::Settings {
    fn from(old: Settings) -> Self {
        Self {
            period_ms: old.period_ms,
            timeout_ms: old.timeout_ms,
            unhealthy_after: old.unhealthy_after,
            primary_in_ro: old.primary_in_ro,
            max_lag_bytes: old.max_lag_bytes,
            max_lag_seconds: old.max_lag_seconds,
            active_weight: old.active_weight,
            connection_reserve: old.connection_reserve,
            close_rw_on_primary_change: old.close_rw_on_primary_change,
            cluster: old.cluster,
            leader_lock: false,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Evidence {
    answer: Option<(MonotonicTime, ProbeAnswer)>,
    failures: u64,
    failure: Option<ProbeError>,
    epoch_max: u64,
}

impl From<Evidence> for evidence::Evidence {
    fn from(old: Evidence) -> Self {
        Self {
            answer: old.answer.map(|(at, answer)| (at, answer.into())),
            failures: old.failures,
            failure: old.failure,
            epoch_max: old.epoch_max,
            ..Self::default()
        }
    }
}

pub(super) type ProbeResult = Box<Result<ProbeAnswer, ProbeError>>;

#[derive(Serialize, Deserialize)]
pub(super) struct ProbeAnswer {
    address: SocketAddr,
    identity: String,
    cluster: Option<String>,
    role: Role,
    writable: bool,
    epoch: u64,
    connections: u64,
    connections_max: u64,
    active: u64,
    position: Option<Position>,
    replicas: Vec<Replica>,
    version: String,
}

impl From<ProbeAnswer> for evidence::ProbeAnswer {
    fn from(old: ProbeAnswer) -> Self {
        Self {
            address: old.address,
            identity: Some(old.identity),
            cluster: old.cluster,
            role: old.role,
            writable: old.writable,
            epoch: old.epoch,
            connections: old.connections,
            connections_max: old.connections_max,
            active: old.active,
            position: old.position,
            replicas: old.replicas,
            version: old.version,
            server: None,
            streams_as: None,
            refused: None,
            gaps: evidence::Gaps::default(),
            galera: None,
            sessions: evidence::Sessions::default(),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Routing {
    generation: u64,
    write: Result<Target, NoPrimary>,
    readers: Vec<ReadTarget>,
    active_weight: u64,
    connection_reserve: u64,
}

impl From<Routing> for routing::Routing {
    fn from(old: Routing) -> Self {
        Self {
            generation: old.generation,
            write: old.write.map_err(Into::into),
            readers: old.readers,
            active_weight: old.active_weight,
            connection_reserve: old.connection_reserve,
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Said {
    Aside(String),
    Healthy { role: Role, epoch: u64 },
}

impl From<Said> for live::Said {
    fn from(old: Said) -> Self {
        match old {
            Said::Aside(code) => Self::Aside(code),
            Said::Healthy { role, epoch } => Self::Healthy { role, epoch, refuses: false },
        }
    }
}

#[derive(Serialize, Deserialize)]
enum NoPrimary {
    Starting { nodes: Vec<String> },
    NobodyHealthy,
    NobodyAnnounces,
    ReadOnly { nodes: Vec<String> },
    Older { nodes: Vec<String>, epoch: u64 },
    Ambiguous { nodes: Vec<String> },
    Clusters { nodes: Vec<(String, String)> },
}

impl From<NoPrimary> for choice::NoPrimary {
    fn from(old: NoPrimary) -> Self {
        match old {
            NoPrimary::Starting { nodes } => Self::Starting { nodes },
            NoPrimary::NobodyHealthy => Self::NobodyHealthy,
            NoPrimary::NobodyAnnounces => Self::NobodyAnnounces,
            NoPrimary::ReadOnly { nodes } => Self::ReadOnly { nodes },
            NoPrimary::Older { nodes, epoch } => Self::Older { nodes, epoch, newest: Vec::new() },
            NoPrimary::Ambiguous { nodes } => Self::Ambiguous { nodes },
            NoPrimary::Clusters { nodes } => Self::Clusters { nodes },
        }
    }
}

#[derive(Serialize, Deserialize)]
enum NodeExclusion {
    NeverProbed,
    Unreachable { failures: u64, failure: Option<ProbeError> },
    Stale { age_ms: u64 },
    OtherIdentity { announced: String },
    OtherCluster { announced: String },
}

impl From<NodeExclusion> for choice::NodeExclusion {
    fn from(old: NodeExclusion) -> Self {
        match old {
            NodeExclusion::NeverProbed => Self::NeverProbed,
            NodeExclusion::Unreachable { failures, failure } => Self::Unreachable { failures, failure },
            NodeExclusion::Stale { age_ms } => Self::Stale { age_ms },
            NodeExclusion::OtherIdentity { announced } => Self::OtherIdentity { announced },
            NodeExclusion::OtherCluster { announced } => Self::OtherCluster { announced },
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Event {
    Started,
    Nodes { nodes: BTreeMap<String, String> },
    Probed { node: String, listed: String, outcome: ProbeResult },
    EvidenceExpired,
    Asked { reply: ReplyId },
}

impl From<Event> for live::Event {
    fn from(old: Event) -> Self {
        match old {
            Event::Started => Self::Started,
            Event::Nodes { nodes } => Self::Nodes { nodes },
            Event::Probed { node, listed, outcome } => {
                Self::Probed { node, listed, outcome: Box::new(outcome.map(Into::into)), lock: None }
            }
            Event::EvidenceExpired => Self::EvidenceExpired,
            Event::Asked { reply } => Self::Asked { reply },
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Effect {
    SetProbedNodes { nodes: BTreeMap<String, String> },
    Route { routing: Routing },
    CloseWrites { but: Option<String>, why: String },
    ExpireAt { at: MonotonicTime },
    Log { line: LogEvent },
    Reply { reply: ReplyId, report: Box<Report> },
}

impl From<Effect> for live::Effect {
    fn from(old: Effect) -> Self {
        match old {
            Effect::SetProbedNodes { nodes } => Self::SetProbedNodes { nodes },
            Effect::Route { routing } => Self::Route { routing: Box::new(routing.into()) },
            Effect::CloseWrites { but, why } => Self::CloseWrites { but, why },
            Effect::ExpireAt { at } => Self::ExpireAt { at },
            Effect::Log { line } => Self::Log { line: line.into() },
            Effect::Reply { reply, report } => Self::Reply { reply, report },
        }
    }
}

#[derive(Serialize, Deserialize)]
enum LogEvent {
    Restored { node: String, role: Role, epoch: u64 },
    Aside { node: String, why: NodeExclusion },
    Role { node: String, from: Role, to: Role },
    Epoch { node: String, from: u64, to: u64 },
    Primary { target: Target, generation: u64 },
    NoPrimary { why: NoPrimary, generation: u64 },
    Nodes { nodes: Vec<String> },
}

impl From<LogEvent> for live::LogEvent {
    fn from(old: LogEvent) -> Self {
        match old {
            LogEvent::Restored { node, role, epoch } => Self::Restored { node, role, epoch },
            LogEvent::Aside { node, why } => Self::Aside { node, why: why.into() },
            LogEvent::Role { node, from, to } => Self::Role { node, from, to },
            LogEvent::Epoch { node, from, to } => Self::Epoch { node, from, to },
            LogEvent::Primary { target, generation } => Self::Primary { target, generation },
            LogEvent::NoPrimary { why, generation } => Self::NoPrimary { why: why.into(), generation },
            LogEvent::Nodes { nodes } => Self::Nodes { nodes },
        }
    }
}
