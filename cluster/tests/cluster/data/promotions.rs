//! Tests manual and automatic promotions, and what happens to the old owner.

use postroad_cluster::{
    command::Action,
    id::NodeId,
    refusal::code,
    workload::{
        WorkloadAction,
        change::ReplicaOrder::MoveTo,
        data::{
            ChangeStep,
            DataOrder::{Cancel, Discard, Promote},
            DataReport, DataRole, DataRoot, Origin,
        },
        record::WorkloadSpec,
    },
};

use super::bench::{A, B, C, Fault, Fixture, Reachability, container, process, shop};

fn automatic(on: &[NodeId]) -> WorkloadSpec {
    let mut spec = process(on);
    spec.data.promote_after_seconds = Some(120);
    spec.data.max_loss_seconds = Some(90);
    spec
}

#[test]
fn promotion_requires_an_unreachable_owner_a_copy_and_a_confirmed_lease() {
    let mut fixture = Fixture::running(process(&[A, B, C]));
    assert_eq!([A, B].map(|node| fixture.data(Promote(node))), [Err(code::DATA_OWNER_ANSWERS); 2]);
    fixture.act(WorkloadAction::Data { name: shop(), order: Promote(B) }).unwrap();
    fixture.run(5);
    assert_eq!((fixture.runner(), fixture.failure()), (Some(A), "a answers, and its data is sound"));
    fixture.host(A).reach = Reachability::Down;
    assert_eq!(fixture.data(Promote(C)), Err(code::DATA_NO_COPY));
    fixture.host(B).reach = Reachability::Down;
    assert_eq!(fixture.data(Promote(B)), Err(code::DATA_NO_COPY));

    let mut fixture = Fixture::running(process(&[A]));
    assert_eq!(fixture.data(Promote(B)), Err(code::DATA_NO_COPY));
    fixture.list(&[A, B]).unwrap();
    assert_eq!(fixture.act(WorkloadAction::Data { name: shop(), order: Promote(B) }), Err(code::DATA_OWNER_UNCERTAIN));
}

#[test]
fn standby_can_be_promoted_if_the_owners_engine_is_down_and_no_replica_runs() {
    let mut fixture = Fixture::running(container(&[A, B], &["data"]));
    fixture.host(A).fault = Some(Fault::EngineDown);
    fixture.run(5);
    assert_eq!(fixture.data(Promote(B)), Err(code::DATA_OWNER_ANSWERS), "its containers are still serving");
    fixture.host(A).runs = false;
    fixture.run(5);
    assert_eq!(fixture.data(Promote(A)), Err(code::DATA_OWNER_ANSWERS));
    fixture.data(Promote(B)).unwrap();
    fixture.until(100, |fixture| fixture.runner() == Some(B));
    assert!(fixture.ownership().replaced.contains_key(&A), "the old owner keeps its data");
}

#[test]
fn the_old_owner_keeps_its_data_until_it_is_discarded() {
    for reach in [Reachability::Down, Reachability::Cut] {
        let mut fixture = Fixture::running(process(&[A, B]));
        fixture.host(A).reach = reach;
        fixture.run(20);
        fixture.data(Promote(B)).unwrap();
        fixture.until(50, |fixture| fixture.runner() == Some(B));
        assert!(fixture.has_audit("it loses what a has written since"));
        let writes = fixture.host(A).writes;
        fixture.host(A).reach = Reachability::Up;
        fixture.run(60);
        assert_eq!((fixture.hosts[&A].data.role, fixture.hosts[&A].writes), (Some(DataRole::Replaced), writes));
        assert_eq!(fixture.order(MoveTo(A)), Err(code::DATA_IN_THE_WAY));
        assert_eq!(fixture.data(Discard(B)), Err(code::DATA_IN_THE_WAY));
        fixture.host(A).reach = Reachability::Down;
        fixture.data(Discard(A)).unwrap();
        fixture.run(60);
        assert_eq!(fixture.ownership().standby, None, "a node with a pending order must not be the standby");
        fixture.host(A).reach = Reachability::Up;
        fixture.until(20, |fixture| fixture.hosts[&A].data.copy.is_some() && fixture.ownership().standby == Some(A));
        assert!(fixture.ownership().replaced.is_empty() && fixture.ownership().discarding.is_empty());
    }
}

#[test]
fn old_owner_resumes_in_the_higher_term_after_a_cancelled_promotion() {
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.host(A).reach = Reachability::Down;
    fixture.run(20);
    fixture.data(Promote(B)).unwrap();
    fixture.until(50, |fixture| fixture.step() == Some(ChangeStep::Fencing));
    fixture.data(Cancel).unwrap();
    fixture.host(A).reach = Reachability::Up;
    fixture.run(15);
    let term = fixture.ownership().term;
    let since = fixture.ownership().since;
    assert!(since < term && fixture.runner() == Some(A));
    assert_eq!(fixture.host(B).data.copy.unwrap().generation.term, term);
}

#[test]
fn owner_with_an_empty_disk_starts_nothing_until_a_manual_promotion() {
    for node in [A, B] {
        let mut fixture = Fixture::running(automatic(&[A, B]));
        fixture.wipe(A);
        fixture.run(300);
        assert_eq!((fixture.runner(), fixture.step()), (None, None));
        fixture.data(Promote(node)).unwrap();
        fixture.until(10, |fixture| fixture.runner() == Some(node));
        assert_eq!(fixture.host(node).writes > 1, node == B);
    }
}

#[test]
fn replaced_owner_can_be_promoted_again_with_its_files() {
    let mut fixture = Fixture::running(automatic(&[A, B]));
    fixture.host(A).reach = Reachability::Down;
    fixture.until(200, |fixture| fixture.runner() == Some(B));
    let writes = fixture.host(A).writes;
    fixture.host(A).reach = Reachability::Up;
    fixture.run(5);
    fixture.data(Promote(A)).unwrap();
    fixture.until(10, |fixture| fixture.runner() == Some(A));
    assert!(fixture.host(A).writes == writes + 1 && fixture.ownership().replaced.keys().eq([&B]));
}

#[test]
fn the_standby_of_a_removed_owner_waits_for_its_promotion() {
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.order(MoveTo(B)).unwrap();
    fixture.apply(Action::NodeRemoveForced { node: A }).unwrap();
    fixture.run(900);
    assert_eq!((fixture.runner(), fixture.ownership().standby), (None, Some(B)));
    assert!(fixture.record().targets().next().is_none() && fixture.failure().contains("removed"));
    assert_eq!(fixture.order(MoveTo(B)), Err(code::DATA_OWNER_UNCERTAIN));
    fixture.data(Promote(B)).unwrap();
    fixture.until(20, |fixture| fixture.runner() == Some(B) && !fixture.record().has_lease());
    assert!(fixture.ownership().replaced.is_empty());
}

#[test]
fn automatic_promotion_respects_promote_after_and_max_loss() {
    type Scenario = fn(&mut Fixture);
    fn die(fixture: &mut Fixture, seconds: u64) {
        fixture.host(A).reach = Reachability::Down;
        fixture.run(seconds);
    }
    let cases: [(&str, Scenario, bool); 7] = [
        ("the owner dies", |fixture| die(fixture, 0), true),
        (
            "the owner was the leader",
            |fixture| {
                die(fixture, 5);
                fixture.elect();
            },
            true,
        ),
        (
            "a new leader does not know when the owner died",
            |fixture| {
                die(fixture, 100);
                fixture.elect();
            },
            false,
        ),
        (
            "the owner reboots",
            |fixture| {
                die(fixture, 115);
                fixture.host(A).reach = Reachability::Up;
            },
            false,
        ),
        ("the owner still holds its lease", |fixture| fixture.host(A).reach = Reachability::Cut, false),
        (
            "the owner kept writing while partitioned, with no copies",
            |fixture| {
                fixture.host(A).reach = Reachability::Cut;
                fixture.host(B).fault = Some(Fault::Full);
                fixture.run(100);
                die(fixture, 0);
            },
            false,
        ),
        (
            "a leader that cannot know the loss finds the promotion in progress",
            |fixture| {
                die(fixture, 0);
                fixture.until(130, |fixture| fixture.step() == Some(ChangeStep::Fencing));
                fixture.elect();
            },
            false,
        ),
    ];
    for (what, story, is_promoted) in cases {
        let mut fixture = Fixture::running(automatic(&[A, B]));
        let began = fixture.now;
        story(&mut fixture);
        fixture.run((began + 119).saturating_sub(fixture.now));
        assert_eq!(fixture.ownership().owner, A, "{what}");
        fixture.run(400);
        assert_eq!(
            (fixture.ownership().owner == B, fixture.has_audit("automatically")),
            (is_promoted, is_promoted),
            "{what}"
        );
    }
}

#[test]
fn a_former_owner_that_has_discarded_its_data_is_not_promoted() {
    let mut fixture = Fixture::running(automatic(&[A, B]));
    fixture.host(A).reach = Reachability::Down;
    fixture.until(200, |fixture| fixture.runner() == Some(B) && fixture.ownership().is_recorded);
    fixture.data(Discard(A)).unwrap();
    fixture.host(A).reach = Reachability::Up;
    let before = fixture.state.clone();
    fixture.tick();
    // The leader has not learned yet that the discard has finished.
    fixture.state = before;
    fixture.apply(Action::NodeRemoveForced { node: B }).unwrap();
    assert_eq!(fixture.data(Promote(A)), Err(code::DATA_NO_COPY));
}

fn lack_the_root(report: &mut DataReport) {
    report.uncopied_roots = vec![DataRoot::of_path("/srv/shop")];
}

fn lack_the_program(report: &mut DataReport) {
    report.start_obstacle = Some("the program /bin/shop is missing there".to_owned());
}

#[test]
fn standby_that_could_not_start_is_not_promoted_automatically() {
    let faults: [fn(&mut DataReport); 2] = [lack_the_root, lack_the_program];
    for fault in faults {
        for is_found_late in [false, true] {
            let mut fixture = Fixture::running(automatic(&[A, B]));
            fixture.host(A).reach = Reachability::Down;
            if is_found_late {
                fixture.until(200, |fixture| fixture.step() == Some(ChangeStep::Fencing));
            }
            fault(&mut fixture.host(B).data);
            fixture.run(400);
            assert_eq!((fixture.ownership().owner, fixture.step()), (A, None));
            let explained = fixture.explain();
            let cause = "b can only be promoted manually, because it could not start";
            assert!(explained.iter().any(|(_, sentence)| sentence.contains(cause)), "{explained:?}");

            fixture.host(B).data.uncopied_roots.clear();
            fixture.host(B).data.start_obstacle = None;
            fixture.until(200, |fixture| fixture.runner() == Some(B));
        }
    }
}

#[test]
fn manual_promotion_of_a_copy_with_a_missing_root_is_audited() {
    let mut fixture = Fixture::running(process(&[A, B]));
    lack_the_root(&mut fixture.host(B).data);
    fixture.host(A).reach = Reachability::Down;
    fixture.run(20);
    fixture.data(Promote(B)).unwrap();
    fixture.until(100, |fixture| fixture.runner() == Some(B));
    assert!(matches!(fixture.ownership().origin, Origin::PromotedIncomplete(_)));
    assert!(fixture.has_audit("lacks a mount or a directory"));
}
