//! Messages of the control protocol (`postroad-control/LEVEL`), which nodes use to talk to control nodes and control
//! nodes use to talk to each other.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Message, trace::TraceId};
use serde::{Deserialize, Serialize};

use crate::{
    archive::{ArchivePart, Digest},
    command::{Command, Outcome},
    control::{
        releases::{Announcements, Release},
        wire::update::{ForwardedReport, SnapshotPoll, SnapshotUpdate},
    },
    delta::Delta,
    id::{NodeId, PublicKeyBytes, SecretKeyBytes, SecretKeyId, Version},
    refusal::Refusal,
    report::FleetReport,
    snapshot::SignedSnapshot,
};

/// A request to a control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlRequest {
    /// Long-polls for the caller's next snapshot. The response comes as soon as a newer snapshot exists, or at the
    /// request's deadline.
    SnapshotAfter {
        /// The version that the caller has.
        have: Version,
        /// The hash of that snapshot's content, so that unchanged content is not sent again.
        content_hash: Option<[u8; 32]>,
    },
    /// Requests a new certificate for the caller's key, which may be new.
    CertificateRenew {
        /// The public key to certify.
        public: PublicKeyBytes,
    },
    /// Forwards a command to the leader. Control nodes may propose any command. Other nodes may only propose commands
    /// about themselves.
    Propose { command: Box<Command> },
    /// A node's report. Reports are soft state, and the newest one wins.
    Report(FleetReport),
    /// A Raft message. Only control nodes may send it.
    Raft {
        /// The message, encoded by the Raft crate.
        message: Vec<u8>,
    },
    /// An HTTP API request from an operator or from another node's CLI.
    Api {
        /// `GET`, `POST` or `DELETE`.
        method: String,
        /// Path and query.
        path: String,
        /// The JSON body, which may be empty.
        body: Vec<u8>,
    },
    /// A node's report, forwarded to the leader by the control node that received it.
    ReportForward {
        /// The node that reported.
        from: NodeId,
        report: FleetReport,
    },
    /// Fetches a page of a node's console through a control node that the node is connected to. Any member may send it,
    /// because it is read-only.
    PageGet {
        node: NodeId,
        /// The page: path and query.
        path: String,
    },
    /// Runs a console action on a node through a control node that the node is connected to. Only control nodes may
    /// send it.
    RemoteAction {
        node: NodeId,
        /// The API path of the action.
        path: String,
    },
    /// Wraps another request with a trace ID, so that the receiver continues the trace.
    Traced {
        trace: TraceId,
        /// The encoded inner request.
        request: Vec<u8>,
    },
    /// A report with the sender's release. Replaces `Report` on connections at level 2 and above.
    AnnouncedReport { release: Release, report: FleetReport },
    /// A forwarded report with the reporting node's release. Replaces `ReportForward` at level 2 and above.
    AnnouncedReportForward { from: NodeId, release: Release, report: FleetReport },
    /// Requests the release announcements that a control node has received. Used between control nodes, at level 2 and
    /// above.
    Releases,
    /// Replaces `SnapshotAfter` at level 2 and above. Log entries that do not concern the caller do not end the poll.
    SnapshotPoll(SnapshotPoll),
    /// Replaces `AnnouncedReport` at level 2 and above. The response is `Done` once the leader has the report, or
    /// `Refused` if the caller must send the full report.
    ReportUpdate {
        release: Release,
        /// The delta from the previous report on this connection.
        report: Delta,
    },
    /// Forwards the report deltas of many nodes in one batch. Replaces `AnnouncedReportForward`.
    ReportsForward(Vec<ForwardedReport>),
    /// Requests the latest report of each node. Sent by another control node to the leader, at level 2 and above.
    FleetReports,
    /// Requests the encryption keys of secrets, at level 2 and above. A control node can get any key. Other nodes get
    /// only the keys for their own snapshot.
    SecretKeys { ids: BTreeSet<SecretKeyId> },
    /// Stores the key of a secret value that the sender is about to propose. Used between control nodes, at level 2 and
    /// above.
    SecretKeyStore { id: SecretKeyId, key: SecretKeyBytes },
    /// A `RemoteAction` with a JSON body. Only control nodes may send it, at level 2 and above.
    RemoteRequest { node: NodeId, path: String, body: Vec<u8> },
    /// Reads part of a release archive, on connections at level 2 and above.
    ArchiveRead {
        id: Digest,
        offset: u64,
        /// Whether a control node that does not have the archive should fetch it from the others.
        fetch_missing: bool,
    },
    /// Sent by a restored control node to ask a node for its last signed snapshot, at level 2 and above. The response
    /// is `Snapshot`, or `Unchanged` if the node has none.
    LastSnapshot,
}

/// A control node's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlResponse {
    /// A newer snapshot.
    Snapshot(Box<SignedSnapshot>),
    /// No newer snapshot appeared before the deadline.
    Unchanged,
    /// The certificate and its issuer's certificate, DER-encoded, leaf first.
    Certificate { chain: Vec<Vec<u8>> },
    /// The outcome of a command.
    Outcome(Outcome),
    /// This node is not the leader and could not reach it.
    NoLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Accepted.
    Done,
    /// A Raft message.
    Raft {
        /// The message, encoded by the Raft crate.
        message: Vec<u8>,
    },
    /// An HTTP API response.
    Api {
        /// The HTTP status.
        status: u16,
        /// The JSON body.
        body: Vec<u8>,
    },
    /// The request was rejected.
    Refused(Refusal),
    /// A newer snapshot, with the trace ID of the newest log entry that it reflects.
    SnapshotTraced {
        trace: TraceId,
        /// The snapshot with its signature.
        signed: Box<SignedSnapshot>,
    },
    /// The response to [`ControlRequest::Releases`].
    Releases(Announcements),
    /// The response to [`ControlRequest::SnapshotPoll`].
    SnapshotUpdate(Box<SnapshotUpdate>),
    /// The response to [`ControlRequest::FleetReports`].
    FleetReports(BTreeMap<NodeId, FleetReport>),
    /// The requested keys, limited to those that the control node has and the caller is allowed to read.
    SecretKeys(BTreeMap<SecretKeyId, SecretKeyBytes>),
    /// The response to [`ControlRequest::ArchiveRead`].
    ArchivePart(ArchivePart),
}

impl Message for ControlResponse {
    const NAME: &'static str = "control response";
}
