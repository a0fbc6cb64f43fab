//! Deprecated aliases for items that were renamed since earlier releases. Each module `in_PATH` is re-exported at that
//! path. `docs/reference/compatibility.md` lists the names that could not keep their old meaning.

use postroad_core::time::MonotonicTime;

use crate::{
    health::{
        judge::{Agreed, Judge, memory::ProbeMemory},
        sample::Sampler,
    },
    id::{LinkId, Name, NodeId, Version},
    vote::Probe,
    workload::{
        WorkloadAction,
        ingress::{HttpAddresses, Ingress},
        lease::{LeasePolicy, Terms},
        record::{FailoverSpeed, WorkloadSpec},
        view::{ReplicaView, WorkloadView},
        wire::LeaseRequestKind,
    },
};

pub(crate) mod in_alert {
    #[deprecated(note = "use `alert::message`")]
    pub mod notification {
        pub use crate::alert::message::{DeliveryError, Integration, Problem, Severity};
        #[deprecated(note = "use `alert::message::AlertMessage`")]
        pub type Notification = crate::alert::message::AlertMessage;
        #[deprecated(note = "use `alert::message::AlertItem`")]
        pub type NotificationItem = crate::alert::message::AlertItem;
        #[deprecated(note = "use `alert::message::AlertKind`")]
        pub type NotificationKind = crate::alert::message::AlertKind;
    }
}

pub(crate) mod in_alert_limits {
    #[deprecated(note = "use `alert::limits::ALERT_PROBLEMS_MAX`")]
    pub const NOTIFICATION_PROBLEMS_MAX: usize = crate::alert::limits::ALERT_PROBLEMS_MAX;
}

pub(crate) mod in_balancer_database_choice {
    #[deprecated(note = "use `balancer::database::reads::ReadExclusion`")]
    pub type ReadExclusion = crate::balancer::database::reads::ReadExclusion;
}

pub(crate) mod in_health {
    #[deprecated(note = "use `health::prober`")]
    pub mod witness {
        pub use crate::health::prober::{Effect, Event};
        #[deprecated(note = "use `health::prober::ProbeSuccess`")]
        pub type KnockSuccess = crate::health::prober::ProbeSuccess;
        #[deprecated(note = "use `health::prober::ProbedServer`")]
        pub type KnockedServer = crate::health::prober::ProbedServer;
        #[deprecated(note = "use `health::prober::Prober`")]
        pub type Witness = crate::health::prober::Prober;
    }
}

pub(crate) mod in_health_judge_memory {
    #[deprecated(note = "use `health::judge::memory::ProbeMemory`")]
    pub type KnockMemory = crate::health::judge::memory::ProbeMemory;
    #[deprecated(note = "use `health::judge::memory::ProberMemory`")]
    pub type WitnessMemory = crate::health::judge::memory::ProberMemory;
}

pub(crate) mod in_health_limits {
    #[deprecated(note = "use `health::limits::EVERYONE_PROBES_MAX`")]
    pub const EVERYONE_KNOCKS_MAX: usize = crate::health::limits::EVERYONE_PROBES_MAX;
    #[deprecated(note = "use `health::limits::FIRST_PROBE_WITHIN`")]
    pub const FIRST_KNOCK_WITHIN: core::time::Duration = crate::health::limits::FIRST_PROBE_WITHIN;
    #[deprecated(note = "use `health::limits::PROBE_BOUNDS_MS`")]
    pub const KNOCK_BOUNDS_MS: [u64; 12] = crate::health::limits::PROBE_BOUNDS_MS;
    #[deprecated(note = "use `health::limits::PROBE_ERROR_BYTES_MAX`")]
    pub const KNOCK_ERROR_BYTES_MAX: usize = crate::health::limits::PROBE_ERROR_BYTES_MAX;
    #[deprecated(note = "use `health::limits::PROBE_LATE`")]
    pub const KNOCK_LATE: core::time::Duration = crate::health::limits::PROBE_LATE;
    #[deprecated(note = "use `health::limits::PROBE_TEXT_BYTES_MAX`")]
    pub const KNOCK_TEXT_BYTES_MAX: usize = crate::health::limits::PROBE_TEXT_BYTES_MAX;
    #[deprecated(note = "use `health::limits::PROBE_TIMEOUT_DIVISOR`")]
    pub const KNOCK_TIMEOUT_DIVISOR: u32 = crate::health::limits::PROBE_TIMEOUT_DIVISOR;
    #[deprecated(note = "use `health::limits::PROBERS`")]
    pub const WITNESSES: usize = crate::health::limits::PROBERS;
    #[deprecated(note = "use `health::limits::PROBERS_PER_ZONE`")]
    pub const WITNESSES_PER_ZONE: usize = crate::health::limits::PROBERS_PER_ZONE;
}

pub(crate) mod in_health_server {
    #[deprecated(note = "use `health::server::ProbeSpec`")]
    pub type KnockSpec = crate::health::server::ProbeSpec;
}

pub(crate) mod in_health_view {
    #[deprecated(note = "use `health::view::ProbeError`")]
    pub type KnockError = crate::health::view::ProbeError;
    #[deprecated(note = "use `health::view::ProbeFigures`")]
    pub type KnockFigures = crate::health::view::ProbeFigures;
    #[deprecated(note = "use `health::view::ProbeReport`")]
    pub type KnockReport = crate::health::view::ProbeReport;
    #[deprecated(note = "use `health::view::ProbeStep`")]
    pub type KnockStep = crate::health::view::ProbeStep;
}

pub(crate) mod in_limits {
    #[deprecated(note = "the wait between two moves is `limits::REBALANCE_AFTER`")]
    pub const MOVE_COOLDOWN: core::time::Duration = core::time::Duration::from_secs(10);
    #[deprecated(note = "a channel needs only `limits::PATH_PROBE_PAIRS` rounds")]
    pub const PATH_PROBE_ROUNDS_KEPT: usize = 16;
}

pub(crate) mod in_setting {
    #[deprecated(note = "use `setting::HEALTH_PROBE_SECONDS`")]
    pub const HEALTH_KNOCK_SECONDS: crate::setting::SettingInfo = crate::setting::HEALTH_PROBE_SECONDS;
}

pub(crate) mod in_vote {
    #[deprecated(note = "use `vote::PROBES_KEPT`")]
    pub const KNOCKS_KEPT: usize = crate::vote::PROBES_KEPT;
    #[deprecated(note = "use `vote::Probe`")]
    pub type Knock = crate::vote::Probe;
}

pub(crate) mod in_workload {
    #[deprecated(note = "use `workload::check_plan`")]
    pub mod check {
        pub use crate::workload::check_plan::*;
    }

    #[deprecated(note = "use `workload::report`")]
    pub mod condition {
        pub use crate::workload::report::*;
    }

    #[deprecated(note = "use `workload::ingress`")]
    pub mod entrance {
        pub use crate::workload::ingress::HttpAddress;
        #[deprecated(note = "use `workload::ingress::Ingress`")]
        pub type Entrance = crate::workload::ingress::Ingress;
    }

    #[deprecated(note = "use `workload::http_probe`")]
    pub mod readiness {
        pub use crate::workload::http_probe::*;
    }
}

pub(crate) mod in_workload_change {
    #[deprecated(note = "use `workload::change::ReplicaOrder`")]
    pub type CopyOrder = crate::workload::change::ReplicaOrder;
}

pub(crate) mod in_workload_limits {
    #[deprecated(note = "use `workload::limits::REPLICAS_MAX`")]
    pub const COPIES_MAX: u32 = crate::workload::limits::REPLICAS_MAX;
    #[deprecated(note = "use `workload::limits::REPLICAS_OF_ALL_MAX`")]
    pub const COPIES_OF_ALL_MAX: u32 = crate::workload::limits::REPLICAS_OF_ALL_MAX;
    #[deprecated(note = "use `workload::limits::REPLACE_AFTER_SECONDS`")]
    pub const GRACE_SECONDS: u32 = crate::workload::limits::REPLACE_AFTER_SECONDS;
    #[deprecated(note = "use `workload::limits::REPLACE_AFTER_SECONDS_MAX`")]
    pub const GRACE_SECONDS_MAX: u32 = crate::workload::limits::REPLACE_AFTER_SECONDS_MAX;
    #[deprecated(note = "use `workload::limits::level_1::SPEC_TEXTS_MAX`")]
    pub const SPEC_TEXTS_MAX: usize = crate::workload::limits::level_1::SPEC_TEXTS_MAX;
}

pub(crate) mod in_workload_planner {
    #[deprecated(note = "use `workload::planner::SeenReplicas`")]
    pub type SeenCopies = crate::workload::planner::SeenReplicas;
}

pub(crate) mod in_workload_view {
    #[deprecated(note = "use `workload::view::ClosedIngress`")]
    pub type ClosedEntrance = crate::workload::view::ClosedIngress;
    #[deprecated(note = "use `workload::view::ReplicaReport`")]
    pub type CopyReport = crate::workload::view::ReplicaReport;
    #[deprecated(note = "use `workload::view::ReplicaUsage`")]
    pub type CopyUsage = crate::workload::view::ReplicaUsage;
    #[deprecated(note = "use `workload::view::ReplicaView`")]
    pub type CopyView = crate::workload::view::ReplicaView;
}

impl Agreed {
    #[deprecated(note = "use `independent_probers`")]
    #[must_use]
    pub fn independent_witnesses(&self) -> std::collections::BTreeMap<Name, usize> {
        self.independent_probers()
    }
}

impl FailoverSpeed {
    #[deprecated(note = "use `Slow`")]
    #[allow(non_upper_case_globals, reason = "it stands for a variant")]
    pub const Calm: Self = Self::Slow;
}

impl Ingress {
    #[deprecated(note = "it only says whether a text fits format level 1")]
    #[must_use]
    pub fn has_wildcard(text: &str) -> bool {
        HttpAddresses::new(text).is_some_and(HttpAddresses::have_wildcard)
    }

    #[deprecated(note = "it only says whether a text fits format level 1")]
    #[must_use]
    pub fn has_many(text: &str) -> bool {
        HttpAddresses::new(text).is_some_and(HttpAddresses::are_too_many_for_level_1)
    }
}

impl Judge {
    #[deprecated(note = "use `probes`")]
    #[must_use]
    pub fn knocks(&self, node: NodeId, server: &Name) -> Option<&ProbeMemory> {
        self.probes(node, server)
    }
}

impl LeasePolicy {
    #[deprecated(note = "use `admits`")]
    #[must_use]
    pub fn lets_keep(&self, node: NodeId) -> bool {
        self.admits(node)
    }
}

impl LeaseRequestKind {
    #[deprecated(note = "no request holds a policy")]
    #[must_use]
    pub fn without_policy(self) -> Self {
        self
    }
}

impl LinkId {
    #[deprecated(note = "use `to_replica`")]
    #[must_use]
    pub const fn to_copy(added: Version, node: NodeId) -> Self {
        Self::to_replica(added, node)
    }

    #[deprecated(note = "use `leads_to_replica`")]
    #[must_use]
    pub const fn leads_to_copy(self) -> bool {
        self.leads_to_replica()
    }
}

impl ProbeMemory {
    #[deprecated(note = "use `probes`")]
    #[must_use]
    pub fn knocks(&self, now: MonotonicTime) -> Vec<Probe> {
        self.probes(now)
    }
}

impl Sampler {
    #[deprecated(note = "use `is_prober`")]
    #[must_use]
    pub fn is_witness(&self, node: NodeId, server: &Name, own: Option<NodeId>) -> bool {
        self.is_prober(node, server, own)
    }
}

impl Terms {
    #[deprecated(note = "use `SLOW`")]
    pub const CALM: Self = Self::SLOW;
}

impl WorkloadAction {
    #[deprecated(note = "use `Put`")]
    #[must_use]
    pub fn describe(name: Name, spec: Box<WorkloadSpec>, changed: Option<Version>) -> Self {
        Self::Put { name, spec, changed }
    }
}

impl WorkloadView {
    #[deprecated(note = "use `replicas`")]
    pub fn copies(&self) -> impl Iterator<Item = (&Name, &ReplicaView)> {
        self.replicas()
    }
}

impl crate::workload::request::RequestAttempts {
    #[deprecated(note = "no request goes to two replicas at once any more; use `is_repeatable`")]
    #[must_use]
    pub fn may_overlap(method: &str) -> bool {
        Self::is_repeatable(method, false)
    }
}
