//! Tests services that take 15 s to start and are replaced under load while their old containers keep running (AV-15).

use std::cell::RefCell;

use postroad_actors::workload::status::WorkloadState;
use postroad_simulations::{network::SimNetwork, replicas::SimService};
use tokio::{task::JoinSet, time::Instant};

use super::{services::pid, *};
use crate::{rollouts::ask, spares::shown, support::until_slowly};

const START_TAKES: Duration = Duration::from_secs(15);

/// Longer than any start period.
const NEVER: Duration = Duration::from_hours(1);

/// The longest that a request may wait.
const WAIT_MAX: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    /// `web` is marked to start first, and the project has one host.
    OneHost,
    Leased,
    /// Like `Leased`, but adopted from original containers.
    Adopted,
    /// `web` is not marked to start first, but has a URL in available mode.
    Available,
    /// `web` has two containers.
    Scaled,
    /// `web` is a proxy that resolves its backend only once, and `worker` is marked to start first.
    BehindProxy,
}

const SHAPES: [Shape; 6] =
    [Shape::OneHost, Shape::Leased, Shape::Adopted, Shape::Available, Shape::Scaled, Shape::BehindProxy];

impl Shape {
    /// The service that is replaced, and the service that keeps running.
    fn services(self) -> [&'static str; 2] {
        if self == Self::BehindProxy { ["worker", "web"] } else { ["web", "worker"] }
    }

    fn program(self, application: &SimProgram, start_takes: Duration) -> ProgramSpec {
        let mut spec = program("v1", ContainerKind::Compose);
        let service = SimService {
            command: Some(application.command()),
            starts_first: self != Self::Available,
            start_takes,
            further: usize::from(self == Self::Scaled),
            upstream: None,
        };
        service.add_to(&mut spec, self.services()[0]);
        if self == Self::BehindProxy {
            SimService { upstream: Some("worker".to_owned()), ..SimService::default() }.add_to(&mut spec, "web");
        }
        spec
    }

    fn good(self, version: &str) -> ProgramSpec {
        self.program(&SimProgram::good(version, Some(PORT)), START_TAKES)
    }

    /// A project that has proven `v1` on the first host.
    async fn project(self, seed: u64) -> World {
        let world = world(seed).await;
        let policy = if self == Self::Available { Policy::AVAILABLE } else { Policy::STRICT };
        let mut spec = WorkloadSpec { program: self.good("v1"), ..spec(&world, ContainerKind::Compose, policy) };
        if !matches!(self, Self::Leased | Self::Adopted) {
            spec.on.truncate(1);
        }
        if self == Self::Available {
            spec.consumers.insert(spec.on[0], "http://web.test".to_owned());
        }
        let mut original = None;
        if self == Self::Adopted {
            let containers = world.engines.run_original(host(A), &api(), &spec.program);
            original = Some(Original { node: spec.on[0], name: api().to_string(), containers });
            sleep(START_TAKES).await;
        }
        add(&world, spec, original).await;
        settles(&world, RolloutState::Done, 1).await;
        sleep(seconds(15)).await;
        answers(&world, "v1").await;
        world
    }

    /// The running containers of the service that is replaced, the oldest first.
    fn running(self, world: &World) -> Vec<Container> {
        let mut running = containers(world, A);
        running.retain(|container| container.service == self.services()[0] && container.pid().is_some());
        running
    }

    /// Starts an update to `v2`, and waits until its containers have started.
    async fn overlap(self, world: &World) {
        let before = self.running(world).len();
        set(world, self.good("v2")).await;
        expect(world, "both versions run", 30, || self.running(world).len() == 2 * before).await;
        sleep(seconds(2)).await;
    }
}

fn client(world: &World) -> SimNetwork {
    world.hosts[EDGE].applications.clone()
}

/// Sends a request, and returns the version that responded if it succeeded.
async fn visit(network: SimNetwork) -> Option<String> {
    let response = timeout(seconds(10), ask(network)).await.ok()??;
    let (_, body) = response.strip_prefix("HTTP/1.1 200")?.split_once("\r\n\r\n")?;
    Some(body.split(' ').next()?.to_owned())
}

/// Waits until `version` responds.
async fn answers(world: &World, version: &str) {
    let began = Instant::now();
    while visit(client(world)).await.as_deref() != Some(version) {
        assert!(began.elapsed() < seconds(60), "{version} does not respond: {:?}", containers(world, A));
        sleep(ms(100)).await;
    }
}

/// Runs `work` under twenty requests per second. Returns the versions that responded, in order and with consecutive
/// duplicates removed. `-` stands for a request that failed or took too long.
async fn served_during(network: SimNetwork, work: impl Future<Output = ()>) -> Vec<String> {
    let requests = RefCell::new(JoinSet::new());
    let clients = async {
        loop {
            let sent = Instant::now();
            let visiting = timeout(WAIT_MAX, visit(network.clone()));
            requests.borrow_mut().spawn(async move { (sent, visiting.await.ok().flatten()) });
            sleep(ms(50)).await;
        }
    };
    tokio::select! {
        biased;
        () = Box::pin(work) => {}
        () = clients => {}
    }
    let mut visits = requests.into_inner().join_all().await;
    visits.sort();
    let mut served: Vec<String> =
        visits.into_iter().map(|(_, version)| version.unwrap_or_else(|| "-".to_owned())).collect();
    served.dedup();
    served
}

/// Waits for a rollout to finish, and asserts that the status shows the project as running throughout.
async fn ends_running(world: &World, state: RolloutState, revision: u32) {
    let has_ended = || {
        let status = shown(world);
        assert_eq!(status.state, WorkloadState::Running, "{:?}", status.reason);
        record(world).history.rollout().is_some_and(|rollout| (rollout.state, rollout.revision) == (state, revision))
    };
    until_slowly(&format!("revision {revision} is {state:?}"), seconds(200), has_ended).await;
    sleep(seconds(3)).await;
}

#[test]
fn service_is_replaced_without_downtime_and_has_its_name_after_rollout() {
    for shape in SHAPES {
        run(move || async move {
            let world = shape.project(100).await;
            let untouched = pid(&world, shape.services()[1]);
            let count = shape.running(&world).len();
            let update = async {
                shape.overlap(&world).await;
                let reason = shown(&world).reason.unwrap_or_default();
                assert!(
                    reason.starts_with("the old container keeps serving until the new one is healthy"),
                    "{shape:?}: {reason}"
                );
                ends_running(&world, RolloutState::Done, 2).await;
            };
            assert_eq!(served_during(client(&world), update).await, ["v1", "v2"], "{shape:?}");
            let left = shape.running(&world);
            assert!(
                left.len() == count && left.iter().all(|container| container.name == container.wanted_name),
                "{left:?}"
            );
            assert_eq!(pid(&world, shape.services()[1]), untouched, "{shape:?}");
            assert_invariants(&world);
        });
    }
}

#[test]
fn version_that_never_becomes_ready_does_not_affect_clients() {
    for shape in SHAPES {
        run(move || async move {
            let world = shape.project(101).await;
            let before = shape.running(&world);
            let silent = SimProgram::good("v2", Some(PORT));
            let crashing = SimProgram::good("v3", Some(PORT)).with(Defect::Crash, seconds(1));
            let updates = async {
                for (revision, application) in [(2, &silent), (3, &crashing)] {
                    set(&world, shape.program(application, NEVER)).await;
                    ends_running(&world, RolloutState::RolledBack, revision).await;
                }
            };
            assert_eq!(served_during(client(&world), updates).await, ["v1"], "{shape:?}");
            assert_eq!(shape.running(&world), before, "{shape:?}");
            assert_invariants(&world);
        });
    }
}

#[test]
fn failed_trial_reverts_to_old_container_immediately_without_leader() {
    for shape in [Shape::OneHost, Shape::Adopted, Shape::BehindProxy] {
        for defect in [Defect::Crash, Defect::Unhealthy] {
            run(move || async move {
                let mut world = shape.project(102).await;
                let before = shape.running(&world);
                let failing = SimProgram::good("v2", Some(PORT)).with(defect, START_TAKES + seconds(5));
                set(&world, shape.program(&failing, START_TAKES)).await;
                answers(&world, "v2").await;
                world.crash(AMS);
                sleep(seconds(10)).await;
                assert_eq!(served_during(client(&world), sleep(seconds(3))).await, ["v1"], "{shape:?} {defect:?}");
                world.start(AMS).await.unwrap();
                settles(&world, RolloutState::RolledBack, 2).await;
                assert_eq!(shape.running(&world), before, "{shape:?} {defect:?}");
                assert_invariants(&world);
            });
        }
    }
}

#[test]
fn a_rollback_or_a_second_update_during_the_trial_returns_to_the_old_container() {
    for shape in [Shape::OneHost, Shape::Adopted, Shape::BehindProxy] {
        run(move || async move {
            let world = shape.project(103).await;
            let before = shape.running(&world);
            let changes = async {
                shape.overlap(&world).await;
                answers(&world, "v2").await;
                sleep(seconds(1)).await;
                change(&world, WorkloadAction::Rollback { name: api(), revision: 1 }).await;
                ends_running(&world, RolloutState::RolledBack, 2).await;
                assert_eq!(shape.running(&world), before, "{shape:?}");

                shape.overlap(&world).await;
                answers(&world, "v2").await;
                sleep(seconds(1)).await;
                set(&world, shape.good("v3")).await;
                let has_ended = || {
                    assert!(shape.running(&world).len() <= 2, "more than two versions are running");
                    record(&world).history.is_proven(4)
                };
                expect(&world, "the second update is proven", 120, has_ended).await;
            };
            assert_eq!(served_during(client(&world), changes).await, ["v1", "v2", "v1", "v2", "v1", "v3"], "{shape:?}");
            assert_invariants(&world);
        });
    }
}

#[test]
fn overlap_survives_node_reload_and_crash() {
    for shape in [Shape::OneHost, Shape::Adopted, Shape::BehindProxy] {
        for (serving, is_reload) in [("v1", true), ("v2", true), ("v1", false), ("v2", false)] {
            run(move || async move {
                let mut world = shape.project(104).await;
                shape.overlap(&world).await;
                answers(&world, serving).await;
                let both = shape.running(&world);
                if is_reload {
                    let network = client(&world);
                    let reloading = async {
                        world.reload(A).await.unwrap();
                        sleep(seconds(2)).await;
                    };
                    assert_eq!(unanswered(network, Box::pin(reloading)).await, [], "{shape:?} {serving}");
                } else {
                    world.kill(A);
                    world.start(A).await.unwrap();
                }
                assert_eq!(visit(client(&world)).await.as_deref(), Some(serving), "{shape:?} {is_reload}");
                settles(&world, RolloutState::Done, 2).await;
                let left: Vec<_> = shape.running(&world).iter().map(Container::pid).collect();
                assert_eq!(left, [both[1].pid()], "{shape:?} {serving} {is_reload}");
                answers(&world, "v2").await;
                assert_invariants(&world);
            });
        }
    }
}

#[test]
fn docker_stop_of_old_container_stops_service_but_of_new_one_does_not() {
    run(|| async {
        let shape = Shape::Leased;
        let world = shape.project(105).await;
        shape.overlap(&world).await;
        let [old, new] = <[Container; 2]>::try_from(shape.running(&world)).unwrap();
        let pause = async {
            world.engines.stop(host(A), &new.id);
            sleep(seconds(150)).await;
            assert_eq!(shape.running(&world), std::slice::from_ref(&old));
            assert!(world.engines.start(host(A), &new.id));
            sleep(seconds(2)).await;
        };
        assert_eq!(served_during(client(&world), pause).await, ["v1"]);

        world.engines.stop(host(A), &old.id);
        sleep(seconds(150)).await;
        assert_eq!(shape.running(&world), []);
        let status = shown(&world);
        let state = &status.replicas[0].services[0].state;
        assert!(state.ends_with(&format!("docker start {}", old.name)), "{state}");
        assert!(world.engines.start(host(A), &old.id));
        answers(&world, "v1").await;
        settles(&world, RolloutState::Done, 2).await;
        assert_eq!(shape.running(&world)[0].id, new.id);
        assert_invariants(&world);
    });
}

#[test]
fn both_versions_stop_before_another_host_starts() {
    run(|| async {
        let world = Shape::Adopted.project(106).await;
        Shape::Adopted.overlap(&world).await;
        cut(&world, A, &[AMS, FRA, PAR, EDGE, B], true);
        expect(&world, "the workload runs on the other host", 15, || {
            containers(&world, B).iter().any(|container| container.pid().is_some())
        })
        .await;
        assert!(containers(&world, A).iter().all(|container| container.pid().is_none()));
        assert_invariants(&world);
    });
}

#[test]
fn proxy_follows_service_restarted_at_new_address_after_overlap() {
    run(|| async {
        let shape = Shape::BehindProxy;
        let world = shape.project(107).await;
        shape.overlap(&world).await;
        settles(&world, RolloutState::Done, 2).await;
        let proxy = pid(&world, "web");
        world.engines.crash_container(host(A), &shape.running(&world)[0].id);
        answers(&world, "v2").await;
        assert_eq!(pid(&world, "web"), proxy);
    });
}
