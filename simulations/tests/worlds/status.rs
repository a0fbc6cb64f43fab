//! Tests that the status is accurate. Anything that is dead, cut off or not forwarding is reported as a problem, with
//! its start time and a recommended command.

use postroad_actors::{
    problem::{Problem, Severity},
    status::Status,
};
use postroad_cluster::id::Role;
use postroad_simulations::{network::PathCondition, world::HostPlan};

use crate::{
    control::pass,
    support::{AMS, Fleet, run, seconds, until_slowly, within},
};

fn problem<'a>(status: &'a Status, code: &str, subject: &str) -> &'a Problem {
    let found = status.problems.iter().find(|problem| problem.code == code && problem.subject == subject);
    found.unwrap_or_else(|| panic!("no {code} of {subject}: {:#?}", status.problems))
}

/// Reads the status now and again after a while, because some conditions are only reported once they persist.
async fn lasting(look: impl Fn() -> Status) -> Status {
    look();
    tokio::time::sleep(seconds(12)).await;
    look()
}

fn silence_seconds(status: &Status, problem: &Problem) -> u64 {
    status.now.since(problem.since).as_secs()
}

// A node is not shown as down during its first 5 s without contact.
#[test]
fn status_reports_dead_node_and_its_link_with_time_since_last_contact() {
    run(|| async {
        let mut fleet = Fleet::new(91, PathCondition::default(), 1).await;
        let healthy = lasting(|| fleet.fleet_status()).await;
        assert!(healthy.severity <= Severity::AtRisk, "{:#?}", healthy.problems);
        let web = lasting(|| fleet.status(fleet.web)).await;
        assert!(web.problems.is_empty(), "{:#?}", web.problems);

        fleet.crash(fleet.db);
        tokio::time::sleep(seconds(5)).await;
        assert!(fleet.fleet_status().problems.iter().all(|problem| problem.code != "NODE_SILENT"));
        tokio::time::sleep(seconds(295)).await;
        let status = fleet.fleet_status();
        assert_eq!(status.severity, Severity::Failing);
        let silent = problem(&status, "NODE_SILENT", "node db");
        let age = silence_seconds(&status, silent);
        assert!((290..=306).contains(&age), "the node was last seen {age} s ago");
        let check = "On db, check whether the node is running: postroad status";
        assert!(silent.hint.contains(check) && silent.hint.contains("postroad node remove db"));
        let link = problem(&status, "LINK_DOWN", "link sql");
        assert!(link.message.contains("db is not reporting"), "{}", link.message);
        assert!(silence_seconds(&status, link) >= 290, "the link should be down for as long as its node");
        let silence = status.nodes.iter().find(|node| node.name.as_str() == "db").and_then(|node| node.heard_ms);
        assert!(silence.is_some_and(|ms| ms >= 290_000), "{silence:?}");

        // The other end sees it too, without any control node.
        let web = lasting(|| fleet.status(fleet.web)).await;
        assert!(problem(&web, "LINK_DOWN", "link sql").message.contains("db"), "{:#?}", web.problems);

        fleet.start(fleet.db).await;
        fleet.settled().await;
        tokio::time::sleep(seconds(12)).await;
        let back = fleet.fleet_status();
        assert!(back.severity <= Severity::AtRisk, "{:#?}", back.problems);
    });
}

#[test]
fn partitioned_consumer_is_reported_in_local_and_fleet_status() {
    run(|| async {
        let fleet = Fleet::new(92, PathCondition::default(), 1).await;
        for other in [AMS, fleet.relays[1], fleet.db] {
            fleet.cut_both(fleet.web, other, true);
        }
        tokio::time::sleep(seconds(60)).await;
        let status = fleet.fleet_status();
        problem(&status, "NODE_SILENT", "node web");
        assert!(problem(&status, "LINK_DOWN", "link sql").message.contains("web is not reporting"));
        let web = lasting(|| fleet.status(fleet.web)).await;
        assert_eq!((web.severity, web.relays.ready, web.can_lose.relays), (Severity::Failing, 0, 0));
        problem(&web, "SESSIONS_NONE", "sessions");
        problem(&web, "LINK_DOWN", "link sql");
    });
}

#[test]
fn a_plain_node_counts_the_relays_that_it_reaches_itself() {
    run(|| async {
        let fleet = Fleet::new(93, PathCondition::default(), 2).await;
        assert_eq!(fleet.status(fleet.web).relays.ready, 3);
        fleet.cut_both(fleet.web, fleet.relays[1], true);
        tokio::time::sleep(seconds(20)).await;
        let web = fleet.status(fleet.web);
        assert_eq!((web.relays.ready, web.relays.unreachable), (2, 1));
        assert_eq!(fleet.fleet_status().relays.ready, 3, "one observer cannot mark a relay unreachable");
    });
}

#[test]
fn wrong_clock_on_another_node_is_reported_until_corrected() {
    run(|| async {
        let fleet = Fleet::new(94, PathCondition::default(), 1).await;
        let wrong = |status: &Status| status.problems.iter().filter(|problem| problem.code == "CLOCK_WRONG").count();
        // Policies are renewed once a minute, and nodes compare their clocks with the new ones.
        let later = async || {
            tokio::time::sleep(seconds(70)).await;
            fleet.fleet_status()
        };
        assert_eq!(wrong(&later().await), 0);
        fleet.world.hosts[fleet.db].clock.set_wall_ahead(-90_000);
        fleet.world.hosts[fleet.web].clock.set_wall_ahead(3 * 3_600_000);
        let status = later().await;
        assert_eq!(wrong(&status), 2, "{:#?}", status.problems);
        let behind = problem(&status, "CLOCK_WRONG", "node db");
        assert!(behind.message.contains("s behind") && behind.hint.contains("On db, run timedatectl"), "{behind:?}");
        let ahead = problem(&status, "CLOCK_WRONG", "node web");
        assert!(ahead.message.contains("is 3 h ahead of") || ahead.message.contains("is 2 h ahead of"), "{ahead:?}");
        assert_eq!((behind.severity, ahead.severity), (Severity::AtRisk, Severity::Degraded));
        for node in [fleet.db, fleet.web] {
            fleet.world.hosts[node].clock.set_wall_ahead(0);
        }
        assert_eq!(wrong(&later().await), 0);
    });
}

// The pool has a warning at each stage of its growth, until it has two independent relays outside the control nodes.
// RP-3, RP-61, together with `counts_independent_relays_and_lists_shared_failure_domains` and
// `independence_needs_different_host_power_and_network`.
#[test]
fn pool_is_at_risk_until_it_has_two_independent_relays_outside_control_nodes() {
    run(|| async {
        let mut fleet = Fleet::new(95, PathCondition::default(), 0).await;
        let shown = async |fleet: &Fleet| {
            let status = lasting(|| fleet.fleet_status()).await;
            let warnings = status.problems.iter().filter(|problem| problem.subject == "relays");
            let warnings: Vec<_> = warnings.map(|problem| format!("{}: {}", problem.code, problem.message)).collect();
            ([status.relays.ready, status.relays.independent, status.relays.off_control_independent], warnings.concat())
        };
        let alone = "RELAYS_ONE: ams is the only ready relay: if its host fails, every link stops";
        assert_eq!(shown(&fleet).await, ([1, 1, 0], alone.to_owned()));

        let [fra, par] = ["fra", "par"].map(|name| fleet.world.add(HostPlan { name, role: Role::Relay }));
        let own = fleet.world.domain(par).clone();
        fleet.world.domain(fra).power = fleet.world.domain(AMS).power.clone();
        fleet.world.domain(par).network = fleet.world.domain(fra).network.clone();
        fleet.world.join(fra).await.unwrap();
        let (counts, warning) = shown(&fleet).await;
        assert!(warning.starts_with("RELAYS_NOT_INDEPENDENT"), "{warning}");
        assert!(warning.ends_with("(ams and fra: share power power-1)") && counts == [2, 1, 1], "{counts:?} {warning}");

        fleet.world.join(par).await.unwrap();
        let (counts, warning) = shown(&fleet).await;
        let shared = "the 2 ready relays outside the control nodes are not known to be independent";
        assert!(warning.starts_with("RELAYS_ON_CONTROL"), "{warning}");
        assert!(warning.contains(shared) && counts == [3, 2, 1], "{counts:?} {warning}");

        *fleet.world.domain(par) = own;
        fleet.world.stop(par).await;
        fleet.start(par).await;
        assert_eq!(shown(&fleet).await, ([3, 2, 2], String::new()));
    });
}

// RP-50, together with `relay_reports_expiring_and_then_expired_certificate`,
// `a_running_relay_keeps_its_identity_until_the_cluster_accepts_the_new_one` and
// `dropped_session_reconnects_to_the_new_relay_address`.
#[test]
fn relay_reports_failed_renewal_and_renews_automatically_without_closing_flows() {
    run(|| async {
        let mut fleet = Fleet::new(96, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        let mut flow = fleet.open().await;
        let warning =
            |fleet: &Fleet| fleet.status(fra).problems.into_iter().find(|problem| problem.subject == "certificate");
        let before = fleet.status(fra);
        assert!(before.renewals.certificate_renews < before.renewals.certificate_expires && warning(&fleet).is_none());
        fleet.crash(AMS);
        // Running timers do not notice this jump, as when a clock is set forward.
        pass(&fleet, before.renewals.certificate_renews.since(before.now));
        within("the flow continues", seconds(10), flow.echo()).await;
        until_slowly("the relay warns", seconds(330), || warning(&fleet).is_some()).await;
        assert_eq!(warning(&fleet).unwrap().code, "CERTIFICATE_NOT_RENEWED");

        let session = fleet.session(fleet.web, fra).generation;
        fleet.start(AMS).await;
        until_slowly("the certificate is renewed", seconds(120), || warning(&fleet).is_none()).await;
        assert!(fleet.status(fra).renewals.certificate_expires > before.renewals.certificate_expires);
        assert_eq!(fleet.session(fleet.web, fra).generation, session);
        flow.echo().await;
    });
}

#[test]
fn relay_reports_expiring_and_then_expired_certificate() {
    run(|| async {
        let mut fleet = Fleet::new(97, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        fleet.crash(AMS);
        for (hours_left, expected) in [(25, [false, false]), (23, [true, false]), (0, [false, true])] {
            let status = fleet.status(fra);
            pass(&fleet, status.renewals.certificate_expires.before(seconds(hours_left * 3_600)).since(status.now));
            tokio::time::sleep(seconds(1)).await;
            let has = |code| fleet.status(fra).problems.iter().any(|problem| problem.code == code);
            assert_eq!(["CERTIFICATE_ENDING", "CERTIFICATE_EXPIRED"].map(has), expected, "{hours_left} h");
        }
    });
}
