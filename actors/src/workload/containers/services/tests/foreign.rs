//! Tests of containers that Compose creates, stops and removes behind the node's back.

use super::*;
use crate::ports::foreign::{ForeignContainer, ForeignState};

impl Bench {
    /// Reports a foreign container of `db` in this state, or that there is none.
    fn foreign_db(&mut self, state: Option<ForeignState>, has_failed_start: bool) -> &mut Self {
        let container = |state| ForeignContainer {
            id: "other".to_owned(),
            name: "shop-db-1".to_owned(),
            service: "db".to_owned(),
            state,
            has_failed_start,
            ..ForeignContainer::default()
        };
        self.services.note_foreign(self.now(), state.map(container).as_slice());
        self
    }

    /// Removes a service's container before its exit has been seen.
    fn remove(&mut self, service: &str, cause: ExitCause) -> &mut Self {
        let id = self.newest(service).id.clone();
        self.containers.retain(|container| container.id != id);
        if self.services.new_exits(&self.containers).iter().any(|container| container.id == id) {
            self.causes.insert(id, cause);
        }
        self
    }

    fn runs(&self, service: &str) -> bool {
        self.containers.iter().any(|container| container.service == service && container.pid().is_some())
    }
}

#[test]
fn a_service_starts_only_after_its_foreign_container_is_blocked() {
    let mut bench = Bench::running();
    bench.foreign_db(Some(ForeignState::Running), false).remove("db", ExitCause::Own);
    assert_eq!(bench.steps(), "create db");
    assert_eq!(bench.foreign_db(Some(ForeignState::Stopped), false).steps(), "");
    assert_eq!(bench.foreign_db(Some(ForeignState::Blocked), false).steps(), "start db");
    assert!(bench.state("db").ends_with("did not create: docker rm shop-db-1"), "{}", bench.state("db"));
    bench.foreign_db(None, false).check("db", true).steps();
    assert_eq!(bench.state("db"), "is healthy");
}

#[test]
fn service_restarts_after_compose_up_but_not_after_compose_stop_or_down() {
    for (case, events, expected) in [
        ("up", "create remove", true),
        ("up that aborts", "create stop", true),
        ("up with a leftover", "create wait remove", true),
        ("up with a leftover and a slow removal", "create wait stop remove", true),
        ("stop with a leftover", "create wait stop", false),
        ("down", "remove", false),
        ("down right after up", "create remove destroy", false),
        ("create after stop", "stop wait create remove", false),
        ("create after down", "remove wait create", false),
        ("up after down", "remove wait create fail", true),
        ("up after down that is faster than the node", "remove wait run block", true),
    ] {
        let mut bench = Bench::running();
        bench.foreign_db(None, false);
        for event in events.split(' ') {
            match event {
                "create" | "block" => bench.foreign_db(Some(ForeignState::Blocked), false),
                "fail" => bench.foreign_db(Some(ForeignState::Blocked), true),
                "run" => bench.foreign_db(Some(ForeignState::Running), false),
                "destroy" => bench.foreign_db(None, false),
                "stop" => bench.interrupt("db", ExitCause::Manual),
                "remove" => bench.remove("db", ExitCause::Manual),
                _ => bench.wait(60),
            }
            .steps();
        }
        bench.wait(2).steps();
        assert_eq!(bench.runs("db"), expected, "{case}");
    }
}

#[test]
fn compose_command_starts_only_the_stopped_services_that_it_includes() {
    // Each event creates a foreign container for a service (`+`), or tries to start that container (`!`).
    for (case, events, expected) in [
        ("up db", "+db !db", "db"),
        ("up db with an old leftover of web", "+web wait +db !db", "db"),
        ("up that aborts at db", "+db +web +worker !db", "db web worker"),
        ("up --no-deps worker", "+worker !worker", "worker"),
        ("up that aborts before the unchanged db", "+web +worker !worker", "db web worker"),
    ] {
        let mut bench = Bench::running();
        let mut listed: Vec<ForeignContainer> = Vec::new();
        bench.services.note_foreign(bench.now(), &listed);
        for service in ["web", "worker", "db"] {
            bench.interrupt(service, ExitCause::Manual).steps();
        }
        for event in events.split(' ') {
            match event.split_at(1) {
                ("+", service) => listed.push(ForeignContainer {
                    id: service.to_owned(),
                    service: service.to_owned(),
                    state: ForeignState::Blocked,
                    ..ForeignContainer::default()
                }),
                ("!", service) => listed.iter_mut().find(|other| other.id == service).unwrap().has_failed_start = true,
                _ => bench.seconds += 600,
            }
            bench.services.note_foreign(bench.now(), &listed);
            bench.steps();
        }
        let running: Vec<&str> = ["db", "web", "worker"].into_iter().filter(|service| bench.runs(service)).collect();
        assert_eq!(running.join(" "), expected, "{case}");
    }
}

#[test]
fn paused_service_is_reported_as_paused_even_after_a_crash() {
    let mut bench = Bench::running();
    bench.exit("web", 1).steps();
    bench.wait(5).steps();
    assert!(bench.runs("web"));
    bench.newest("web").state = ContainerState::Other("paused".to_owned());
    bench.steps();
    assert_eq!(bench.state("web"), "is paused");
}

#[test]
fn containers_are_not_recreated_after_compose_down() {
    let mut bench = Bench::running();
    bench.services.workload = "shop".to_owned();
    assert_eq!(bench.remove("web", ExitCause::Manual).remove("worker", ExitCause::Manual).steps(), "");
    assert_eq!(bench.wait(10).remove("db", ExitCause::Manual).steps(), "");
    assert_eq!(bench.wait(3_600).after(life::End::Reload).steps(), "");
    bench.services.workload = "shop".to_owned();
    assert_eq!(bench.state("db"), "was stopped by hand; to start it: postroad workload restart shop");
}

#[test]
fn a_deploy_starts_a_project_that_was_taken_down_and_a_rollback_does_not() {
    for is_deploying in [true, false] {
        let mut bench = Bench::running();
        for service in ["web", "worker", "db"] {
            bench.remove(service, ExitCause::Manual).steps();
        }
        bench.services.timing.is_deploying = is_deploying;
        bench.wait(60).renew(changed(shop(), &["web"]));
        bench.steps();
        assert_eq!([bench.runs("db"), bench.runs("worker")], [is_deploying; 2]);
    }
}

#[test]
fn a_migration_waits_for_a_database_that_was_stopped_manually() {
    let mut bench = Bench::running();
    bench.interrupt("db", ExitCause::Manual).steps();
    bench.services.timing.is_deploying = true;
    bench.renew(changed(shop(), &["migrate"]));
    assert_eq!(bench.steps(), "remove migrate, create migrate");
    bench.services.clear_stop("db");
    assert_eq!(bench.steps(), "start db");
    assert_eq!(bench.check("db", true).steps(), "start migrate");
}
