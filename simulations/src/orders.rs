//! Simulates ACME certificate orders: the names that the ingress nodes serve, and the faults that affect their orders.
//!
//! - `authority`: the simulated CA

mod authority;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_actors::start::NodeHandle;
use postroad_cluster::{
    certificate::{
        CertificateAction,
        record::{Authority, Validity},
        view::{CertificateReport, Shown, Source},
    },
    command::{Action, LinkSpec},
    limits::SPREAD_DEFAULT,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};

pub use self::authority::{AuthorityFault, SimAuthority};
use crate::world::World;

/// The names, each with the hosts that serve it. One of those is a control node.
pub const NAMES: [(&str, &[usize]); 2] = [("blog.test", &[1]), ("shop.test", &[3, 4])];

/// One in this many random seeds orders certificates. These seeds have no rollouts, updates or wrong clocks.
const ORDERS_EVERY: u64 = 10;

/// The length of the fault period in a random run.
const LONG_CRASH_MS: u64 = 60_000;

/// The plan for certificate orders in a random run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Orders {
    /// The certificate lifetime. It is short, so that renewals happen during the faults.
    pub lifetime_seconds: u64,
    pub troubles: Vec<Trouble>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trouble {
    pub at_ms: u64,
    pub for_ms: u64,
    pub kind: TroubleKind,
}

/// A fault that affects orders. Leader faults wait for the next validation, because they would rarely hit an order by
/// chance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TroubleKind {
    Authority(AuthorityFault),
    LeaderCrashes,
    /// The leader can reach only the CA, whose validation lasts as long as the partition.
    LeaderIsCutOff,
}

impl Orders {
    /// Generates the plan for a random seed, if that seed orders certificates.
    #[must_use]
    pub fn draw(seed: u64) -> Option<Self> {
        if seed % ORDERS_EVERY != 2 {
            return None;
        }
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6F72_6465_7273);
        // The first orders are placed immediately, and renewals start after half a minute.
        let leader_fault = |kind, rng: &mut StdRng| {
            let at_ms = if rng.random_bool(0.5) { 0 } else { 20_000 };
            Trouble { at_ms, for_ms: rng.random_range(10_000..12_000), kind }
        };
        let authority_fault = |rng: &mut StdRng| {
            let at_ms = if rng.random_bool(0.5) { 0 } else { rng.random_range(0..35_000) };
            let kind = TroubleKind::Authority(AuthorityFault::ALL[rng.random_range(0..AuthorityFault::ALL.len())]);
            Trouble { at_ms, for_ms: rng.random_range(2_000..25_000), kind }
        };
        let troubles = match seed / ORDERS_EVERY % 4 {
            // No other fault, because only a name without failures is due soon enough for the next leader to order it.
            0 => vec![leader_fault(TroubleKind::LeaderIsCutOff, &mut rng)],
            1 => (0..3).map(|_| authority_fault(&mut rng)).collect(),
            2 => vec![leader_fault(TroubleKind::LeaderCrashes, &mut rng), authority_fault(&mut rng)],
            // Another leader has to finish this order. The node therefore stays down for as long as other faults could
            // get it re-elected, and the CA has no fault that could delay the validation that triggers the crash.
            _ => vec![Trouble { at_ms: 0, for_ms: LONG_CRASH_MS, kind: TroubleKind::LeaderCrashes }],
        };
        Some(Self { lifetime_seconds: rng.random_range(60..80), troubles })
    }
}

/// The ingress nodes of a run, and their CA.
#[derive(Debug)]
pub struct Site {
    pub authority: SimAuthority,
    /// The certificate that each running ingress node has for each of its names.
    pub held: BTreeMap<(&'static str, usize), Option<Validity>>,
}

impl Site {
    /// Creates a CA and gives every host a client for it, which takes effect at the host's next start.
    pub fn new(world: &mut World, lifetime: Duration) -> Self {
        let authority = SimAuthority::new(world, lifetime);
        for host in &mut world.hosts {
            host.acme = Some(authority.client(host.clock.clone()));
        }
        Self { authority, held: BTreeMap::new() }
    }

    /// Assigns the names to a link, and enables ACME.
    ///
    /// # Errors
    /// Fails if the cluster rejects the change.
    pub async fn open(world: &World) -> Result<(), String> {
        let id = |index: usize| world.hosts[index].id.ok_or("the node has not joined");
        let mut consumers = BTreeMap::new();
        for (name, hosts) in NAMES {
            for index in hosts {
                consumers.insert(id(*index)?, format!("https://{name}"));
            }
        }
        let link = LinkSpec { consumers, target: id(0)?, target_address: "ams:80".to_owned(), spread: SPREAD_DEFAULT };
        let name = "site".parse().expect("the name is valid");
        world.propose(Action::LinkAdd { name, link }).await.map_err(|refusal| refusal.to_string())?;
        Self::enable(world, true).await
    }

    /// Enables or disables ACME.
    ///
    /// # Errors
    /// Fails if the cluster rejects the change.
    pub async fn enable(world: &World, is_enabled: bool) -> Result<(), String> {
        let authority = Authority { directory: "https://ca.test/dir".to_owned(), roots: Vec::new() };
        let action = if is_enabled { CertificateAction::Enable(authority) } else { CertificateAction::Disable };
        world.propose(Action::Capability(action.into())).await.map(drop).map_err(|refusal| refusal.to_string())
    }

    /// Simulates each ingress's certificate handling: it decrypts its certificate and reports what it serves.
    pub fn serve(&mut self, world: &World) {
        for (name, hosts) in NAMES {
            let mut addresses = Vec::new();
            for &index in hosts {
                let host = &world.hosts[index];
                let certificates = host.node.as_ref().map(|node| Arc::downgrade(&node.components().certificates));
                addresses.push(certificates.map(|certificates| (host.applications.clone(), certificates)));
                let before = self.held.remove(&(name, index)).flatten();
                let Some(node) = &host.node else { continue };
                // Until the key of a new certificate has arrived, the previous one stays in use.
                let validity = decrypted(node, name).or(before);
                self.held.insert((name, index), validity);
                let shown = Shown { source: if validity.is_some() { Source::Acme } else { Source::Missing }, validity };
                let hosts = [(name.to_owned(), shown)].into();
                let report = CertificateReport { hosts, accepts_plain: true, ..CertificateReport::default() };
                node.components().certificates.note_shown(report);
            }
            self.authority.resolve(name, addresses);
        }
    }
}

fn decrypted(node: &NodeHandle, name: &str) -> Option<Validity> {
    let snapshot = node.context().snapshot()?;
    let sealed = snapshot.content.certificates.hosts.get(name)?.as_ref()?;
    authority::read(&node.context().open(sealed)?, name)
}
