//! Tests of the service decision logic, against a fake engine that executes each step immediately.

mod finished;
mod foreign;
mod life;
mod overlap;
mod start_period;

use std::net::Ipv4Addr;

use postroad_cluster::workload::restart::RestartBackoff;

use super::records::Uptime;
use super::*;
use crate::ports::{
    engine::ContainerHealth,
    services::{Condition, Endpoint, ExitCause, Need, RestartPolicy, StartBlocker},
};

/// A project on the fake engine. Each container ID is the service name followed by a number.
#[derive(Default)]
struct Bench {
    services: Services,
    containers: Vec<Container>,
    seconds: u64,
    made: u32,
    /// The exit causes by container ID, until they are passed to the services.
    causes: BTreeMap<String, ExitCause>,
    /// The name of a container that does not belong to the project.
    taken_name: String,
    /// Why a proxy does not reload, if it does not.
    reload_failure: Option<String>,
    /// The ids of the containers that have no proxy.
    without_proxy: BTreeSet<String>,
}

fn service(name: &str, needs: &[(&str, Condition)]) -> Service {
    let need = |(other, condition): &(&str, Condition)| Need {
        service: (*other).to_owned(),
        condition: *condition,
        is_required: true,
    };
    let needs = needs.iter().map(need).collect();
    let is_one_off = name == "migrate";
    let settings = "1".to_owned();
    Service {
        name: name.to_owned(),
        work: settings.clone(),
        settings,
        scale: 1,
        needs,
        is_one_off,
        ..Service::default()
    }
}

/// `web` waits for a migration, which waits for a database with a health check.
fn shop() -> Vec<Service> {
    vec![
        service("db", &[]),
        service("migrate", &[("db", Condition::Healthy)]),
        service("web", &[("migrate", Condition::Completed)]),
        service("worker", &[("db", Condition::Started)]),
    ]
}

fn changed(mut all: Vec<Service>, names: &[&str]) -> Vec<Service> {
    for service in &mut all {
        if names.contains(&service.name.as_str()) {
            service.settings.push('+');
            service.work.push('+');
        }
    }
    all
}

fn health(is_healthy: Option<bool>) -> ContainerHealth {
    ContainerHealth { is_healthy, ..ContainerHealth::default() }
}

impl Bench {
    fn new(all: Vec<Service>) -> Self {
        let mut bench = Self::default();
        bench.services.timing.patience = Duration::from_mins(1);
        bench.services.begin(bench.now(), all, "web");
        bench
    }

    /// The shop, with all services up.
    fn running() -> Self {
        let mut bench = Self::new(shop());
        bench.steps();
        bench.check("db", true).steps();
        bench.exit("migrate", 0).steps();
        bench.wait(60).steps();
        bench
    }

    fn adopted() -> Self {
        let mut bench = Self::running();
        bench.containers.retain(|container| container.pid().is_some());
        bench.containers.iter_mut().for_each(|container| container.settings.clear());
        let ids: Vec<String> = bench.containers.iter().map(|container| container.id.clone()).collect();
        let adopted = shop().into_iter().map(|service| (service.name, service.settings)).collect_map();
        let held = HeldProject { originals: ids.clone(), running: ids, adopted, ..HeldProject::default() };
        bench.services = Services::new(&held, String::new());
        bench.services.timing.patience = Duration::from_mins(1);
        bench.services.begin(bench.now(), shop(), "web");
        bench
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(Duration::from_secs(self.seconds))
    }

    const fn wait(&mut self, seconds: u64) -> &mut Self {
        self.seconds += seconds;
        self
    }

    fn newest(&mut self, service: &str) -> &mut Container {
        self.containers.iter_mut().rfind(|container| container.service == service).unwrap()
    }

    fn exit(&mut self, service: &str, status: i32) -> &mut Self {
        self.newest(service).state = ContainerState::Exited { status, is_out_of_memory: false };
        self
    }

    fn check(&mut self, service: &str, is_healthy: bool) -> &mut Self {
        self.newest(service).health = Some(health(Some(is_healthy)));
        self
    }

    fn renew(&mut self, all: Vec<Service>) -> bool {
        self.services.renew(self.now(), all, "web")
    }

    fn failure(&mut self) -> String {
        self.services.news.failure.take().unwrap_or_default()
    }

    fn blocker(&self) -> Option<StartBlocker> {
        self.services.project_status(self.now()).blocker
    }

    fn set(&mut self, ids: &[String], state: &ContainerState) -> String {
        let own = self.containers.iter_mut().filter(|container| ids.contains(&container.id));
        let set = |container: &mut Container| {
            container.state = state.clone();
            if container.pid().is_some() {
                container.run.push('+');
                let number = container.id.bytes().map(u32::from).sum();
                let addresses = vec![Ipv4Addr::from_bits(number).into()];
                container.endpoints = vec![Endpoint { addresses, ..Endpoint::default() }];
            }
            container.health = (container.service == "db").then(|| health(None));
            container.service.clone()
        };
        own.map(set).collect::<Vec<_>>().join("+")
    }

    /// Executes steps until none is due, and returns their names.
    fn steps(&mut self) -> String {
        let mut taken = Vec::new();
        let now = self.now();
        let stopped = ContainerState::Exited { status: 143, is_out_of_memory: false };
        while taken.len() < 20 {
            self.services.observe(now, self.containers.clone(), &self.causes);
            self.causes.clear();
            let step = self.services.next_step(now);
            self.services.note_step(&step);
            taken.push(match step {
                Step::Rest(_) => break,
                Step::Announce(announcement) => {
                    let Some(name) = self.announce(announcement) else { continue };
                    name
                }
                Step::Stop(all) => {
                    format!("stop {}", self.set(&all.into_iter().map(|(id, _)| id).collect::<Vec<_>>(), &stopped))
                }
                Step::Seal(id) => {
                    self.services.note_sealed(&id);
                    format!("seal {}", self.set(&[id], &stopped))
                }
                Step::Remove(ids) => {
                    let names = self.set(&ids, &stopped);
                    self.containers.retain(|container| !ids.contains(&container.id));
                    format!("remove {names}")
                }
                Step::Create(Part { counts, .. }) => {
                    for service in counts.keys().cloned() {
                        self.made += 1;
                        let settings = self.services.service(&service).unwrap().settings.clone();
                        let id = format!("{service}{}", self.made);
                        let lasting_gate = self.services.lasting_gate.clone();
                        self.containers.push(Container { id, service, settings, lasting_gate, ..Container::default() });
                    }
                    format!("create {}", counts.into_keys().collect::<Vec<_>>().join("+"))
                }
                Step::Rename(due) => {
                    let Container { id, service, wanted_name, .. } = &due[0];
                    if *wanted_name == self.taken_name {
                        self.services.note_name_taken(now, id);
                    } else {
                        self.newest(service).name.clone_from(wanted_name);
                    }
                    format!("rename {service}")
                }
                Step::Start(ids) => {
                    for id in &ids {
                        self.services.note_started(now, id);
                    }
                    format!("start {}", self.set(&ids, &ContainerState::Running { pid: 7 }))
                }
            });
        }
        taken.join(", ")
    }
}

#[test]
fn services_start_in_dependency_order_and_wait_for_slow_dependencies() {
    let mut bench = Bench::new(shop());
    assert_eq!(bench.steps(), "create db+migrate+web+worker, start db, start worker");
    assert_eq!(bench.check("db", true).steps(), "start migrate");
    assert_eq!(bench.wait(135).steps(), "");
    assert_eq!(bench.blocker(), Some(StartBlocker::Waiting("the service web is waiting for migrate".to_owned())));
    assert!(!bench.services.project_status(bench.now()).may_prove);
    assert_eq!(bench.exit("migrate", 0).steps(), "start web");
    assert_eq!((bench.blocker(), bench.failure()), (None, String::new()));
    assert!(bench.services.project_status(bench.now()).may_prove);
    bench.containers.retain(|container| container.service != "migrate");
    assert_eq!(bench.steps(), "", "a migration whose container was pruned does not run again");
}

#[test]
fn unhealthy_or_timed_out_dependency_is_a_failure() {
    let mut bench = Bench::new(shop());
    bench.steps();
    assert_eq!(bench.check("db", false).wait(120).steps(), "");
    let reason = "the service db is unhealthy, so migrate cannot start";
    assert_eq!((bench.failure(), bench.blocker()), (reason.to_owned(), Some(StartBlocker::Failed(reason.to_owned()))));
    assert_eq!(bench.check("db", true).steps(), "start migrate");
    bench.wait(600).steps();
    assert!(matches!(bench.blocker(), Some(StartBlocker::Failed(reason)) if reason.contains("more than 10 minutes")));
}

#[test]
fn service_restarts_individually_according_to_its_policy() {
    use RestartPolicy::{Always, No, OnFailure, UnlessStopped};
    for (restart, status, restarts, failure) in [
        (None, 1, 3, "exit status 1"),
        (None, 0, 0, ""),
        (Some(UnlessStopped), 0, 3, ""),
        (Some(Always), 0, 3, ""),
        (Some(No), 0, 0, ""),
        (Some(No), 2, 0, "exit status 2"),
        (Some(OnFailure(None)), 0, 0, ""),
        (Some(OnFailure(None)), 1, 3, "exit status 1"),
        (Some(OnFailure(Some(2))), 1, 2, "exit status 1"),
    ] {
        let mut bench = Bench::new(vec![service("web", &[]), Service { restart, ..service("worker", &[]) }]);
        bench.steps();
        let steps: Vec<String> = (0..3).map(|_| bench.wait(40).exit("worker", status).steps()).collect();
        let expected: Vec<&str> = (0..3).map(|at| if at < restarts { "start worker" } else { "" }).collect();
        assert_eq!(steps, expected, "{restart:?} after {status}");
        let found = bench.failure();
        assert!(found.contains(failure) && found.is_empty() == failure.is_empty(), "{restart:?}: {found}");
    }
}

#[test]
fn early_exit_is_tolerated_while_services_started_together_come_up() {
    let all = || vec![service("queue", &[]), Service { restart: Some(RestartPolicy::Always), ..service("web", &[]) }];
    let mut bench = Bench::new(all());
    bench.services.timing.backoff = RestartBackoff { delay_seconds: Some(4), delay_max_seconds: None };
    bench.steps();
    assert_eq!(
        (bench.exit("web", 1).steps(), bench.services.wake_at(bench.now())),
        (String::new(), bench.wait(4).now())
    );
    assert_eq!((bench.steps(), bench.failure()), ("start web".to_owned(), String::new()));
    assert!(!bench.services.project_status(bench.now()).may_prove);
    bench.wait(60).steps();
    bench.renew(changed(all(), &["web"]));
    bench.steps();
    bench.exit("web", 1).steps();
    assert_eq!(bench.failure(), "its service web stopped with exit status 1", "no other service was starting");
}

#[test]
fn an_update_replaces_only_what_has_changed() {
    let mut bench = Bench::running();
    assert!(!bench.renew(changed(shop(), &["worker"])));
    assert_eq!(bench.steps(), "stop worker, remove worker, create worker, start worker");
    assert!(bench.services.news.is_renewed && bench.services.project_status(bench.now()).renewal.is_none());

    assert!(bench.renew(changed(shop(), &["worker", "db", "migrate", "web"])));
    assert_eq!(bench.steps(), "stop web, stop db, remove db+migrate+web, create db+migrate+web, start db");
    bench.check("db", true).steps();
    bench.exit("migrate", 3).steps();
    assert_eq!(bench.failure(), "its service migrate stopped with exit status 3");

    let mut fewer = changed(shop(), &["db"]);
    fewer.remove(3);
    bench.renew(fewer);
    assert_eq!(bench.steps(), "stop worker+migrate, remove worker+migrate+web, create web, start web");
}

#[test]
fn service_takes_requests_based_only_on_its_own_state() {
    type Change = fn(&mut Bench);
    let cases: [(&str, Change, bool); 7] = [
        ("the main service is replaced", |bench| _ = bench.renew(changed(shop(), &["web"])), true),
        ("the main service has exited", |bench| _ = bench.exit("web", 1).steps(), true),
        ("it is replaced", |bench| _ = bench.renew(changed(shop(), &["worker"])), false),
        ("the worker has exited", |bench| _ = bench.exit("worker", 1), false),
        ("the worker is starting", |bench| bench.newest("worker").health = Some(health(None)), false),
        ("it is unhealthy", |bench| _ = bench.check("worker", false), false),
        ("the command before the rollout is due", |bench| bench.services.timing.awaits_command = true, false),
    ];
    for (case, change, expected) in cases {
        let mut bench = Bench::running();
        change(&mut bench);
        let worker = bench.newest("worker").clone();
        assert_eq!(bench.services.takes_requests(&worker), expected, "{case}");
    }
}

#[test]
fn service_sharing_a_network_namespace_is_replaced_with_its_owner() {
    let web = Service { follows: vec!["vpn".to_owned()], ..service("web", &[("vpn", Condition::Started)]) };
    let all = vec![service("vpn", &[]), web];
    let mut bench = Bench::new(all.clone());
    bench.steps();
    assert!(bench.renew(changed(all, &["vpn"])));
    assert_eq!(bench.steps(), "stop web, stop vpn, remove vpn+web, create vpn+web, start vpn, start web");
}

#[test]
fn original_runs_until_it_exits_or_changes_and_is_sealed_before_its_clone_starts() {
    let mut bench = Bench::adopted();
    assert_eq!(bench.check("worker", false).wait(3_600).steps(), "", "the service was already unhealthy when adopted");
    assert_eq!((bench.wait(3_600).steps(), bench.failure()), (String::new(), String::new()));
    assert_eq!(bench.exit("worker", 1).steps(), "seal worker, create worker, start worker");
    bench.renew(changed(shop(), &["web"]));
    assert_eq!(bench.steps(), "stop web, seal web, create web, start web");
    bench.services.leave();
    assert_eq!(bench.steps(), "stop worker+web, remove worker+web");
    assert!(bench.services.has_original() && !bench.services.has_clones());
}

#[test]
fn a_service_that_turns_unhealthy_is_restarted_alone() {
    let mut bench = Bench::running();
    assert_eq!(bench.check("db", false).steps(), "");
    assert!(bench.services.project_status(bench.now()).services[0].has_trouble);
    assert_eq!(bench.wait(60).steps(), "stop db, start db");
    bench.services.recover(bench.now());
    assert!(matches!(bench.blocker(), Some(StartBlocker::Waiting(_))));
    assert_eq!(bench.steps(), "stop web, start web");
}

#[test]
fn unhealthy_service_fails_a_version_only_if_replaced_and_previously_healthy() {
    for (was_healthy, names, counts) in [(true, ["db"], true), (false, ["db"], false), (true, ["web"], false)] {
        let mut bench = Bench::running();
        bench.check("db", was_healthy).steps();
        bench.renew(changed(shop(), &names));
        bench.steps();
        bench.check("db", false).wait(120).steps();
        assert_eq!(bench.failure().contains("db is unhealthy"), counts, "{was_healthy} {names:?}");
    }
}

#[test]
fn resumed_replica_keeps_its_containers_even_if_digests_differ() {
    let mut bench = Bench::running();
    bench.services = Services::default();
    assert_eq!(bench.steps(), "");
    let other_digests = changed(shop(), &["db", "migrate", "web", "worker"]);
    bench.services.resume(bench.now(), other_digests.clone(), "web");
    assert_eq!(bench.steps(), "");
    bench.renew(changed(other_digests, &["worker"]));
    assert_eq!(bench.steps(), "stop worker, remove worker, create worker, start worker");
}

#[test]
fn reload_after_replacing_an_original_restarts_nothing_and_skips_the_migration() {
    let all = |names: &[&str]| {
        let mut all = changed(shop(), names);
        all[3].follows = vec!["web".to_owned()];
        all
    };
    let mut bench = Bench::adopted();
    bench.renew(all(&["migrate", "web"]));
    bench.steps();
    bench.exit("migrate", 0).steps();
    bench.containers.retain(|container| container.service != "migrate");
    let originals = bench.services.originals.iter().cloned().collect();
    let held = HeldProject { originals, adopted: bench.services.adopted.clone(), ..HeldProject::default() };
    bench.services = Services::new(&held, String::new());
    bench.services.resume(bench.now(), all(&["migrate", "web"]), "web");
    assert_eq!(bench.steps(), "seal web, seal worker");
}

#[test]
fn main_service_and_its_dependents_wait_for_the_before_rollout_command() {
    let web = service("web", &[("db", Condition::Healthy)]);
    let proxy = service("proxy", &[("web", Condition::Started)]);
    let mut bench = Bench::new(vec![service("db", &[]), web, proxy]);
    let usual = bench.services.timing;
    bench.services.set_timing(bench.now(), Timing { awaits_command: true, ..usual });
    assert_eq!(bench.steps(), "create db+proxy+web, start db");
    assert!(matches!(bench.blocker(), Some(StartBlocker::Waiting(_))), "the command needs the database too");
    assert_eq!(bench.check("db", true).wait(3_000).steps(), "");
    assert_eq!(bench.blocker(), Some(StartBlocker::Command));
    bench.services.set_timing(bench.now(), usual);
    assert_eq!([bench.steps(), bench.failure()], ["start web, start proxy", ""]);
}

#[test]
fn an_update_replaces_containers_and_then_waits_until_they_have_settled() {
    let mut bench = Bench::running();
    assert_eq!(bench.services.phase, Phase::Steady);
    bench.renew(changed(shop(), &["db"]));
    assert_eq!(bench.services.phase, Phase::Replacing);
    assert_eq!(bench.steps(), "stop db, remove db, create db, start db");
    assert_eq!(bench.services.phase, Phase::Settling);
    bench.check("db", true).steps();
    assert_eq!(bench.services.phase, Phase::Steady);
}

#[test]
fn resume_renew_and_leave_set_the_phase_from_any_phase() {
    let resume: fn(&mut Bench) = |bench| bench.services.resume(bench.now(), shop(), "web");
    let renew: fn(&mut Bench) = |bench| _ = bench.renew(shop());
    let leave: fn(&mut Bench) = |bench| bench.services.leave();
    for before in [Phase::Steady, Phase::Resuming, Phase::Replacing, Phase::Settling, Phase::Leaving] {
        for (request, expected) in [(resume, Phase::Resuming), (renew, Phase::Replacing), (leave, Phase::Leaving)] {
            let mut bench = Bench::running();
            bench.services.phase = before;
            request(&mut bench);
            assert_eq!(bench.services.phase, expected, "from {before:?}");
        }
    }
}

#[test]
fn a_project_with_nothing_left_to_do_becomes_steady_unless_it_is_leaving() {
    for (before, expected) in [
        (Phase::Steady, Phase::Steady),
        (Phase::Resuming, Phase::Steady),
        (Phase::Replacing, Phase::Steady),
        (Phase::Settling, Phase::Steady),
        (Phase::Leaving, Phase::Leaving),
    ] {
        let mut bench = Bench::running();
        bench.services.phase = before;
        bench.steps();
        assert_eq!(bench.services.phase, expected, "from {before:?}");
    }
}

#[test]
fn container_lifecycle_follows_the_engine_state() {
    let running = ContainerState::Running { pid: 7 };
    let exited = ContainerState::Exited { status: 1, is_out_of_memory: false };
    let paused = ContainerState::Other("paused".to_owned());
    let now = MonotonicTime::ZERO.saturating_add(Duration::from_secs(5));
    let since_earlier = Lifecycle::Running(Uptime::new(MonotonicTime::ZERO));
    let since_now = Lifecycle::Running(Uptime::new(now));
    for (before, state, expected) in [
        (Lifecycle::Unobserved, &ContainerState::Created, Lifecycle::Unobserved),
        (Lifecycle::Unobserved, &running, since_now),
        (Lifecycle::Unobserved, &exited, Lifecycle::Ended { restarts: false }),
        (since_earlier, &running, since_earlier),
        (since_earlier, &paused, since_earlier),
        (since_earlier, &exited, Lifecycle::Ended { restarts: false }),
        (Lifecycle::Recovering, &running, Lifecycle::Recovering),
        (Lifecycle::Recovering, &exited, Lifecycle::Ended { restarts: true }),
        (Lifecycle::Ended { restarts: true }, &exited, Lifecycle::Ended { restarts: true }),
        (Lifecycle::Ended { restarts: false }, &running, since_now),
    ] {
        let mut bench = Bench::new(vec![Service { restart: Some(RestartPolicy::No), ..service("web", &[]) }]);
        bench.steps();
        let container = Container { state: state.clone(), ..bench.newest("web").clone() };
        bench.services.container_records.get_mut(&container.id).unwrap().lifecycle = before;
        bench.services.observe(now, vec![container.clone()], &BTreeMap::new());
        assert_eq!(bench.services.lifecycle(&container), expected, "{before:?} and {state:?}");
    }
}
