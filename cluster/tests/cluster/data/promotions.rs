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

use super::bench::{A, B, Bench, C, Fault, Reach, process, shop};

fn automatic(on: &[NodeId]) -> WorkloadSpec {
    let mut spec = process(on);
    (spec.data.promote_after_seconds, spec.data.max_loss_seconds) = (Some(120), Some(90));
    spec
}

#[test]
fn promotion_requires_an_unreachable_owner_a_copy_and_a_confirmed_lease() {
    let mut bench = Bench::running(process(&[A, B, C]));
    assert_eq!([A, B].map(|node| bench.data(Promote(node))), [Err(code::DATA_OWNER_ANSWERS); 2]);
    bench.act(WorkloadAction::Data { name: shop(), order: Promote(B) }).unwrap();
    bench.run(5);
    assert_eq!((bench.runner(), bench.failure()), (Some(A), "a answers, and its data is sound"));
    bench.host(A).reach = Reach::Down;
    assert_eq!(bench.data(Promote(C)), Err(code::DATA_NO_COPY));
    bench.host(B).reach = Reach::Down;
    assert_eq!(bench.data(Promote(B)), Err(code::DATA_NO_COPY));

    let mut bench = Bench::running(process(&[A]));
    assert_eq!(bench.data(Promote(B)), Err(code::DATA_NO_COPY));
    bench.list(&[A, B]).unwrap();
    assert_eq!(bench.act(WorkloadAction::Data { name: shop(), order: Promote(B) }), Err(code::DATA_OWNER_UNCERTAIN));
}

#[test]
fn the_old_owner_keeps_its_data_until_it_is_discarded() {
    for reach in [Reach::Down, Reach::Cut] {
        let mut bench = Bench::running(process(&[A, B]));
        bench.host(A).reach = reach;
        bench.run(20);
        bench.data(Promote(B)).unwrap();
        bench.until(50, |it| it.runner() == Some(B));
        assert!(bench.has_audit("it loses what a has written since"));
        let writes = bench.host(A).writes;
        bench.host(A).reach = Reach::Up;
        bench.run(60);
        assert_eq!((bench.hosts[&A].data.role, bench.hosts[&A].writes), (Some(DataRole::Replaced), writes));
        assert_eq!(bench.order(MoveTo(A)), Err(code::DATA_IN_THE_WAY));
        assert_eq!(bench.data(Discard(B)), Err(code::DATA_IN_THE_WAY));
        bench.host(A).reach = Reach::Down;
        bench.data(Discard(A)).unwrap();
        bench.run(60);
        assert_eq!(bench.ownership().standby, None, "no copy goes where an order is still to be heard");
        bench.host(A).reach = Reach::Up;
        bench.until(20, |it| it.hosts[&A].data.copy.is_some() && it.ownership().standby == Some(A));
        assert!(bench.ownership().replaced.is_empty() && bench.ownership().discarding.is_empty());
    }
}

#[test]
fn old_owner_resumes_in_the_higher_term_after_a_cancelled_promotion() {
    let mut bench = Bench::running(process(&[A, B]));
    bench.host(A).reach = Reach::Down;
    bench.run(20);
    bench.data(Promote(B)).unwrap();
    bench.until(50, |it| it.step() == Some(ChangeStep::Fencing));
    bench.data(Cancel).unwrap();
    bench.host(A).reach = Reach::Up;
    bench.run(15);
    let (term, since) = (bench.ownership().term, bench.ownership().since);
    assert!(since < term && bench.runner() == Some(A));
    assert_eq!(bench.host(B).data.copy.unwrap().generation.term, term);
}

#[test]
fn owner_with_an_empty_disk_starts_nothing_until_a_manual_promotion() {
    for node in [A, B] {
        let mut bench = Bench::running(automatic(&[A, B]));
        bench.wipe(A);
        bench.run(300);
        assert_eq!((bench.runner(), bench.step()), (None, None));
        bench.data(Promote(node)).unwrap();
        bench.until(10, |it| it.runner() == Some(node));
        assert_eq!(bench.host(node).writes > 1, node == B);
    }
}

#[test]
fn replaced_owner_can_be_promoted_again_with_its_files() {
    let mut bench = Bench::running(automatic(&[A, B]));
    bench.host(A).reach = Reach::Down;
    bench.until(200, |it| it.runner() == Some(B));
    let writes = bench.host(A).writes;
    bench.host(A).reach = Reach::Up;
    bench.run(5);
    bench.data(Promote(A)).unwrap();
    bench.until(10, |it| it.runner() == Some(A));
    assert!(bench.host(A).writes == writes + 1 && bench.ownership().replaced.keys().eq([&B]));
}

#[test]
fn the_standby_of_a_removed_owner_waits_for_its_promotion() {
    let mut bench = Bench::running(process(&[A, B]));
    bench.order(MoveTo(B)).unwrap();
    bench.apply(Action::NodeRemoveForced { node: A }).unwrap();
    bench.run(900);
    assert_eq!((bench.runner(), bench.ownership().standby), (None, Some(B)));
    assert!(bench.record().targets().next().is_none() && bench.failure().contains("removed"));
    assert_eq!(bench.order(MoveTo(B)), Err(code::DATA_OWNER_UNCERTAIN));
    bench.data(Promote(B)).unwrap();
    bench.until(20, |it| it.runner() == Some(B) && !it.record().has_lease());
    assert!(bench.ownership().replaced.is_empty());
}

#[test]
fn automatic_promotion_respects_promote_after_and_max_loss() {
    type Story = fn(&mut Bench);
    fn die(bench: &mut Bench, seconds: u64) {
        bench.host(A).reach = Reach::Down;
        bench.run(seconds);
    }
    let cases: [(&str, Story, bool); 7] = [
        ("the owner dies", |it| die(it, 0), true),
        (
            "it was the leader",
            |it| {
                die(it, 5);
                it.elect();
            },
            true,
        ),
        (
            "a new leader cannot know since when it is dead",
            |it| {
                die(it, 100);
                it.elect();
            },
            false,
        ),
        (
            "it reboots",
            |it| {
                die(it, 115);
                it.host(A).reach = Reach::Up;
            },
            false,
        ),
        ("it still holds its lease", |it| it.host(A).reach = Reach::Cut, false),
        (
            "it has written on, unheard and without copies",
            |it| {
                (it.host(A).reach, it.host(B).fault) = (Reach::Cut, Some(Fault::Full));
                it.run(100);
                die(it, 0);
            },
            false,
        ),
        (
            "a leader that cannot know the loss finds the promotion under way",
            |it| {
                die(it, 0);
                it.until(130, |it| it.step() == Some(ChangeStep::Fencing));
                it.elect();
            },
            false,
        ),
    ];
    for (what, story, is_promoted) in cases {
        let mut bench = Bench::running(automatic(&[A, B]));
        let began = bench.now;
        story(&mut bench);
        bench.run((began + 119).saturating_sub(bench.now));
        assert_eq!(bench.ownership().owner, A, "{what}");
        bench.run(400);
        assert_eq!(
            (bench.ownership().owner == B, bench.has_audit("automatically")),
            (is_promoted, is_promoted),
            "{what}"
        );
    }
}

#[test]
fn a_former_owner_that_has_discarded_its_data_is_not_promoted() {
    let mut bench = Bench::running(automatic(&[A, B]));
    bench.host(A).reach = Reach::Down;
    bench.until(200, |it| it.runner() == Some(B) && it.ownership().is_recorded);
    bench.data(Discard(A)).unwrap();
    bench.host(A).reach = Reach::Up;
    let before = bench.state.clone();
    bench.tick();
    // The leader has not learned yet that the discard has finished.
    bench.state = before;
    bench.apply(Action::NodeRemoveForced { node: B }).unwrap();
    assert_eq!(bench.data(Promote(A)), Err(code::DATA_NO_COPY));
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
            let mut bench = Bench::running(automatic(&[A, B]));
            bench.host(A).reach = Reach::Down;
            if is_found_late {
                bench.until(200, |bench| bench.step() == Some(ChangeStep::Fencing));
            }
            fault(&mut bench.host(B).data);
            bench.run(400);
            assert_eq!((bench.ownership().owner, bench.step()), (A, None));
            let explained = bench.explain();
            let cause = "b can only be promoted manually, because it could not start";
            assert!(explained.iter().any(|(_, sentence)| sentence.contains(cause)), "{explained:?}");

            bench.host(B).data.uncopied_roots.clear();
            bench.host(B).data.start_obstacle = None;
            bench.until(200, |bench| bench.runner() == Some(B));
        }
    }
}

#[test]
fn manual_promotion_of_a_copy_with_a_missing_root_is_audited() {
    let mut bench = Bench::running(process(&[A, B]));
    lack_the_root(&mut bench.host(B).data);
    bench.host(A).reach = Reach::Down;
    bench.run(20);
    bench.data(Promote(B)).unwrap();
    bench.until(100, |bench| bench.runner() == Some(B));
    assert!(matches!(bench.ownership().origin, Origin::PromotedIncomplete(_)));
    assert!(bench.has_audit("lacks a mount or a directory"));
}
