//! Frozen type definitions of earlier format levels. Changing them breaks stored data and older nodes.
//!
//! A live type whose shape has changed derives its own encoding with `#[serde(remote = "Self")]` and has a line in the
//! table below. See `docs/design/format-levels.md`.

pub mod v0;
mod v1;
mod v3;

use postroad_core::{codec::level_in_scope, level::Level};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{
    snapshot::NodeSnapshot,
    workload::{
        WorkloadAction,
        data::custodian,
        lease::{Ask, Reply, VoterView, Wanted, claimant, promises, voter},
        record::{WorkloadRecord, WorkloadRecords},
        view::{WorkloadReport, WorkloadView},
    },
};

/// `Live { 1: Old }` writes and reads `Live` as `Old` up to level 1, converted by `From`. Levels are listed lowest first.
macro_rules! shapes {
    ($($live:ty { $($level:literal: $old:ty),+ })+) => {$(
        impl Serialize for $live {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let level = level_in_scope(serializer.is_human_readable());
                $(if level <= Level($level) {
                    return <$old>::from(self.clone()).serialize(serializer);
                })+
                Self::serialize(self, serializer)
            }
        }

        impl<'de> Deserialize<'de> for $live {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let level = level_in_scope(deserializer.is_human_readable());
                $(if level <= Level($level) {
                    return <$old>::deserialize(deserializer).map(Self::from);
                })+
                Self::deserialize(deserializer)
            }
        }
    )+};
}

shapes! {
    NodeSnapshot { 1: v1::routes::Snapshot }
    WorkloadAction { 1: v1::action::Action }
    WorkloadRecord { 1: v1::record::Record }
    WorkloadRecords { 1: v1::record::Records }
    WorkloadReport { 1: v1::view::Report }
    WorkloadView { 1: v1::view::View }
    Wanted { 1: v1::lease::Wanted }
    Ask { 1: v1::lease::Ask }
    Reply { 1: v1::lease::Reply }
    VoterView { 1: v1::lease::VoterView }
    voter::Event { 1: v1::lease::VoterEvent }
    claimant::Claimant { 1: v1::lease::Claimant }
    claimant::Phase { 1: v1::lease::Phase }
    claimant::Event { 1: v1::lease::ClaimantEvent }
    claimant::Effect { 1: v1::lease::ClaimantEffect }
    promises::Round { 1: v1::lease::Round }
    promises::KnownVoter { 1: v1::lease::KnownVoter }
    custodian::State { 3: v3::custodian::State }
}
