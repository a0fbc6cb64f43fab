//! The list of the cluster's capabilities. To add a capability, add a line to the list.
//!
//! Macros generate per-capability code from the list in `state.rs`, `snapshot.rs`, `report.rs`,
//! `state/capability.rs` and this file. Each `$( … )+` expands once per line. From the line
//!
//! ```text
//! balancers: balancer::Balancer,
//! ```
//!
//! they generate
//!
//! ```text
//! pub struct ClusterState     { …  pub balancers: <Balancer as Capability>::Records,  … }
//! pub struct NodeSnapshot     { …  pub balancers: <Balancer as Capability>::View,       }
//! pub struct FleetReport      { …  pub balancers: <Balancer as Capability>::Report,     }
//! pub enum   CapabilityAction { …  Balancer(<Balancer as Capability>::Action),          }
//! ```
//!
//! and the calls to `Balancer::apply`, `view`, `check` and `check_removal`. Each capability must also implement the
//! trait in `state/hooks.rs`, so that none is missed by a forced removal, a backup or a restore.

use serde::{Deserialize, Serialize};

use crate::capability::Capability;

/// Passes the list to the macro `$then`. The order defines the encoding, so append new entries and never remove any.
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
