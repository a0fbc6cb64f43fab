//! Tests a compromised control node that signs snapshots for a balancer that cannot reach any other control node.

use std::sync::{Arc, Mutex};

use postroad_actors::context::NodeContext;
use postroad_cluster::{
    control::wire::{
        control::{ControlRequest, ControlResponse},
        update::SnapshotPoll,
    },
    id::Version,
    media::table::Table,
    media::view::MediaView,
    report::FleetReport,
    snapshot::{ActiveSnapshot, NodeSnapshot, SignedSnapshot, SnapshotHeader, VERSION_JUMP_MAX},
};
use postroad_core::{codec, time::WallTime};
use postroad_simulations::world::{CONTROLS, host};
use postroad_trust::{content_hash, sign_snapshot};

use super::fleet::{FIRST, MediaFleet};
use crate::{
    impostor::impersonate,
    support::{ms, run, seconds},
};

/// The host of the compromised control node.
const THIEF: usize = 1;

/// What the attacker will send next, and what it last received.
#[derive(Default)]
struct Exchange {
    next: Option<SignedSnapshot>,
    asked_after: Version,
    reported: Option<String>,
    /// The last report, to which the next one refers.
    report: Vec<u8>,
}

async fn answer(exchange: Arc<Mutex<Exchange>>, request: ControlRequest) -> ControlResponse {
    tokio::time::sleep(ms(100)).await;
    let mut exchange = exchange.lock().unwrap();
    match request {
        ControlRequest::SnapshotPoll(SnapshotPoll { have, .. }) => {
            exchange.asked_after = have;
            return exchange.next.take().map(Box::new).map_or(ControlResponse::Unchanged, ControlResponse::Snapshot);
        }
        ControlRequest::ReportUpdate { report, .. } => {
            exchange.report =
                report.apply(&exchange.report, usize::MAX).expect("the delta should apply to the last report");
            let report: FleetReport = codec::decode(&exchange.report).unwrap();
            exchange.reported = report.media.balancer.and_then(|balancer| balancer.refused_snapshot);
        }
        _ => {}
    }
    ControlResponse::Done
}

struct Case {
    fleet: MediaFleet,
    stolen: Arc<NodeContext>,
    exchange: Arc<Mutex<Exchange>>,
    /// The last snapshot from the legitimate control nodes.
    good: Arc<ActiveSnapshot>,
}

impl Case {
    async fn new() -> Self {
        let mut fleet = MediaFleet::new(7, 1, Table::default()).await;
        let stolen = Arc::clone(fleet.node(THIEF).context());
        let exchange = Arc::default();
        fleet.world.crash(THIEF);
        for index in [FIRST, THIEF] {
            fleet.cut(index, (0..CONTROLS).filter(|control| *control != THIEF));
        }
        let network = Arc::new(fleet.world.fabric.boot(host(THIEF)));
        let shared = Arc::clone(&exchange);
        tokio::spawn(impersonate(Arc::clone(&stolen), network, move |_, request| answer(Arc::clone(&shared), request)));
        fleet.pass(seconds(1)).await;
        let good = fleet.node(FIRST).context().snapshot().unwrap();
        Self { fleet, stolen, exchange, good }
    }

    /// Signs the good snapshot with another version, and with changes both inside and outside the table.
    fn sign(&self, version: u64, hash_fields: u32) -> SignedSnapshot {
        let mut content = self.good.content.clone();
        content.flow_wait_seconds += 1;
        content.media.balancer.as_mut().unwrap().table.hash_fields = hash_fields;
        self.sign_bytes(version, codec::encode(&content))
    }

    fn sign_bytes(&self, version: u64, content: Vec<u8>) -> SignedSnapshot {
        let mut header = self.good.header.clone();
        header.version = Version(version);
        header.content_hash = content_hash(&content);
        self.sign_header(&header, content)
    }

    fn sign_header(&self, header: &SnapshotHeader, content: Vec<u8>) -> SignedSnapshot {
        let keys = self.stolen.stored_identity().issuing().unwrap();
        sign_snapshot(&keys.snapshot, self.stolen.me, keys.snapshot_key_signature.unwrap(), header, Some(content))
    }

    /// Sends a snapshot, asserts that it changes nothing, and returns the reason given in the next report.
    async fn refused(&mut self, signed: SignedSnapshot) -> String {
        self.exchange.lock().unwrap().next = Some(signed);
        self.fleet
            .until("the snapshot is fetched", seconds(40), |_| self.exchange.lock().unwrap().next.is_none())
            .await;
        self.fleet.pass(seconds(6)).await;
        assert_eq!(self.fleet.node(FIRST).context().snapshot().as_ref(), Some(&self.good));
        assert_eq!(Some(&self.fleet.view(FIRST)), self.good.content.media.balancer.as_deref());
        self.exchange.lock().unwrap().reported.clone().unwrap_or_default()
    }
}

/// Whether the reason rejects the snapshot's signature, and not its media table.
fn is_untrusted(reason: &str) -> bool {
    reason.contains("the snapshot from") && reason.contains("is invalid")
}

// CA-1, CA-2, CA-7
#[test]
fn rejects_invalid_snapshots_without_raising_version_floor() {
    run(|| async {
        let mut case = Case::new().await;
        let floor = case.good.header.version.0;
        for (version, hash_fields, reason) in [
            (floor + 1_000, 0, "hash_fields"),
            (floor + VERSION_JUMP_MAX + 1, 1, "implausibly far ahead"),
            (floor + 1, 0, "hash_fields"),
            (u64::MAX, 1, "implausibly far ahead"),
        ] {
            let reported = case.refused(case.sign(version, hash_fields)).await;
            assert!(reported.contains(reason), "{version}: {reported}");
            assert_eq!(
                case.exchange.lock().unwrap().asked_after,
                Version(version),
                "the snapshot must not be requested again"
            );
        }
        case.fleet.reboot(FIRST).await;
        for version in [floor, floor - 1] {
            case.refused(case.sign(version, 1)).await;
            assert_eq!(case.exchange.lock().unwrap().asked_after, Version(floor));
        }
        let forged = SignedSnapshot { signature: vec![0; 64], ..case.sign(floor + 1_000, 1) };
        assert!(is_untrusted(&case.refused(forged).await));
        let content = codec::encode(&case.good.content);
        let mut next = case.good.header.clone();
        next.version = Version(floor + 2_000);
        next.content_hash = content_hash(&content);
        let signature = case.sign_header(&next, content.clone()).signature;
        let foreign = SnapshotHeader { cluster: "another".parse().unwrap(), ..next.clone() };
        for header in [
            SnapshotHeader { version: Version(floor + 3_000), ..next.clone() },
            SnapshotHeader { issued: WallTime(next.issued.0 + 1), ..next },
        ] {
            let altered = SignedSnapshot { signature: signature.clone(), ..case.sign_header(&header, content.clone()) };
            assert!(is_untrusted(&case.refused(altered).await), "the signature covers {header:?}");
        }
        case.refused(case.sign_header(&foreign, content)).await;

        case.fleet.heal();
        case.fleet.settle().await;
        assert_eq!(case.fleet.status(FIRST).media.unwrap().refused_snapshot, None);
    });
}

// A race between two control nodes cannot explain these snapshots.
// CA-3 is covered by two tests: equal and lower versions (here); the audited rollback.
#[test]
fn repeated_older_and_altered_snapshots_are_reported() {
    run(|| async {
        let mut case = Case::new().await;
        let floor = case.good.header.version.0;
        let altered = SignedSnapshot { content: case.sign(floor, 3).content, ..case.sign(floor + 1, 1) };
        let mut reasons = Vec::new();
        for signed in [case.sign(floor, 1), altered, case.sign(floor - 1, 1)] {
            reasons.push(case.refused(signed).await);
        }
        let expected = ["is already active", "is invalid", "is already active"];
        assert!(reasons.iter().zip(expected).all(|(reason, part)| reason.contains(part)), "{reasons:?}");
        assert!(is_untrusted(&reasons[1]), "{reasons:?}");
    });
}

#[test]
fn unreadable_part_disables_only_its_capability_and_newer_level_is_rejected() {
    run(|| async {
        let mut case = Case::new().await;
        let floor = case.good.header.version.0;
        let newer = case.refused(case.sign_bytes(floor + 1, vec![200, 0])).await;
        assert!(newer.contains("format level 200 and requires a later release"), "{newer}");

        let mut content = case.good.content.clone();
        content.flow_wait_seconds = 77;
        // The empty workload view is the single byte before the media view. Replace it with a part of level 200.
        let without_media = codec::encode(&NodeSnapshot { media: MediaView::default(), ..content.clone() });
        let mut bytes = codec::encode(&content);
        let at = bytes.iter().zip(&without_media).position(|(with, without)| with != without).unwrap() - 1;
        assert_eq!(bytes.splice(at..=at, [2, 200, 0]).collect::<Vec<_>>(), [0]);
        // A renewal has no content, so it can only be verified against the signed bytes, including after a restart.
        for (version, is_renewal) in [(floor + 2, false), (floor + 3, true), (floor + 4, true)] {
            let signed = case.sign_bytes(version, bytes.clone());
            let signed = SignedSnapshot { content: signed.content.filter(|_| !is_renewal), ..signed };
            case.exchange.lock().unwrap().next = Some(signed);
            let held = |fleet: &MediaFleet| fleet.node(FIRST).context().snapshot().unwrap();
            case.fleet
                .until("the snapshot is accepted", seconds(40), |fleet| held(fleet).header.version.0 == version)
                .await;
            assert_eq!(held(&case.fleet).content, content);
            let problems = case.fleet.status(FIRST).problems;
            let problem = problems.iter().find(|problem| problem.code == "SNAPSHOT_PART_UNREADABLE").unwrap();
            assert!(problem.message.contains("view of workloads has format level 200"), "{problem:?}");
            if version == floor + 3 {
                case.fleet.pass(seconds(1)).await;
                case.fleet.reboot(FIRST).await;
                // A request from before the crash would otherwise consume the next snapshot.
                case.fleet.pass(seconds(1)).await;
            }
        }
    });
}
