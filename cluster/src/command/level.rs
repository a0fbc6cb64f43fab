//! The format level that each action needs. No match on an action has a wildcard, so a new variant does not compile until it
//! names its level here.

use std::collections::BTreeMap;

use postroad_core::level::Level;

use super::Action;
use crate::{
    address::localhost_port,
    alert::AlertAction,
    balancer::BalancerAction,
    capabilities::CapabilityAction,
    certificate::CertificateAction,
    health::HealthAction,
    id::NodeId,
    media::record::MediaAction,
    setting::Setting,
    update::UpdateAction,
    workload::{
        WorkloadAction,
        backup::BackupAction,
        change::{Change, DataStep, ReplicaOrder, RolloutStep},
        data::Origin,
        ingress::HttpAddresses,
        restore::RestoreAction,
    },
};

impl Action {
    /// The level that the cluster must be at. A new variant names the level that introduces it.
    #[must_use]
    pub fn needs_level(&self) -> Level {
        match self {
            Self::ClusterInit { .. }
            | Self::TokenCreate { .. }
            | Self::TokenRevoke { .. }
            | Self::Enrol { .. }
            | Self::NodeUpdate { .. }
            | Self::NodeRemove { .. }
            | Self::IssuerAdd { .. }
            | Self::IssuerRemove { .. }
            | Self::RelayVerified { .. }
            | Self::LinkRetarget { .. }
            | Self::LinkRemove { .. }
            | Self::PolicyLeaseRenew
            | Self::RelayDrain { .. }
            | Self::RelayDisconnect { .. }
            | Self::BalancerAdd { .. }
            | Self::BalancerSet { .. }
            | Self::BalancerRemove { .. }
            | Self::AuditNote { .. }
            | Self::AuditDrainEnded { .. }
            | Self::LinkSpread { .. }
            | Self::AuditDrainUnreported { .. }
            | Self::TimeReset
            | Self::TokenCreateFor { .. }
            | Self::DatabaseEpochs { .. } => Level::FIRST,
            Self::LinkAdd { link, .. } if http(&link.consumers).next().is_some() => Level(3),
            Self::LinkSet { change, .. } if http(&change.add).next().is_some() => Level(3),
            Self::LinkAdd { link, .. } => of_listeners(&link.consumers),
            Self::RelayOffline { .. }
            | Self::AuditStalePolicy { .. }
            | Self::AuditKeysPinned { .. }
            | Self::NodeRemoveForced { .. }
            | Self::TokenCreateAgain { .. }
            | Self::RestoreEvidence(_)
            | Self::RestoreAccept { .. }
            | Self::LinkSet { .. } => Level(2),
            Self::RelayVerdict { .. } | Self::NodeRole { .. } | Self::AuditKeyUse { .. } | Self::AuditSshUse { .. } => {
                Level(3)
            }
            Self::NodesOff { .. } => Level(4),
            Self::SettingSet { setting } => of_setting(*setting),
            Self::Capability(action) => of_capability(action),
            Self::LevelRaise { level, .. } => Level(level.0.saturating_sub(1)),
        }
    }

    /// The cluster's minimum level after the action is applied.
    #[must_use]
    pub const fn brings_level(&self) -> Level {
        match self {
            Self::ClusterInit { level, .. } | Self::LevelRaise { level, .. } => *level,
            _ => Level::FIRST,
        }
    }
}

fn http(consumers: &BTreeMap<NodeId, String>) -> impl Iterator<Item = HttpAddresses<'_>> {
    consumers.values().filter_map(|listen| HttpAddresses::new(listen))
}

/// Releases of level 1 refuse to listen on `localhost`, and refuse wildcard names and many HTTP addresses.
fn of_listeners(consumers: &BTreeMap<NodeId, String>) -> Level {
    let is_new = |listen: &String| {
        localhost_port(listen).is_some()
            || HttpAddresses::new(listen).is_some_and(|http| http.have_wildcard() || http.are_too_many_for_level_1())
    };
    if consumers.values().any(is_new) { Level(2) } else { Level::FIRST }
}

const fn of_setting(setting: Setting) -> Level {
    match setting {
        Setting::PolicyLeaseHours(_)
        | Setting::GrantHours(_)
        | Setting::FlowWaitSeconds(_)
        | Setting::HealthProbeSeconds(_)
        | Setting::HealthRunLength(_)
        | Setting::HealthFreshPercent(_)
        | Setting::HealthZoneQuorum(_)
        | Setting::HealthQuorum(_) => Level::FIRST,
    }
}

fn of_capability(action: &CapabilityAction) -> Level {
    match action {
        CapabilityAction::Balancer(
            BalancerAction::Add { .. } | BalancerAction::Set { .. } | BalancerAction::Remove { .. },
        )
        | CapabilityAction::Health(
            HealthAction::Add { .. }
            | HealthAction::Set { .. }
            | HealthAction::Remove { .. }
            | HealthAction::Judge { .. },
        )
        | CapabilityAction::Alert(
            AlertAction::Begin { .. } | AlertAction::End { .. } | AlertAction::DeliveryDone { .. },
        )
        | CapabilityAction::Media(
            MediaAction::Publish { .. } | MediaAction::Restore { .. } | MediaAction::Confirm(_),
        ) => Level::FIRST,
        CapabilityAction::Health(HealthAction::Ingress { .. }) => Level(4),
        CapabilityAction::Workload(action) => of_workload(action),
        CapabilityAction::Update(
            UpdateAction::Start { .. }
            | UpdateAction::Pause
            | UpdateAction::Retry { .. }
            | UpdateAction::Abandon
            | UpdateAction::Restore { .. }
            | UpdateAction::Confirm
            | UpdateAction::Advance { .. },
        )
        | CapabilityAction::Certificate(
            CertificateAction::Enable(_)
            | CertificateAction::Disable
            | CertificateAction::Renew { .. }
            | CertificateAction::Begin { .. }
            | CertificateAction::Advance { .. },
        ) => Level(2),
    }
}

fn of_workload(action: &WorkloadAction) -> Level {
    match action {
        WorkloadAction::Put { spec, .. } | WorkloadAction::Define { spec, .. } if spec.names_services() => Level(4),
        WorkloadAction::Put { spec, .. } | WorkloadAction::Define { spec, .. }
            if http(&spec.consumers).any(HttpAddresses::have_options) =>
        {
            Level(3)
        }
        WorkloadAction::Observe { .. }
        | WorkloadAction::Backup(BackupAction::Repair { .. } | BackupAction::Release { .. })
        | WorkloadAction::Restore {
            action: RestoreAction::BeginOnStandby(..) | RestoreAction::UseRevision(_), ..
        } => Level(5),
        WorkloadAction::Backup(_) | WorkloadAction::Restore { .. } => Level(4),
        WorkloadAction::Data { .. } => Level(3),
        WorkloadAction::Put { spec, .. } => of_listeners(&spec.consumers),
        WorkloadAction::Rollback { .. }
        | WorkloadAction::Secret(_)
        | WorkloadAction::Define { .. }
        | WorkloadAction::GiveBack { .. }
        | WorkloadAction::Exec { .. }
        | WorkloadAction::Order { order: ReplicaOrder::Reload, .. } => Level(2),
        WorkloadAction::Remove { .. }
        | WorkloadAction::Drain { .. }
        | WorkloadAction::Order {
            order:
                ReplicaOrder::Start
                | ReplicaOrder::Stop
                | ReplicaOrder::MoveTo(_)
                | ReplicaOrder::Restart
                | ReplicaOrder::Retry,
            ..
        } => Level::FIRST,
        WorkloadAction::Plan { steps } => steps.values().map(|step| of_change(&step.change)).max().unwrap_or_default(),
    }
}

const fn of_change(change: &Change) -> Level {
    match change {
        Change::Candidates(_)
        | Change::VoterAdded(_)
        | Change::VoterRemoved(_)
        | Change::AnyNode
        | Change::StopProved { .. }
        | Change::Placed(_)
        | Change::Leaving(_)
        | Change::Vacated(_)
        | Change::Renewed(_)
        | Change::Returned(_)
        | Change::Leased(_) => Level::FIRST,
        Change::Rollout(RolloutStep::ReplicaStalled { .. })
        | Change::Data { step: DataStep::Committed { origin: Origin::PromotedIncomplete(_), .. }, .. }
        | Change::Restore { .. }
        | Change::ImageHost(_)
        | Change::LeaseGivenUp(_) => Level(4),
        Change::Rollout(
            RolloutStep::Restart(_) | RolloutStep::CommandBegun { .. } | RolloutStep::CommandEnded { .. },
        )
        | Change::Spares(_)
        | Change::Data { .. }
        | Change::LeasedInPlace
        | Change::LeaseConfirmed => Level(3),
        Change::VotersReplaced(_)
        | Change::Rollout(_)
        | Change::Standbys(_)
        | Change::MoveBegun
        | Change::MoveGivenUp
        | Change::Adoption(_) => Level(2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::record::WorkloadSpec;

    #[test]
    fn wildcard_names_and_many_addresses_need_a_higher_format_level() {
        let eight = "http://a ".repeat(8);
        let nine = "http://a ".repeat(9);
        for (addresses, level) in [
            ("http://* https://a.org/b://*.c", Level::FIRST),
            ("http://a.org https://*.a.org/b", Level(2)),
            (eight.as_str(), Level::FIRST),
            (nine.as_str(), Level(2)),
            ("https://a.org#hsts", Level(3)),
            ("https://a.org#hsts#service=api", Level(4)),
            ("https://a.org#port=9001", Level(4)),
        ] {
            let spec =
                WorkloadSpec { consumers: [(NodeId(1), addresses.to_owned())].into(), ..WorkloadSpec::default() };
            let put = WorkloadAction::Put { name: "api".parse().unwrap(), spec: Box::new(spec), changed: None };
            assert_eq!(Action::Capability(CapabilityAction::Workload(put)).needs_level(), level, "{addresses}");
        }
    }
}
