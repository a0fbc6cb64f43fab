//! Tests of services whose new containers start alongside the old containers (AV-15).

use postroad_cluster::workload::report::OverlapStage;

use super::{life::End, *};
use crate::ports::services::UnixListener;

const TRIAL: u64 = 60;
const DRAIN: u64 = 5;

/// The main service `web` is a proxy that restarts with `app`. The service `name` requests overlapping updates, and its
/// settings depend on `version`.
fn site(name: &str, version: u32) -> Vec<Service> {
    let web = Service { follows: vec!["app".to_owned()], ..service("web", &[]) };
    let mut all = vec![service("app", &[]), web];
    for service in &mut all {
        if service.name == name {
            service.starts_first = true;
            service.settings = version.to_string();
        }
    }
    all
}

impl Bench {
    /// Executes an announcement. Returns a step name only if it moves the pins.
    pub(super) fn announce(&mut self, announcement: Announcement) -> Option<String> {
        let Announcement { content, reloaded, .. } = announcement;
        let has_moved = content.pinned != self.services.announced.pinned;
        let mut name = content.pinned.first().map_or_else(|| "unpin".to_owned(), |id| format!("pin {id}"));
        let mut outcome = Ok(BTreeSet::new());
        if !reloaded.is_empty() {
            name.push_str(" and reload");
            outcome = self.reload_failure.clone().map_or_else(|| Ok(self.without_proxy.clone()), Err);
        }
        self.services.note_announced(self.now(), content, &outcome);
        has_moved.then_some(name)
    }

    /// The containers `app1` and `web2`, which listen on port 80.
    fn site(name: &str) -> Self {
        let mut bench = Self::new(site(name, 1));
        bench.services.rules = OverlapRules {
            is_allowed: true,
            may_keep_main: true,
            has_port: true,
            trial: Duration::from_secs(TRIAL),
            drain: Duration::from_secs(DRAIN),
            ..OverlapRules::default()
        };
        bench.steps();
        bench.listen("app1", 80).listen("web2", 80).wait(60).steps();
        bench
    }

    /// The site while `app3` starts alongside `app1`.
    fn overlapping() -> Self {
        let mut bench = Self::site("app");
        assert!(!bench.renew(site("app", 2)));
        assert_eq!(bench.steps(), "pin app1, create app, start app");
        bench
    }

    /// The site while `app3` is on trial.
    fn switched() -> Self {
        let mut bench = Self::overlapping();
        assert_eq!(bench.listen("app3", 80).steps(), "pin app3 and reload");
        bench
    }

    fn listen(&mut self, id: &str, port: u16) -> &mut Self {
        self.services.listening.entry(id.to_owned()).or_default().insert(port);
        self
    }

    /// Reports that a container listens on a Unix socket with this ID, and which file is at its path.
    fn bind(&mut self, id: &str, socket: u64, file: Option<u64>) -> &mut Self {
        let container = self.containers.iter().find(|container| container.id == id).unwrap();
        let listener = UnixListener { id: socket, path: "/sockets/app.sock".to_owned(), file };
        self.services.note_listeners(container, false, vec![listener]);
        self
    }

    fn chosen(&self, choice: Choice, service: &str) -> String {
        let is_chosen = |container: &&Container| {
            container.service == service && self.services.is_chosen(choice, service, &container.id)
        };
        self.containers.iter().filter(is_chosen).map(|container| container.id.as_str()).collect::<Vec<_>>().join(" ")
    }

    fn set_old(&mut self, state: &ContainerState) -> &mut Self {
        self.set(&["app1".to_owned()], state);
        self
    }
}

#[test]
fn old_container_serves_then_stands_by_and_is_removed_before_the_update_is_proven() {
    let mut bench = Bench::overlapping();
    bench.newest("app").wanted_name = "shop-app-1".to_owned();
    assert_eq!(bench.listen("app3", 9_090).wait(15).steps(), "");
    assert_eq!([bench.chosen(Choice::Active, "app"), bench.chosen(Choice::Newest, "app")], ["app1", "app3"]);
    let project_status = bench.services.project_status(bench.now());
    assert_eq!(project_status.overlap, Some(OverlapStage::OldServes));
    assert!(project_status.renewal.unwrap().contains("is not listening on port 80"));

    assert_eq!(bench.listen("app3", 80).steps(), "pin app3 and reload");
    assert_eq!([bench.chosen(Choice::Active, "app"), bench.chosen(Choice::Standby, "app")], ["app3", "app1"]);
    assert_eq!(bench.state("app"), "runs; its old container is the fallback");
    assert_eq!(bench.wait(TRIAL - 1).steps(), "");
    let project_status = bench.services.project_status(bench.now());
    assert!(project_status.renewal.is_none() && !project_status.may_prove);

    assert_eq!(bench.wait(1).steps(), "stop app, remove app, rename app, unpin");
    assert!(bench.services.project_status(bench.now()).may_prove);
    assert_eq!(bench.newest("web").id, "web2", "an overlap restarts no other service");
}

#[test]
fn service_overlaps_only_if_requested_and_its_old_container_is_healthy() {
    type Change = fn(&mut Bench, &mut Service);
    let cases: [(&str, Change, bool); 6] = [
        ("the key is set", |_, _| {}, true),
        ("the key is not set", |_, web| web.starts_first = false, false),
        ("the format level is too low", |bench, _| bench.services.rules.is_allowed = false, false),
        ("the service is not serving", |bench, _| bench.services.rules.may_keep_main = false, false),
        ("it is unhealthy", |bench, _| _ = bench.check("web", false).steps(), false),
        (
            "the mode requires an overlap",
            |bench, web| {
                bench.services.rules.available.insert(String::new());
                web.starts_first = false;
                web.may_overlap = true;
            },
            true,
        ),
    ];
    for (case, change, overlaps) in cases {
        let mut bench = Bench::site("web");
        let mut next = site("web", 2);
        change(&mut bench, &mut next[1]);
        assert!(bench.renew(next));
        assert_eq!(bench.services.is_serving_during_update("web"), overlaps, "{case}");
        assert_eq!(bench.steps().starts_with("stop web"), !overlaps, "{case}");
    }
}

#[test]
fn service_does_not_overlap_if_its_traefik_labels_change() {
    for (old_digest, overlaps) in [("same", true), ("other", false), ("", true)] {
        let mut bench = Bench::site("web");
        bench.newest("web").traefik_digest = old_digest.to_owned();
        bench.steps();
        let mut next = site("web", 2);
        next[1].traefik_digest = "same".to_owned();
        assert!(bench.renew(next));
        assert_eq!(bench.steps().starts_with("stop web"), !overlaps, "{old_digest:?}");
    }
}

#[test]
fn main_service_must_pass_both_the_workload_check_and_its_own() {
    let mut bench = Bench::site("web");
    bench.renew(site("web", 2));
    bench.steps();
    assert!(bench.services.awaits_pass());
    bench.newest("web").health = Some(health(None));
    bench.services.note_passed();
    assert_eq!(bench.steps(), "");
    assert_eq!(bench.check("web", true).steps(), "pin web3 and reload");
    bench.services.recover(bench.now());
    assert_eq!(bench.chosen(Choice::Active, "web"), "web2");
    assert_eq!(bench.steps(), "pin web2 and reload, stop web, start web");
    assert_eq!(bench.containers[1].run, "+", "the old container kept running");
}

#[test]
fn traffic_leaves_a_failed_new_container_and_rollback_starts_nothing() {
    type Defect = fn(&mut Bench);
    let cases: [(Defect, &str); 4] = [
        (|bench| _ = bench.exit("app", 1), "exit status 1"),
        (|bench| _ = bench.exit("app", 0), "has exited"),
        (
            |bench| {
                bench.check("app", true).steps();
                bench.check("app", false);
            },
            "is unhealthy",
        ),
        // The checker reports this failure itself.
        (|bench| bench.services.recover(bench.now()), ""),
    ];
    for (defect, failure) in cases {
        let mut bench = Bench::switched();
        defect(&mut bench);
        let steps = bench.steps();
        assert!(steps.starts_with("pin app1 and reload") && !steps.contains("web"), "{failure}: {steps}");
        assert!(bench.failure().contains(failure), "{failure}");
        bench.renew(site("app", 1));
        let steps = format!("{} {}", bench.steps(), bench.wait(DRAIN).steps());
        assert!(steps.contains("remove app, unpin") && !steps.contains("start"), "{failure}: {steps}");
        assert_eq!(bench.chosen(Choice::Newest, "app"), "app1");
    }
}

#[test]
fn a_new_container_fails_when_it_does_not_listen_in_time_or_a_proxy_does_not_reload() {
    let mut bench = Bench::overlapping();
    bench.wait(119).steps();
    assert_eq!(bench.failure(), "");
    assert_eq!(bench.wait(1).steps(), "");
    assert!(bench.failure().starts_with("its start period of 120 s is over"));

    let mut bench = Bench::overlapping();
    bench.services.rules.trial = Duration::ZERO;
    bench.reload_failure = Some("no reload".to_owned());
    assert_eq!(bench.listen("app3", 80).steps(), "pin app3 and reload, pin app1 and reload");
    assert_eq!(bench.failure(), "its service app cannot get the connections: no reload");
    assert_eq!(bench.wait(TRIAL).steps(), "");
}

#[test]
fn dependent_service_restarts_at_the_switch_if_it_cannot_reload() {
    let mut bench = Bench::overlapping();
    bench.without_proxy.insert("web2".to_owned());
    assert_eq!(bench.listen("app3", 80).steps(), "pin app3 and reload, stop web, start web");
    assert_eq!(bench.failure(), "");
    assert_eq!(bench.wait(TRIAL).steps(), "stop app, remove app, unpin");
}

#[test]
fn a_second_update_replaces_the_unproven_container_after_its_drain() {
    let mut bench = Bench::switched();
    bench.renew(site("app", 3));
    assert_eq!(bench.steps(), "pin app1 and reload");
    assert_eq!(bench.wait(DRAIN).steps(), "stop app, remove app, create app, start app");
    assert_eq!([bench.chosen(Choice::Active, "app"), bench.chosen(Choice::Newest, "app")], ["app1", "app4"]);
}

#[test]
fn overlap_resumes_after_a_node_reload() {
    for (mut bench, front) in [(Bench::overlapping(), "app1"), (Bench::switched(), "app3")] {
        assert_eq!(bench.after(End::Reload).chosen(Choice::Active, "app"), front);
        assert_eq!(bench.listen("app1", 80).steps(), "");
        assert_eq!(bench.chosen(Choice::Active, "app"), front);
        bench.renew(site("app", 1));
        assert!(bench.wait(DRAIN).steps().ends_with("stop app, remove app, unpin"));
        assert_eq!(bench.chosen(Choice::Active, "app"), "app1");
    }
}

#[test]
fn stopping_the_old_container_pauses_the_overlap_and_a_crash_ends_it() {
    let exited = ContainerState::Exited { status: 0, is_out_of_memory: false };
    let mut bench = Bench::overlapping();
    bench.causes.insert("app1".to_owned(), ExitCause::Manual);
    assert_eq!(bench.set_old(&exited).steps(), "unpin, stop app");
    assert_eq!([bench.wait(3_600).steps(), bench.failure()], ["", ""]);
    assert!(bench.state("app").starts_with("was stopped by hand"));
    assert_eq!(bench.set_old(&ContainerState::Running { pid: 7 }).steps(), "pin app1, start app");

    assert_eq!(bench.interrupt("app", ExitCause::Manual).steps(), "");
    assert_eq!(bench.chosen(Choice::Active, "app"), "app1");

    let mut bench = Bench::overlapping();
    assert_eq!(bench.set_old(&exited).steps(), "pin app3 and reload, remove app, unpin");
}

#[test]
fn a_rollback_restarts_the_old_container_only_if_the_new_one_took_its_socket_file() {
    for (file, is_restarted) in [(10, false), (20, true)] {
        let mut bench = Bench::switched();
        bench.bind("app1", 1, Some(10)).bind("app3", 2, Some(20)).bind("app1", 1, Some(file));
        bench.renew(site("app", 1));
        let steps = bench.steps();
        assert_eq!(steps.contains("start app"), is_restarted, "{steps}");
        assert_eq!(bench.chosen(Choice::Active, "app"), "app1");
    }
}

#[test]
fn stop_first_server_is_checked_once_it_listens_or_times_out() {
    for listens in [true, false] {
        let mut bench = Bench::site("web");
        let mut services = changed(site("web", 1), &["app"]);
        for service in &mut services {
            service.follows.clear();
        }
        bench.renew(services);
        assert_eq!(bench.bind("app1", 1, Some(10)).steps(), "stop app, remove app, create app, start app");
        bench.wait(119).steps();
        let project_status = bench.services.project_status(bench.now());
        assert_eq!(project_status.replaced_server.as_deref(), Some("app"));
        assert_eq!(project_status.renewal.as_deref(), Some("the service app is not listening yet"));

        if listens { bench.bind("app3", 2, Some(20)) } else { bench.wait(1) }.steps();
        let project_status = bench.services.project_status(bench.now());
        assert!(project_status.replaced_server.is_none() && project_status.may_prove, "{project_status:?}");
        assert_eq!(bench.failure(), "");
    }
}

#[test]
fn connections_rotate_over_the_healthy_containers_of_a_scaled_service() {
    let mut bench = Bench::new(vec![Service { scale: 3, ..service("web", &[]) }]);
    bench.steps();
    let firsts = |bench: &mut Bench| {
        let mut firsts: Vec<String> = (0..6).map(|_| bench.services.next_targets("").remove(0)).collect();
        firsts.sort();
        firsts.join(" ")
    };
    assert_eq!(firsts(&mut bench), "web1 web1 web2 web2 web3 web3");
    bench.check("web", false).steps();
    assert_eq!(firsts(&mut bench), "web1 web1 web1 web2 web2 web2");
    bench.services.note_container_check("web1", Some(false));
    bench.services.note_container_check("web2", Some(true));
    assert_eq!(firsts(&mut bench), "web2 web2 web2 web2 web2 web2");
}
