//! Selects the servers that clients receive for each route. A route is a name under which clients look up a group of
//! servers.

use core::net::IpAddr;
use std::collections::BTreeMap;

use postroad_core::{
    codec::Since,
    collect::{Collect, StableSort},
};
use serde::{Deserialize, Serialize};

use super::server::{HealthRecords, ServerRecord};
use crate::{id::Name, vote::Verdict};

/// A server as it is presented to clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteServer {
    pub name: Name,
    /// `host:port`.
    pub address: String,
    /// Whether others are preferred to it.
    pub marked: bool,
    /// Why it should get no connections. This is set only if all servers of the route are bad (MH-21).
    pub verdict: Option<Verdict>,
    /// Set if none of the probers can reach the server, but there are too few of them for a verdict (MH-27).
    #[serde(default, with = "Since::<2>")]
    pub unreached: bool,
    /// The resolved addresses that must not be given to clients (MH-28).
    #[serde(default, with = "Since::<3>")]
    pub bad_addresses: Vec<IpAddr>,
}

/// Every route with the servers that clients get, the preferred ones first.
#[must_use]
pub fn routes(records: &HealthRecords) -> BTreeMap<Name, Vec<RouteServer>> {
    members(records).into_iter().map(|(route, members)| (route, served(&members))).collect_map()
}

/// Every route with all its servers.
#[must_use]
pub fn members(records: &HealthRecords) -> BTreeMap<Name, Vec<(&Name, &ServerRecord)>> {
    let mut members: BTreeMap<Name, Vec<(&Name, &ServerRecord)>> = BTreeMap::new();
    for (name, record) in &records.servers {
        for route in &record.spec.routes {
            members.entry(route.clone()).or_default().push((name, record));
        }
    }
    members
}

/// Returns the servers of the best available class, so that a route is never empty (MH-20, MH-21). Marked servers come
/// last.
fn served(members: &[(&Name, &ServerRecord)]) -> Vec<RouteServer> {
    let verdict = |record: &ServerRecord| record.verdict.as_ref().map(|verdict| verdict.verdict);
    let best = members.iter().map(|(_, record)| verdict(record)).min().flatten();
    let good = members.iter().filter(|(_, record)| verdict(record) == best);
    let server = |(name, record): &(&Name, &ServerRecord)| {
        let name = (*name).clone();
        let address = record.spec.address.clone()?;
        Some(RouteServer {
            name,
            address,
            marked: record.mark.is_some(),
            verdict: best,
            unreached: record.is_unreached(),
            bad_addresses: record.mark.iter().flat_map(|mark| mark.bad_addresses.keys().copied()).collect(),
        })
    };
    let mut served: Vec<RouteServer> = good.filter_map(server).collect();
    served.stable_sort_by_key(|server| (server.marked, server.unreached));
    served
}
