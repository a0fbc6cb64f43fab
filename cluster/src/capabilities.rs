//! The list of the cluster's capabilities. A new one is a line in it.
//!
//! Macros read the list where something is made of every capability: `state.rs`, `snapshot.rs`, `report.rs`,
//! `state/capability.rs` and this file. In each of them `$( … )+` is written once a line. Of the line
//!
//! ```text
//! balancers: balancer::Balancer,
//! ```
//!
//! they make
//!
//! ```text
//! pub struct ClusterState     { …  pub balancers: <Balancer as Capability>::Records,  … }
//! pub struct NodeSnapshot     { …  pub balancers: <Balancer as Capability>::View,       }
//! pub struct FleetReport      { …  pub balancers: <Balancer as Capability>::Report,     }
//! pub enum   CapabilityAction { …  Balancer(<Balancer as Capability>::Action),          }
//! ```
//!
//! and the calls of `Balancer::apply`, `view`, `check` and `check_removal`. The list also demands the trait in
//! `state/hooks.rs` of each, so that no capability is missing from a forced removal, a backup or a restore.

use serde::{Deserialize, Serialize};

use crate::capability::Capability;

/// Hands the list to the macro `$then`. Its order is the order of encoding: new ones go to the end, none is taken out.
macro_rules! capabilities {
    ($then:ident) => {
        $then! {
            balancers: balancer::Balancer,
            health: health::Health,
            alerts: alert::Alert,
            workloads: workload::Workload,
            media: media::Media,
            updates: update::Update,
            certificates: certificate::Certificate,
        }
    };
}

pub(crate) use capabilities;

macro_rules! capability_action {
    ($($field:ident: $module:ident::$name:ident,)+) => {
        /// An action of one capability.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum CapabilityAction {
            $(#[doc = concat!("An action of the capability `", stringify!($module), "`.")]
            $name(<crate::$module::$name as Capability>::Action),)+
        }

        impl CapabilityAction {
            /// The capability in one word, for counters and logs.
            #[must_use]
            pub const fn kind(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => stringify!($module),)+
                }
            }
        }

        $(impl From<<crate::$module::$name as Capability>::Action> for CapabilityAction {
            fn from(action: <crate::$module::$name as Capability>::Action) -> Self {
                Self::$name(action)
            }
        })+
    };
}

capabilities!(capability_action);
