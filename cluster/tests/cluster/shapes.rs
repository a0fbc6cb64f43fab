//! Checks the shape of every type in a message, meaning its fields and all its variants. `golden.txt` contains only
//! samples, so it misses changes to a type or variant that appears in no sample.

mod tracer;

use std::collections::BTreeSet;

use postroad_cluster::{
    alert::{AlertReport, AlertView, record::AlertRecords},
    balancer::{
        database::{memory::Memory, succession::Predecessor},
        view::{BalancerRecord, BalancerReport, BalancerView},
    },
    certificate::{
        record::CertificateRecords,
        view::{CertificateReport, CertificateView},
    },
    control::wire::{
        control::{ControlRequest, ControlResponse},
        directory::{DirectoryRequest, DirectoryResponse},
        join::{JoinRequest, JoinResponse},
        raft::{LogRecord, RaftRequest, RaftResponse},
    },
    health::{
        server::HealthRecords,
        view::{HealthReport, HealthView},
    },
    media::{
        record::MediaRecords,
        view::{MediaReport, MediaView},
    },
    relays::{
        grant::Grant,
        handover::FlowRecord,
        revocation::RevocationList,
        wire::{
            detach::{AttachFrame, DetachFrame, DetachMessage},
            flow::{
                BackendFrame, CertifiedFrame, CircuitCloseFrame, CreditFrame, LaneFrame, LinkTestFrame, RequestsFrame,
                TrunkFrame,
            },
            session::{NodeRequest, NodeResponse, RelayRequest, RelayResponse},
        },
    },
    snapshot::{ActiveSnapshot, SnapshotHeader},
    state::ClusterState,
    update::{
        record::UpdateRecords,
        view::{UpdateReport, UpdateView},
    },
    workload::{
        lease::voter::VoteRecord,
        record::WorkloadRecords,
        spare::{SpareAnswer, voter::SpareVotes},
        view::{WorkloadReport, WorkloadView},
        wire::{LeaseRequest, LeaseResponse},
    },
};
use postroad_core::{
    codec::{Message, decode_partly},
    level::Level,
};
use serde::{Deserialize, Deserializer, Serialize};

use self::tracer::Tracer;

/// The recorded shapes of each format level. Level 1 predates this test, and has frozen types in `compat/v1/` instead.
const LEVELS: [(Level, &str); 5] = [
    (Level(2), include_str!("../shapes/2.txt")),
    (Level(3), include_str!("../shapes/3.txt")),
    (Level(4), include_str!("../shapes/4.txt")),
    (Level(5), include_str!("../shapes/5.txt")),
    (Level(6), include_str!("../shapes/6.txt")),
];

/// The highest level that has been released.
const RELEASED: Level = Level(5);

macro_rules! trace {
    ($tracer:ident: $($message:ty),+ $(,)?) => { $($tracer.trace::<$message>();)+ };
}

/// The shapes of the types at one format level.
#[derive(Serialize)]
struct Shapes {
    lines: Vec<String>,
    with_later_fields: Vec<String>,
}

impl Message for Shapes {
    const NAME: &'static str = "shapes";
}

/// Only the codec can put a level in scope, so the types are traced while the codec decodes this type.
impl<'de> Deserialize<'de> for Shapes {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        let mut tracer = Tracer::default();
        // Trace every message that is not a plain field of another one. A part appears there only as bytes.
        trace!(tracer:
            ActiveSnapshot, ClusterState, LogRecord, SnapshotHeader, RaftRequest, RaftResponse,
            ControlRequest, ControlResponse, DirectoryRequest, DirectoryResponse, JoinRequest, JoinResponse,
            NodeRequest, NodeResponse, RelayRequest, RelayResponse, Grant, RevocationList, FlowRecord,
            AttachFrame, CertifiedFrame, CircuitCloseFrame, DetachFrame, DetachMessage, LaneFrame, LinkTestFrame, RequestsFrame,
            TrunkFrame, CreditFrame, BackendFrame,
            BalancerRecord, BalancerView, BalancerReport, Memory, Predecessor,
            AlertRecords, AlertView, AlertReport,
            CertificateRecords, CertificateView, CertificateReport,
            HealthRecords, HealthView, HealthReport,
            MediaRecords, MediaView, MediaReport,
            UpdateRecords, UpdateView, UpdateReport,
            WorkloadRecords, WorkloadView, WorkloadReport, LeaseRequest, LeaseResponse, VoteRecord,
            SpareAnswer, SpareVotes,
        );
        Ok(Self { lines: tracer.lines, with_later_fields: tracer.with_later_fields })
    }
}

fn shapes(level: Level) -> Shapes {
    // The tracer has no real bytes for a part, so parts are skipped.
    decode_partly(&[level.0]).expect("the level is known").0
}

fn missing_in(present: &BTreeSet<&str>, wanted: &BTreeSet<&str>) -> String {
    wanted.iter().filter(|line| !present.contains(**line)).flat_map(|line| [*line, "\n"]).collect()
}

#[test]
fn released_levels_keep_their_shapes() {
    assert_eq!(LEVELS.last().map(|(level, _)| *level), Some(Level::NEWEST), "each level has a file in shapes/");
    for (level, file) in LEVELS {
        let found = shapes(level).lines;
        let found: BTreeSet<&str> = found.iter().map(String::as_str).collect();
        let recorded: BTreeSet<&str> = file.lines().filter(|line| !line.starts_with('#')).collect();
        // Variants from later levels exist at every level, but nodes only create them at their own level or above.
        let new = if level == Level::NEWEST { missing_in(&recorded, &found) } else { String::new() };
        let gone = missing_in(&found, &recorded);
        let advice = if level <= RELEASED {
            format!("It is released, so new data goes to level {}: docs/design/format-levels.md", RELEASED.next())
        } else {
            format!("Update shapes/{level}.txt")
        };
        assert!(gone.is_empty() && new.is_empty(), "level {level} changed. Removed:\n{gone}Added:\n{new}{advice}");
    }
}

/// Such a field would never be written.
#[test]
fn no_field_requires_a_nonexistent_level() {
    let waiting = shapes(Level::NEWEST).with_later_fields;
    assert!(waiting.is_empty(), "{waiting:?}: add the level to FIRST_RELEASES");
    let earlier = shapes(Level::FIRST).with_later_fields;
    assert!(earlier.iter().any(|name| name == "LinkRecord"), "{earlier:?}");
}
