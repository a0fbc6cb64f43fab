//! Tests of the preparer, using a fake engine whose responses each test controls.

use super::*;
use crate::{
    id::Version,
    workload::{
        container::{
            ContainerSpec, PinnedImage,
            original::{Original, OriginalView},
            preparation::PreparationView,
        },
        record::ProgramSpec,
    },
};

const ADDED: Version = Version(3);

fn web() -> Name {
    "web".parse().unwrap()
}

fn replica(revision: u32) -> ReplicaView {
    let program = ProgramSpec { containers: Some(ContainerSpec::default()), ..ProgramSpec::default() };
    ReplicaView { program, revision, ..ReplicaView::default() }
}

fn view(revisions: &[u32], order: Option<OriginalOrder>) -> WorkloadView {
    let image = |number: &u32| PinnedImage { digest: number.to_string(), ..PinnedImage::default() };
    let preparation = PreparationView {
        added: ADDED,
        revisions: revisions.iter().map(|number| (*number, replica(*number).program)).collect(),
        images: revisions.iter().map(image).collect(),
    };
    let original = Original { node: crate::id::NodeId(1), name: "web".to_owned(), containers: Vec::new() };
    let originals = order.map(|order| (web(), OriginalView { added: ADDED, original, order })).into_iter().collect();
    WorkloadView { preparations: [(web(), preparation)].into(), originals, ..WorkloadView::default() }
}

fn revision(number: u32) -> Job {
    Job::Revision { workload: web(), added: ADDED, number }
}

fn original() -> Job {
    Job::Original { workload: web(), added: ADDED }
}

fn delayed() -> Outcome {
    Outcome::Delayed { reason: "away".to_owned() }
}

fn found(state: OriginalState) -> Outcome {
    Outcome::Original(OriginalReport { added: ADDED, state, problem: None })
}

/// The response of an engine that has everything.
fn well(job: &Job) -> Outcome {
    match job {
        Job::Engine => Outcome::Engine(EngineReport { version: "Docker".to_owned(), ..EngineReport::default() }),
        Job::Original { .. } => found(OriginalState::Running),
        Job::Revision { .. } | Job::CleanUp | Job::HoldVolumes => Outcome::Done,
    }
}

/// A preparer with a clock, in seconds. A job that gets no response keeps running.
#[derive(Default)]
struct Bench {
    preparer: Preparer,
    view: WorkloadView,
    now: MonotonicTime,
    begun: Vec<(u64, Job, bool)>,
    waiting: Vec<(Job, bool)>,
}

impl Bench {
    fn on(&mut self, event: Event) -> &mut Self {
        let mut effects = Vec::new();
        self.preparer.on(Turn { now: self.now, ..Turn::default() }, event, &mut effects);
        for effect in effects {
            if let Effect::Begin { job, may_pull } = effect {
                self.begun.push((self.now.0 / 1_000_000_000, job.clone(), may_pull));
                self.waiting.push((job, may_pull));
            }
        }
        self
    }

    fn see(&mut self, view: WorkloadView) -> &mut Self {
        let duties = Box::new(Duties::of(&view, true));
        self.view = view;
        self.on(Event::Changed { duties })
    }

    fn run(&mut self, until: u64, answer: impl Fn(&Job, bool) -> Option<Outcome>) -> &mut Self {
        let until = MonotonicTime(until * 1_000_000_000);
        loop {
            let answered = |(index, (job, pulls)): (usize, &(Job, bool))| Some((index, answer(job, *pulls)?));
            if let Some((index, outcome)) = self.waiting.iter().enumerate().find_map(answered) {
                let (job, _) = self.waiting.remove(index);
                self.on(Event::Ended { job, outcome });
            } else if let Some(at) = self.preparer.wakes_at.filter(|at| *at <= until) {
                self.now = at;
                self.on(Event::Timer);
            } else {
                self.now = until;
                return self;
            }
        }
    }

    fn run_well(&mut self, until: u64) -> &mut Self {
        self.run(until, |job, _| Some(well(job)))
    }

    fn times(&self, job: &Job, pulls: bool) -> Vec<u64> {
        self.begun.iter().filter(|it| (&it.1, it.2) == (job, pulls)).map(|it| it.0).collect()
    }

    fn may_start(&self, revision: u32) -> bool {
        self.preparer.findings.may_start(&self.view, &web(), &replica(revision))
    }

    fn prepared(&self, revision: u32) -> &Prepared {
        &self.preparer.findings.preparations[&web()].revisions[&revision]
    }
}

/// An engine that has no images, and responds to pulls with `pull`.
fn lacking(pull: Option<Outcome>) -> impl Fn(&Job, bool) -> Option<Outcome> {
    move |job, pulls| match job {
        Job::Revision { .. } if pulls => pull.clone(),
        Job::Revision { .. } => Some(Outcome::Lacking),
        _ => Some(well(job)),
    }
}

#[test]
fn a_standby_whose_image_was_pruned_is_not_ready_until_it_has_it_again() {
    let mut bench = Bench::default();
    assert!(!bench.see(view(&[1], None)).may_start(1));
    assert!(bench.run_well(70).may_start(1) && !bench.may_start(2));
    assert!(!bench.run(100, lacking(None)).may_start(1));
    assert_eq!(bench.prepared(1), &Prepared::Working);
    assert!(bench.run_well(100).may_start(1));
    assert_eq!((bench.times(&revision(1), false), bench.times(&revision(1), true)), (vec![0, 30, 60, 90], vec![90]));
}

#[test]
fn failed_pull_is_retried_with_backoff() {
    let refused = Outcome::Failed { reason: "denied".to_owned() };
    for (outcome, times) in [(delayed(), [0, 1, 3, 7, 15, 31, 61, 91]), (refused, [0, 1, 3, 7, 15, 31, 63, 127])] {
        let mut bench = Bench::default();
        bench.see(view(&[1], None)).run(130, lacking(Some(outcome)));
        assert_eq!(bench.times(&revision(1), true)[..8], times);
        assert!(bench.run(400, lacking(None)).prepared(1).reason().is_some(), "the reason stays during a retry");
        assert!(bench.run_well(400).may_start(1));
    }
}

#[test]
fn restore_resets_the_backoff_after_a_failed_pull() {
    let refused = Outcome::Failed { reason: "no host has it".to_owned() };
    let mut bench = Bench::default();
    bench.see(view(&[1], None)).run(130, lacking(Some(refused)));
    assert!(!bench.run_well(140).may_start(1));
    bench.see(WorkloadView { restored: [(web(), Version(9))].into(), ..view(&[1], None) });
    assert!(bench.run_well(140).may_start(1));
}

// AV-33, with `a_hung_engine_delays_an_update_and_fails_no_placement` and
// `standby_that_cannot_start_shows_the_reason_and_is_not_a_spare`.
#[test]
fn unavailable_engine_delays_jobs_without_failing_them() {
    let mut bench = Bench::default();
    bench.see(view(&[1], None)).run_well(10).on(Event::EngineChanged).run(100, |_, _| Some(delayed()));
    assert!(!bench.may_start(1) && bench.preparer.findings.engine.problem.is_some());
    assert_eq!(bench.times(&Job::Engine, false)[..7], [0, 10, 11, 13, 17, 25, 33]);
    assert_eq!((bench.times(&revision(1), false), bench.prepared(1)), (vec![0], &Prepared::Ready));
    assert!(bench.run_well(105).may_start(1));
    assert_eq!(bench.times(&revision(1), false), [0, 105]);
}

#[test]
fn slow_pulls_do_not_block_revisions_with_local_images() {
    let mut bench = Bench::default();
    bench.see(view(&[1, 2, 3, 4, 5, 6], None));
    bench.run(100, |job, pulls| if *job == revision(6) { Some(Outcome::Done) } else { lacking(None)(job, pulls) });
    assert_eq!(bench.waiting, [(revision(1), true), (revision(2), true)]);
    assert!(bench.may_start(6));
    bench.run_well(100);
    assert!((1..=6).all(|number| bench.may_start(number)));
}

#[test]
fn cleanup_waits_for_a_snapshot_and_pulls_wait_for_cleanup() {
    let mut bench = Bench::default();
    assert_eq!(bench.on(Event::EngineChanged).run_well(1_000).begun, []);
    bench.see(view(&[1], None)).run_well(1_010).see(view(&[1, 2], None)).run_well(1_020).see(view(&[3], None));
    bench.run(1_030, |job, pulls| lacking(None)(job, pulls).filter(|_| *job != Job::CleanUp));
    assert_eq!((bench.times(&Job::CleanUp, false), bench.times(&revision(3), true)), (vec![1_000, 1_020], vec![]));
    assert_eq!(bench.run_well(1_030).times(&revision(3), true), [1_030]);
}

fn view_with_volumes(volumes: &[&str]) -> WorkloadView {
    let volumes = volumes.iter().map(|volume| (*volume).to_owned()).collect();
    WorkloadView { volumes: [(ADDED, volumes)].into(), ..view(&[1], None) }
}

#[test]
fn volumes_are_held_immediately_on_change_and_released_with_the_last_claim() {
    let mut bench = Bench::default();
    bench.see(view(&[1], None)).run_well(5).see(view_with_volumes(&["pg15"])).run_well(40);
    bench.see(view_with_volumes(&["pg15", "pg17"])).run_well(50).on(Event::EngineChanged).run_well(60);
    bench.see(view(&[1], None)).run_well(200);
    assert_eq!(bench.times(&Job::HoldVolumes, false), [5, 35, 40, 50]);
    assert_eq!(bench.times(&Job::CleanUp, false), [0, 60]);
}

#[test]
fn failing_volume_holder_backs_off_and_does_not_delay_replicas() {
    let refusing = |job: &Job, _: bool| match job {
        Job::HoldVolumes => Some(Outcome::Failed { reason: "no sleep".to_owned() }),
        _ => Some(well(job)),
    };
    let mut bench = Bench::default();
    bench.see(view_with_volumes(&["pg15"])).run(10, refusing).on(Event::EngineChanged).run(20, refusing);
    assert_eq!(bench.times(&Job::HoldVolumes, false), [0, 1, 3, 7, 15]);
    assert!(bench.may_start(1));
}

#[test]
fn recreated_workload_with_the_same_name_is_prepared_again() {
    let (mut bench, mut again) = (Bench::default(), view(&[1], None));
    again.preparations.get_mut(&web()).unwrap().added = Version(9);
    bench.see(view(&[1], None)).run_well(10);
    assert!(!bench.preparer.findings.may_start(&again, &web(), &replica(1)));
    assert!(!bench.see(again).may_start(1) && bench.run_well(10).may_start(1));
}

#[test]
fn original_is_taken_over_once_the_host_is_ready_and_before_the_replica_starts() {
    let mut bench = Bench::default();
    bench.see(view(&[1], Some(OriginalOrder::TakeOver))).run(10, lacking(None));
    assert_eq!(bench.times(&original(), false), [0_u64; 0]);
    bench.run(12, |job, _| Some(if *job == original() { delayed() } else { well(job) }));
    assert!(!bench.may_start(1), "its restart policy may still be on");
    assert_eq!(bench.preparer.findings.originals[&web()].problem.as_deref(), Some("away"));
    assert!(bench.run_well(13).may_start(1));
    assert!(bench.see(view(&[1], Some(OriginalOrder::Keep))).may_start(1));
}

#[test]
fn an_original_is_given_back_once_and_nothing_starts_meanwhile() {
    let mut bench = Bench::default();
    bench.see(view(&[1], Some(OriginalOrder::Keep))).run(5, |job, _| (*job != original()).then(|| well(job)));
    bench.see(view(&[1], Some(OriginalOrder::GiveBack { starts: true })));
    assert_eq!(bench.times(&original(), false), [0], "two orders are never carried out at once");
    bench.waiting.clear();
    bench.on(Event::Ended { job: original(), outcome: found(OriginalState::Running) });
    assert!(!bench.may_start(1));
    let answer = |job: &Job, _| Some(if *job == original() { found(OriginalState::GivenBack) } else { well(job) });
    bench.run(50, answer).on(Event::EngineChanged).run(100, answer);
    assert_eq!(bench.times(&original(), false), [0, 5]);
}
