//! A separate simulation in which a fleet with default settings grows in the same order as with `setup` and `node add`.
//! Then all control nodes die, and a strict workload must survive whenever the fleet makes that possible (AV-50).

use std::time::Duration;

use postroad_actors::{
    control::{role, status::leader_facts},
    ports::NodeSettings,
    problem::ProblemAges,
    status::status,
    workload::status::Outcome,
};
use postroad_cluster::{
    command::Action,
    id::Role,
    workload::{
        WorkloadAction,
        record::{ProgramSpec, WorkloadSpec},
    },
};
use postroad_core::level::Level;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    deploys::Kind,
    network::PathCondition,
    world::{CONTROLS, HostPlan, PORT, World, host, is_control},
};

pub(crate) const NAMES: [&str; 8] = ["ams", "fra", "par", "nyc", "lon", "ber", "osl", "mad"];

/// One in this many random seeds also runs the growth simulation.
const GROWTH_EVERY: u64 = 10;

/// The timeout for every wait. Changing the voters takes up to six steps of 41 s, and a fault delays them.
const WAIT_TIMEOUT: Duration = Duration::from_mins(8);

/// After this time, a lost lease has expired and another node has taken it, if any node can.
const TAKEOVER: Duration = Duration::from_secs(15);

/// How a fleet grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Growth {
    /// The first three hosts become control nodes, and the others plain nodes.
    pub hosts: usize,
    /// How many of the plain nodes are made relays, as `workload check` advises.
    pub relays: usize,
    /// How many hosts the fleet has when the workload is added.
    pub workload_at: usize,
    /// Whether a control node supports only format level 3. If so, the first voters are chosen by that level's rules.
    pub has_old_release: bool,
    /// The host that is temporarily partitioned when the voters first change.
    pub cut_off: Option<usize>,
}

impl Growth {
    #[must_use]
    pub fn draw(seed: u64) -> Option<Self> {
        if seed % GROWTH_EVERY != 4 {
            return None;
        }
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6772_6F77_7468);
        let relays = rng.random_range(0..=NAMES.len() - CONTROLS);
        let hosts = rng.random_range(CONTROLS + relays..=NAMES.len());
        Some(Self {
            hosts,
            relays,
            workload_at: rng.random_range(1..=hosts),
            has_old_release: rng.random_ratio(1, 3),
            cut_off: rng.random_bool(0.5).then(|| rng.random_range(0..hosts)),
        })
    }

    /// Whether the plan refers only to hosts that exist.
    pub(crate) fn is_sound(&self) -> bool {
        (CONTROLS..=NAMES.len()).contains(&self.hosts)
            && self.relays <= self.hosts - CONTROLS
            && (1..=self.hosts).contains(&self.workload_at)
            && self.cut_off.is_none_or(|index| index < self.hosts)
    }

    /// Runs the simulation. Call it inside a paused current-thread runtime.
    ///
    /// # Errors
    /// Describes the guarantee that was violated.
    pub async fn run(self, seed: u64) -> Result<(), String> {
        let mut world = World::new(seed, PathCondition::default(), None);
        self.grow(&mut world).await?;
        let should_outlive = self.relays >= 2;
        if should_outlive {
            self.await_voters(&world).await?;
        }
        sleep(TAKEOVER).await;
        let is_promised = is_predicted_to_survive(&world)?;
        let name = Kind::Strict.name();
        let before = world.replicas.running(&name).ok_or("the workload is not running")?;
        for index in 0..CONTROLS {
            world.crash(index);
        }
        sleep(TAKEOVER).await;

        let after = world.replicas.running(&name);
        if after.is_some() != should_outlive || is_promised != should_outlive {
            return Err(format!(
                "running replica after the loss of the control nodes: {after:?}; predicted to survive: {is_promised}"
            ));
        }
        let has_lost_host = (0..CONTROLS).any(|index| host(index) == before.0);
        if should_outlive && !has_lost_host && after != Some(before) {
            return Err("a healthy replica was replaced when the control nodes died".to_owned());
        }
        world.replicas.doubles().pop().map_or(Ok(()), Err)
    }

    async fn grow(self, world: &mut World) -> Result<(), String> {
        for index in 0..self.hosts {
            add_default_host(world, index);
        }
        if self.has_old_release {
            world.install(1, Level(3));
        }
        for index in 0..self.hosts {
            enrol(world, index, (CONTROLS..CONTROLS + self.relays).contains(&index)).await?;
            if index + 1 == self.workload_at {
                add_workload(world).await?;
            }
        }
        let is_confirmed =
            || Kind::Strict.record(world).is_some_and(|record| record.has_lease() && record.unconfirmed().is_none());
        until("a confirmed lease", is_confirmed).await
    }

    /// Waits until a majority of the voters and at least one candidate are not control nodes.
    async fn await_voters(self, world: &World) -> Result<(), String> {
        let is_off_control = |node| world.index_of(node).is_some_and(|index| !is_control(index));
        let lease = || Kind::Strict.record(world).map(|record| record.lease);
        let is_done = || {
            lease().is_some_and(|lease| {
                let off_control = lease.voters.iter().filter(|voter| is_off_control(voter.relay()));
                off_control.count() >= lease.majority() && lease.candidates.iter().any(|node| is_off_control(*node))
            })
        };
        if let Some(index) = self.cut_off {
            let first = lease().map(|lease| lease.voters);
            until("a change of voters", || is_done() || lease().map(|lease| lease.voters) != first).await?;
            set_cut(world, index, true);
            sleep(TAKEOVER).await;
            set_cut(world, index, false);
            sleep(TAKEOVER).await;
        }
        let started = world.replicas.started();
        until("a majority of voters off the control nodes", is_done).await?;
        if world.replicas.started() != started {
            return Err("the replica was restarted while its voters moved".to_owned());
        }
        Ok(())
    }
}

/// Adds a host with default settings, instead of the short timeouts that other simulations use.
pub(crate) fn add_default_host(world: &mut World, index: usize) {
    let role = if is_control(index) { Role::Control } else { Role::Node };
    world.add(HostPlan { name: NAMES[index], role });
    world.run_workloads(index);
    let address = host(index).ip();
    let defaults = NodeSettings::new((address, PORT).into(), (address, 0).into());
    let settings = &mut world.hosts[index].settings;
    *settings = NodeSettings { domain: settings.domain.clone(), advertised: settings.advertised.clone(), ..defaults };
}

/// Enrolls the next host, as `setup` and `node add` do.
pub(crate) async fn enrol(world: &mut World, index: usize, becomes_relay: bool) -> Result<(), String> {
    if index == 0 {
        world.init_cluster(index).await?;
    } else {
        world.join(index).await?;
    }
    // The second control node becomes a Raft voter only together with the third.
    if index + 1 == CONTROLS {
        world.promote(1).await?;
        world.promote(2).await?;
    }
    if becomes_relay {
        make_relay(world, index).await?;
    }
    Ok(())
}

pub(crate) async fn make_relay(world: &mut World, index: usize) -> Result<(), String> {
    let context = world.hosts[index].node.as_ref().ok_or("the node is not running")?.context();
    let advertised = Some(format!("{}:{PORT}", NAMES[index]));
    propose(world, Action::NodeRole { node: context.me, role: Role::Relay, advertised }).await?;
    until("the new role", || role::stored(context) == Role::Relay).await?;
    world.reload(index).await?;
    world.hosts[index].role = Role::Relay;
    Ok(())
}

async fn add_workload(world: &World) -> Result<(), String> {
    let name = Kind::Strict.name();
    let program = ProgramSpec { command: vec!["/srv/api".to_owned()], ..ProgramSpec::default() };
    let spec = Box::new(WorkloadSpec { program, ..WorkloadSpec::default() });
    propose(world, Action::Capability(WorkloadAction::Put { name: name.clone(), spec, changed: None }.into())).await?;
    let is_proven = || Kind::Strict.record(world).is_some_and(|record| !record.history.is_updating());
    until("the first replica", || world.replicas.running(&name).is_some() && is_proven()).await
}

/// Whether `workload check` would predict that the workload survives the loss of all control nodes.
fn is_predicted_to_survive(world: &World) -> Result<bool, String> {
    let leader = world.leader().and_then(|index| world.hosts[index].node.as_ref()).ok_or("there is no leader")?;
    let seen = ProblemAges::default();
    let shown = status(leader.components(), leader_facts(leader.control(), &seen), &[], &seen);
    let workload = shown.workloads.first().ok_or("no workload is shown")?;
    let verdict = workload.verdict.as_ref().ok_or("the workload has no verdict")?;
    Ok(verdict.control_nodes.outcome != Outcome::Stops)
}

fn set_cut(world: &World, index: usize, cut: bool) {
    for other in (0..world.hosts.len()).filter(|other| *other != index) {
        world.fabric.set(host(index), host(other), PathCondition { cut, ..PathCondition::default() });
        world.fabric.set(host(other), host(index), PathCondition { cut, ..PathCondition::default() });
    }
}

pub(crate) async fn propose(world: &World, action: Action) -> Result<(), String> {
    world.propose(action).await.map(drop).map_err(|refusal| refusal.to_string())
}

/// Waits for a condition. It polls often, so that a partition can start before a change has reached every node.
async fn until(what: &str, is_there: impl Fn() -> bool) -> Result<(), String> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !is_there() {
        if Instant::now() >= deadline {
            return Err(format!("timed out waiting for {what} after {} s", WAIT_TIMEOUT.as_secs()));
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
