//! Tests of container workloads. These nodes start whatever they are told to, so only the cluster waits for images.

use RolloutState::{Done, Failed, Proving, RolledBack};

use super::*;
use crate::{
    id::SecretKeyId,
    workload::{
        container::{
            ContainerKind, ContainerSpec, EngineReport, ONLY_SERVICE, PinnedImage,
            original::{OriginalReport, OriginalState},
            preparation::{PreparationReport, Prepared},
        },
        secret::{Ciphertext, Sealed},
        view::WorkloadView,
    },
};

mod adoption;
mod rules;

/// The nodes' engine reports. By default, every image is on every node immediately.
#[derive(Default)]
pub(super) struct Engines {
    /// Keyed by program name and node. Node 0 stands for all nodes.
    unready: BTreeMap<(&'static str, u64), Prepared>,
    hung: BTreeSet<u64>,
    without: BTreeSet<u64>,
    /// Each node's report on the original, whether or not the original is on that node.
    originals: BTreeMap<u64, OriginalState>,
}

impl Engines {
    /// Whether no node can run even the first program.
    pub(super) fn refuse_everything(&self) -> bool {
        self.unready.get(&("one", 0)) == Some(&refused())
    }

    pub(super) fn report(&self, node: u64, view: &WorkloadView, added: Version) -> WorkloadReport {
        let state = |program: &ProgramSpec| {
            let applies = |(name, on): &(&str, u64)| *name == program.command[1] && [0, node].contains(on);
            self.unready.iter().rfind(|(key, _)| applies(key)).map_or(Prepared::Ready, |(_, state)| state.clone())
        };
        let prepared = view.preparations.iter().map(|(name, view)| {
            let revisions = view.revisions.iter().map(|(number, program)| (*number, state(program))).collect();
            (name.clone(), PreparationReport { added: view.added, revisions })
        });
        let problem = self.hung.contains(&node).then(|| "the engine does not answer".to_owned());
        let engine = EngineReport { version: "Docker".to_owned(), platform: "linux/amd64".to_owned(), problem };
        let original = self.originals.get(&node).map(|state| OriginalReport { added, state: *state, problem: None });
        WorkloadReport {
            engine: (!self.without.contains(&node)).then_some(engine),
            preparations: prepared.collect(),
            originals: original.map(|report| (api(), report)).into_iter().collect(),
            ..WorkloadReport::default()
        }
    }
}

fn image(name: &str) -> PinnedImage {
    let digest = format!("sha256:{:064x}", name.bytes().fold(0_u128, |sum, byte| (sum << 8) + u128::from(byte)));
    PinnedImage {
        reference: format!("api:{name}"),
        digest,
        platform: "linux/amd64".to_owned(),
        upstream: None,
        size: 1,
    }
}

fn contained(name: &str, kind: ContainerKind) -> ProgramSpec {
    let images = [(ONLY_SERVICE.to_owned(), image(name))].into();
    ProgramSpec { containers: Some(ContainerSpec { kind, images, ..ContainerSpec::default() }), ..program(name) }
}

fn spec(policy: Policy, on: &[u64]) -> WorkloadSpec {
    let program = contained("one", ContainerKind::Container);
    let on = on.iter().copied().map(NodeId).collect();
    WorkloadSpec { program, port: Some(80), policy, on, ..WorkloadSpec::default() }
}

fn sealed(key: u64) -> Sealed {
    Sealed { key: SecretKeyId(key), ciphertext: Ciphertext(vec![1; 100]) }
}

fn refused() -> Prepared {
    Prepared::Failed { reason: "manifest unknown\u{1b}".to_owned() }
}

impl Cluster {
    fn of_containers(nodes: u64, spec: WorkloadSpec) -> Self {
        let mut cluster = Self::empty(Level(2), nodes);
        cluster.apply(WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).unwrap();
        cluster
    }

    fn proven_containers(nodes: u64, spec: WorkloadSpec) -> Self {
        let mut cluster = Self::of_containers(nodes, spec);
        cluster.reach(Done, 75);
        cluster
    }

    fn set_image(&mut self, name: &str) {
        self.edit(|spec| spec.program = contained(name, spec.program.kind().unwrap()));
    }

    fn places(&self) -> Vec<u64> {
        self.running.keys().copied().collect()
    }

    fn view(&self, node: u64) -> WorkloadView {
        Workload::view(&self.records, NodeId(node), &self.info)
    }

    /// When each replica started.
    fn starts(&self) -> Vec<(u64, u64)> {
        self.running.iter().map(|(node, (_, since))| (*node, *since)).collect()
    }
}

const POLICIES: [Policy; 4] = [Policy::STRICT, Policy::AVAILABLE, THREE, Policy { max_surge: 1, ..THREE }];

// AV-60
#[test]
fn a_few_standbys_pull_images_and_keep_them_while_the_workload_is_stopped() {
    let mut cluster = Cluster::of_containers(20, spec(THREE, &[]));
    cluster.engines.without.extend([1, 2]);
    cluster.engines.unready.insert(("one", 0), Prepared::Working);
    cluster.pass(30);
    let preparing = |cluster: &Cluster| -> Vec<u64> {
        (1..=20).filter(|node| cluster.view(*node).preparations.contains_key(&api())).collect()
    };
    assert_eq!((cluster.places(), preparing(&cluster)), (vec![], vec![3, 4, 5, 6, 7]));
    cluster.engines.unready.clear();
    cluster.reach(Done, 75);
    assert_eq!((cluster.places(), &cluster.record().standbys[..]), (vec![3, 4, 5], &[NodeId(6), NodeId(7)][..]));
    cluster.order(ReplicaOrder::Stop);
    cluster.pass(60);
    assert_eq!((cluster.places(), preparing(&cluster)), (vec![], vec![3, 4, 5, 6, 7]));
}

// AV-35 is covered by two tests: a standby (this test), and the grace period with any other node.
#[test]
fn av35_a_lost_replica_goes_to_a_standby_that_is_ready() {
    let mut cluster = Cluster::proven_containers(6, spec(Policy::AVAILABLE, &[]));
    cluster.engines.unready.insert(("one", 2), Prepared::Working);
    cluster.silent.insert(1);
    cluster.running.remove(&1);
    cluster.pass(18);
    assert_eq!(cluster.places(), [3]);
    cluster.pass(5);
    assert_eq!(cluster.record().standbys, [NodeId(2), NodeId(4)]);
}

#[test]
fn unpullable_image_fails_the_first_rollout_after_trying_few_nodes() {
    for policy in [Policy::STRICT, THREE] {
        let mut cluster = Cluster::of_containers(40, spec(policy, &[]));
        cluster.engines.unready.insert(("one", 0), refused());
        cluster.reach(Failed, 30);
        assert_eq!(cluster.rollout().first_error().unwrap().reason, "manifest unknown·");
        cluster.pass(100);
        assert!(cluster.record().hosts().count() <= 11, "{:?}", cluster.record());
    }
}

#[test]
fn first_replica_waits_for_the_preferred_node_until_a_timeout() {
    for (pulls_for, place) in [(60, 2), (200, 1)] {
        let mut cluster = Cluster::of_containers(3, spec(Policy::AVAILABLE, &[2, 1]));
        cluster.engines.unready.insert(("one", 2), Prepared::Working);
        cluster.pass(pulls_for);
        cluster.engines.unready.clear();
        cluster.pass(5);
        assert_eq!(cluster.places(), [place]);
    }
}

#[test]
fn replicas_keep_running_and_the_rollout_waits_during_a_slow_pull() {
    for policy in POLICIES {
        let mut cluster = Cluster::proven_containers(5, spec(policy, &[]));
        let before = cluster.starts();
        cluster.engines.unready.insert(("two", 1), Prepared::Delayed { reason: "it is starting".to_owned() });
        cluster.set_image("two");
        cluster.pass(300);
        cluster.elect();
        cluster.pass(300);
        assert_eq!((cluster.starts(), cluster.rollout().state), (before, Proving), "{policy:?}");
        cluster.engines.unready.clear();
        cluster.reach(Done, 100);
        assert_eq!(cluster.programs(), vec!["two"; policy.replicas as usize], "{policy:?}");
        assert!(cluster.rollout().failures.is_empty());
    }
}

#[test]
fn a_failed_pull_changes_nothing() {
    let late = Prepared::Delayed { reason: "no route to the registry".to_owned() };
    for policy in POLICIES {
        for (state, within, kind) in
            [(refused(), 5, FailureKind::Unprepared), (late.clone(), 1_200, FailureKind::Stalled)]
        {
            let mut cluster = Cluster::proven_containers(5, spec(policy, &[]));
            let before = cluster.starts();
            let spec = cluster.record().spec.clone();
            cluster.engines.unready.insert(("two", 1), state.clone());
            cluster.set_image("two");
            cluster.reach(RolledBack, within);
            assert_eq!((cluster.starts(), &cluster.record().spec), (before, &spec), "{policy:?}");
            let error = cluster.rollout().first_error().unwrap();
            assert_eq!((error.kind, error.node), (kind, Some(NodeId(1))));
            assert!(error.reason.contains(&state.reason().unwrap()[..16]), "{error:?}");
        }
    }
}

#[test]
fn update_waits_briefly_for_a_pulling_standby_but_not_for_a_failed_one() {
    for (state, waits) in [(Prepared::Working, 118..125), (refused(), 0..4)] {
        let mut cluster = Cluster::proven_containers(3, spec(Policy::STRICT, &[]));
        cluster.engines.unready.insert(("two", 2), state);
        cluster.set_image("two");
        let began = cluster.fleet.now;
        cluster.reach(Done, 200);
        assert!(waits.contains(&(cluster.starts()[0].1 - began)), "{:?} after {began}", cluster.starts());
    }
}

#[test]
fn a_replica_that_is_lost_during_a_pull_is_replaced_by_the_old_revision() {
    let mut cluster = Cluster::proven_containers(5, spec(THREE, &[]));
    cluster.engines.unready.insert(("two", 0), Prepared::Working);
    cluster.set_image("two");
    cluster.silent.insert(2);
    cluster.running.remove(&2);
    cluster.pass(20);
    assert_eq!((cluster.places(), cluster.programs()), (vec![1, 3, 4], vec!["one"; 3]));
}

#[test]
fn manual_rollback_waits_for_its_images() {
    let mut cluster = Cluster::proven_containers(3, spec(Policy::STRICT, &[]));
    cluster.set_image("two");
    cluster.reach(Done, 70);
    assert!(cluster.view(2).preparations[&api()].images.contains(&image("one")), "the old image is kept");
    cluster.engines.unready.insert(("one", 0), Prepared::Working);
    cluster.roll_back(1).unwrap();
    cluster.pass(200);
    assert_eq!(cluster.programs(), ["two"]);
    cluster.engines.unready.clear();
    cluster.reach(RolledBack, 10);
    assert_eq!(cluster.programs(), ["one"]);
}

#[test]
fn a_deployment_is_replaced_on_its_host_and_a_container_on_another() {
    for (kind, place) in [(ContainerKind::Deployment, 1), (ContainerKind::Container, 2)] {
        let spec = WorkloadSpec { program: contained("one", kind), ..spec(Policy::AVAILABLE, &[]) };
        let mut cluster = Cluster::proven_containers(3, spec);
        assert_eq!(cluster.view(1).placements[&api()].has_two_slots, kind == ContainerKind::Deployment);
        cluster.set_image("two");
        cluster.reach(Done, 80);
        assert_eq!((cluster.places(), cluster.programs()), (vec![place], vec!["two"]));
    }
}

#[test]
fn a_hung_engine_delays_an_update_and_fails_no_placement() {
    for policy in POLICIES {
        let mut cluster = Cluster::proven_containers(5, spec(policy, &[]));
        let before = cluster.starts();
        cluster.engines.hung.insert(1);
        cluster.set_image("two");
        cluster.pass(600);
        assert_eq!(cluster.starts(), before, "{policy:?}");
        cluster.engines.hung.clear();
        cluster.reach(Done, 100);
        assert!(cluster.rollout().failures.is_empty(), "{policy:?}");
    }
}

#[test]
fn a_replica_that_its_engine_cannot_restart_moves_after_a_minute() {
    let mut cluster = Cluster::proven_containers(3, spec(Policy::AVAILABLE, &[]));
    cluster.engines.hung.insert(1);
    cluster.broken.insert(("one", 1));
    cluster.pass(55);
    assert_eq!(cluster.places(), [1]);
    cluster.pass(15);
    assert_eq!(cluster.places(), [2]);
}

#[test]
fn strict_replica_moves_only_to_a_node_that_has_the_images() {
    let ways: [fn(&mut Cluster); 3] = [
        |cluster| cluster.order(ReplicaOrder::MoveTo(NodeId(2))),
        |cluster| cluster.edit(|spec| spec.on = vec![NodeId(2)]),
        |cluster| cluster.apply(WorkloadAction::Drain { node: NodeId(1), is_drained: true }).unwrap(),
    ];
    for (way, leave) in ways.into_iter().enumerate() {
        let mut cluster = Cluster::proven_containers(3, spec(Policy::STRICT, &[1, 2]));
        cluster.engines.unready.insert(("one", 2), Prepared::Working);
        leave(&mut cluster);
        for _ in 0..200 {
            assert!(cluster.record().lease.admits(NodeId(1)), "case {way}: {:?}", cluster.record().lease);
            cluster.pass(1);
        }
        cluster.engines.unready.clear();
        cluster.pass(1);
        let lease = &cluster.record().lease;
        assert!(!lease.admits(NodeId(1)) && lease.admits(NodeId(2)), "case {way}: {lease:?}");
    }
}

#[test]
fn move_makes_the_target_a_standby_and_aborts_if_its_pull_fails() {
    let mut cluster = Cluster::proven_containers(9, spec(Policy::AVAILABLE, &[]));
    cluster.engines.unready.insert(("one", 8), refused());
    cluster.order(ReplicaOrder::MoveTo(NodeId(8)));
    cluster.pass(5);
    assert_eq!((cluster.places(), cluster.record().moves_to), (vec![1], None));
    cluster.order(ReplicaOrder::MoveTo(NodeId(9)));
    cluster.pass(10);
    assert_eq!((cluster.places(), cluster.record().moves_to), (vec![9], None));
}
