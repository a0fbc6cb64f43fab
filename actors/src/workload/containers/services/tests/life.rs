//! Tests of finished and stopped services, and of how that state carries over to the next replica or worker.

use postroad_cluster::workload::{
    container::mount::{Mount, MountKind, MountOrigin},
    data::DataRoot,
    lease::Epoch,
    report::ServiceReport,
};

use super::*;
use crate::ports::services::ProjectNotes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Only the worker exits.
    Reload,
    Shutdown,
    /// The node tells the replica to stop.
    Order,
}

/// `seed` fills the database. Only the service `name` has a restart policy.
fn blog(name: &str, restart: Option<RestartPolicy>) -> Vec<Service> {
    let mut all = vec![service("db", &[]), service("seed", &[("db", Condition::Started)]), service("web", &[])];
    for service in &mut all {
        if service.name == name {
            service.restart = restart;
        }
    }
    all
}

impl Bench {
    /// A project whose containers outlast the replica, with all services started.
    fn lasting(all: Vec<Service>) -> Self {
        let mut bench = Self::new(all);
        bench.services.lasting_gate = "gate".to_owned();
        bench.steps();
        bench.wait(60).steps();
        bench
    }

    /// Stops a service's container from outside. It exits with status 0, as a server does on its stop signal.
    pub(super) fn interrupt(&mut self, service: &str, cause: ExitCause) -> &mut Self {
        let id = self.exit(service, 0).newest(service).id.clone();
        self.causes.insert(id, cause);
        self
    }

    fn start_by_hand(&mut self, service: &str) -> &mut Self {
        let id = self.newest(service).id.clone();
        self.set(&[id], &ContainerState::Running { pid: 7 });
        self
    }

    pub(super) fn state(&self, service: &str) -> String {
        let reports = self.services.project_status(self.now()).services;
        reports.into_iter().find(|report| report.name == service).unwrap().state
    }

    /// Simulates a restart, which keeps only the containers and the host's notes.
    pub(super) fn after(&mut self, end: End) -> &mut Self {
        let mut notes = self.services.notes(Epoch(1), "").unwrap();
        notes.was_told_to_stop = end == End::Order;
        let originals = notes.originals.iter().cloned().collect();
        let held = HeldProject { originals, adopted: notes.adopted.clone(), ..HeldProject::default() };
        let next = Services::new(&held, notes.lasting_gate.clone());
        let last = std::mem::replace(&mut self.services, next);
        self.services.timing = last.timing;
        if end == End::Reload {
            self.services.rules = last.rules;
            self.services.restore_overlaps(&notes, Epoch(1));
            self.services.resume(self.now(), last.all, "web");
            self.services.restore_notes(notes, Epoch(1), &self.containers);
        } else {
            for container in &mut self.containers {
                container.state = ContainerState::Exited { status: 0, is_out_of_memory: false };
            }
            self.services.begin(self.now(), last.all, "web");
            self.services.restore_notes(notes, Epoch(2), &self.containers);
        }
        self.services.restore_data(&[], &BTreeMap::new(), &self.containers);
        self
    }
}

#[test]
fn a_service_that_has_finished_runs_again_only_when_it_has_changed() {
    for restart in [None, Some(RestartPolicy::No), Some(RestartPolicy::OnFailure(None))] {
        for (end, expected) in [(End::Reload, ""), (End::Shutdown, "start db+web"), (End::Order, "start db+web")] {
            let mut bench = Bench::lasting(blog("seed", restart));
            assert_eq!(bench.exit("seed", 0).steps(), "");
            assert_eq!(bench.after(end).steps(), expected, "{restart:?} after {end:?}");
            assert_eq!(bench.state("seed"), ServiceReport::HAS_FINISHED);
            bench.renew(changed(blog("seed", restart), &["seed"]));
            assert_eq!(bench.steps(), "remove seed, create seed, start seed");
        }
    }
}

#[test]
fn interrupted_service_does_not_count_as_finished() {
    let mut bench = Bench::lasting(blog("seed", None));
    assert_eq!(bench.interrupt("seed", ExitCause::Shutdown).steps(), "start seed");
    bench.exit("seed", 0).steps();
    assert_eq!(bench.start_by_hand("seed").steps(), "");
    assert_eq!(bench.state("seed"), ServiceReport::RUNS);
    assert_eq!(bench.after(End::Shutdown).steps(), "start db+web, start seed");
}

#[test]
fn main_service_and_health_dependencies_restart_after_a_clean_exit() {
    for name in ["web", "db"] {
        assert_eq!(Bench::running().exit(name, 0).steps(), format!("start {name}"));
    }
}

#[test]
fn finished_service_reruns_on_another_host_only_if_its_data_is_new() {
    let volume = |service: &str| Mount { service: service.to_owned(), source: service.to_owned(), ..Mount::default() };
    let script = Mount { origin: MountOrigin::Bind, source: "/srv/seed".to_owned(), ..volume("seed") };
    let scratch = Mount { kind: MountKind::Scratch, ..volume("db") };
    let root = |name: &str| DataRoot::Volume(name.to_owned());
    for (mounts, with_record, runs_again) in [
        (vec![volume("db")], root("db"), false),
        (vec![volume("db")], root("deleted"), true),
        (vec![volume("db"), volume("web")], root("db"), false),
        (vec![volume("db"), volume("web")], root("web"), true),
        (vec![volume("db"), volume("seed")], root("seed"), false),
        (vec![volume("web")], root("web"), false),
        (vec![volume("db"), script], DataRoot::of_path("/srv/seed"), true),
        (vec![scratch, volume("web")], root("web"), true),
        (Vec::new(), root("deleted"), true),
    ] {
        let finished = Finished::from([("seed".to_owned(), vec!["1".to_owned()])]);
        let mut bench = Bench::new(blog("seed", None));
        bench.services.restore_notes(ProjectNotes::default(), Epoch(1), &[]);
        assert_eq!(bench.steps(), "", "the record stored with the data was not read");
        bench.services.restore_data(&mounts, &BTreeMap::from([(with_record, finished)]), &[]);
        let seeding = if runs_again { ", start seed" } else { "" };
        assert_eq!(bench.steps(), format!("create db+seed+web, start db+web{seeding}"), "{mounts:?}");
    }
}

#[test]
fn manually_stopped_service_stays_stopped_as_in_docker() {
    for (restart, end, expected) in [
        (Some(RestartPolicy::Always), End::Reload, ""),
        (Some(RestartPolicy::Always), End::Shutdown, "start db+web"),
        (Some(RestartPolicy::UnlessStopped), End::Shutdown, "start web"),
        (None, End::Shutdown, "start web"),
        (None, End::Order, "start db+web"),
    ] {
        let mut bench = Bench::lasting(blog("db", restart));
        bench.exit("seed", 0).steps();
        assert_eq!(bench.interrupt("db", ExitCause::Manual).steps(), "");
        bench.services.recover(bench.now());
        assert_eq!([bench.wait(3_600).steps(), bench.failure()], ["", ""]);
        assert!(bench.state("db").starts_with(ServiceReport::WAS_STOPPED));
        assert_eq!(bench.after(end).steps(), expected, "{restart:?} after {end:?}");
    }
}

#[test]
fn manual_start_or_service_change_clears_a_manual_stop() {
    let mut bench = Bench::lasting(blog("db", None));
    bench.interrupt("db", ExitCause::Manual).steps();
    assert_eq!(bench.start_by_hand("db").steps(), "");
    assert_eq!(bench.wait(60).exit("db", 1).steps(), "start db");
    bench.interrupt("db", ExitCause::Manual).steps();
    bench.renew(changed(blog("db", None), &["web"]));
    assert_eq!(bench.steps(), "stop web, remove web, create web, start web");
    bench.renew(changed(blog("db", None), &["web", "db"]));
    assert_eq!(bench.steps(), "remove db, create db, start db");
}

#[test]
fn only_unneeded_services_with_restart_no_stay_stopped_after_shutdown() {
    let all_start = "start db+web, start seed";
    for (name, restart, end, expected) in [
        ("seed", None, End::Shutdown, all_start),
        ("seed", Some(RestartPolicy::No), End::Shutdown, "start db+web"),
        ("seed", Some(RestartPolicy::No), End::Order, all_start),
        ("db", Some(RestartPolicy::No), End::Shutdown, all_start),
        ("web", Some(RestartPolicy::No), End::Shutdown, all_start),
    ] {
        let mut bench = Bench::lasting(blog(name, restart));
        assert_eq!(bench.after(end).steps(), expected, "{name} with {restart:?} after {end:?}");
    }
}

#[test]
fn exited_original_is_restarted_in_place_unless_it_has_a_lease() {
    for (has_lease, expected) in [(false, "start worker"), (true, "seal worker, create worker, start worker")] {
        let mut bench = Bench::adopted();
        bench.services.lasting_gate = "gate".to_owned();
        bench.services.timing.has_lease = has_lease;
        bench.steps();
        assert_eq!(
            bench.interrupt("worker", ExitCause::Manual).steps(),
            "",
            "the service should wait for `docker start`"
        );
        bench.start_by_hand("worker").steps();
        assert_eq!(bench.wait(60).exit("worker", 1).steps(), expected);
    }
}

#[test]
fn originals_keep_dependency_order_after_reboot_when_the_migration_is_skipped() {
    let mut bench = Bench::adopted();
    bench.services.lasting_gate = "gate".to_owned();
    bench.steps();
    assert_eq!(bench.after(End::Shutdown).steps(), "start db, start worker");
    assert_eq!(bench.check("db", true).steps(), "start web");
}

#[test]
fn container_with_a_taken_name_runs_and_retries_the_rename() {
    let mut bench = Bench::running();
    bench.newest("db").wanted_name = "shop-db-1".to_owned();
    bench.taken_name = "shop-db-1".to_owned();
    assert_eq!(bench.steps(), "rename db");
    assert!(bench.state("db").ends_with("has its name shop-db-1"));
    bench.taken_name.clear();
    assert_eq!(bench.wait(10).steps(), "rename db");
    assert_eq!(bench.state("db"), ServiceReport::IS_HEALTHY);
}
