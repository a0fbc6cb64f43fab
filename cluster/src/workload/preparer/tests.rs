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
        ..PreparationView::default()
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
fn success_outcome(job: &Job) -> Outcome {
    match job {
        Job::Engine => Outcome::Engine(EngineReport { version: "Docker".to_owned(), ..EngineReport::default() }),
        Job::Original { .. } => found(OriginalState::Running),
        Job::Revision { .. } | Job::CleanUp | Job::HoldVolumes | Job::Mirror { .. } => Outcome::Done,
    }
}

/// A preparer with a clock, in seconds. A job that gets no response keeps running.
#[derive(Default)]
struct Fixture {
    preparer: Preparer,
    view: WorkloadView,
    now: MonotonicTime,
    begun: Vec<(u64, Job, bool)>,
    waiting: Vec<(Job, bool)>,
}

impl Fixture {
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

    fn run(&mut self, until: u64, respond: impl Fn(&Job, bool) -> Option<Outcome>) -> &mut Self {
        let until = MonotonicTime(until * 1_000_000_000);
        loop {
            let answered = |(index, (job, pulls)): (usize, &(Job, bool))| Some((index, respond(job, *pulls)?));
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

    fn run_successfully(&mut self, until: u64) -> &mut Self {
        self.run(until, |job, _| Some(success_outcome(job)))
    }

    fn times(&self, job: &Job, pulls: bool) -> Vec<u64> {
        self.begun.iter().filter(|started| (&started.1, started.2) == (job, pulls)).map(|started| started.0).collect()
    }

    fn may_start(&self, revision: u32) -> bool {
        self.preparer.findings.may_start(&self.view, &web(), &replica(revision))
    }

    fn prepared(&self, revision: u32) -> &Prepared {
        &self.preparer.findings.preparations[&web()].revisions[&revision]
    }
}

/// An engine that has no images, and responds to pulls with `pull`.
fn missing_image(pull: Option<Outcome>) -> impl Fn(&Job, bool) -> Option<Outcome> {
    move |job, pulls| match job {
        Job::Revision { .. } if pulls => pull.clone(),
        Job::Revision { .. } => Some(Outcome::Lacking),
        _ => Some(success_outcome(job)),
    }
}

#[test]
fn a_standby_whose_image_was_pruned_is_not_ready_until_it_has_it_again() {
    let mut fixture = Fixture::default();
    assert!(!fixture.see(view(&[1], None)).may_start(1));
    assert!(fixture.run_successfully(70).may_start(1) && !fixture.may_start(2));
    assert!(!fixture.run(100, missing_image(None)).may_start(1));
    assert_eq!(fixture.prepared(1), &Prepared::Working);
    assert!(fixture.run_successfully(100).may_start(1));
    assert_eq!(
        (fixture.times(&revision(1), false), fixture.times(&revision(1), true)),
        (vec![0, 30, 60, 90], vec![90])
    );
}

#[test]
fn failed_pull_is_retried_with_backoff() {
    let refused = Outcome::Failed { reason: "denied".to_owned() };
    for (outcome, times) in [(delayed(), [0, 1, 3, 7, 15, 31, 61, 91]), (refused, [0, 1, 3, 7, 15, 31, 63, 127])] {
        let mut fixture = Fixture::default();
        fixture.see(view(&[1], None)).run(130, missing_image(Some(outcome)));
        assert_eq!(fixture.times(&revision(1), true)[..8], times);
        assert!(
            fixture.run(400, missing_image(None)).prepared(1).reason().is_some(),
            "the reason stays during a retry"
        );
        assert!(fixture.run_successfully(400).may_start(1));
    }
}

#[test]
fn restore_resets_the_backoff_after_a_failed_pull() {
    let refused = Outcome::Failed { reason: "no host has it".to_owned() };
    let mut fixture = Fixture::default();
    fixture.see(view(&[1], None)).run(130, missing_image(Some(refused)));
    assert!(!fixture.run_successfully(140).may_start(1));
    fixture.see(WorkloadView { restored: [(web(), Version(9))].into(), ..view(&[1], None) });
    assert!(fixture.run_successfully(140).may_start(1));
}

// AV-33, with `a_hung_engine_delays_an_update_and_fails_no_placement` and
// `standby_that_cannot_start_shows_the_reason_and_is_not_a_spare`.
#[test]
fn unavailable_engine_delays_jobs_without_failing_them() {
    let mut fixture = Fixture::default();
    fixture.see(view(&[1], None)).run_successfully(10).on(Event::EngineChanged).run(100, |_, _| Some(delayed()));
    assert!(!fixture.may_start(1) && fixture.preparer.findings.engine.problem.is_some());
    assert_eq!(fixture.times(&Job::Engine, false)[..7], [0, 10, 11, 13, 17, 25, 33]);
    assert_eq!((fixture.times(&revision(1), false), fixture.prepared(1)), (vec![0], &Prepared::Ready));
    assert!(fixture.run_successfully(105).may_start(1));
    assert_eq!(fixture.times(&revision(1), false), [0, 105]);
}

#[test]
fn slow_pulls_do_not_block_revisions_with_local_images() {
    let mut fixture = Fixture::default();
    fixture.see(view(&[1, 2, 3, 4, 5, 6], None));
    fixture
        .run(100, |job, pulls| if *job == revision(6) { Some(Outcome::Done) } else { missing_image(None)(job, pulls) });
    assert_eq!(fixture.waiting, [(revision(1), true), (revision(2), true)]);
    assert!(fixture.may_start(6));
    fixture.run_successfully(100);
    assert!((1..=6).all(|number| fixture.may_start(number)));
}

#[test]
fn cleanup_waits_for_a_snapshot_and_pulls_wait_for_cleanup() {
    let mut fixture = Fixture::default();
    assert_eq!(fixture.on(Event::EngineChanged).run_successfully(1_000).begun, []);
    fixture
        .see(view(&[1], None))
        .run_successfully(1_010)
        .see(view(&[1, 2], None))
        .run_successfully(1_020)
        .see(view(&[3], None));
    fixture.run(1_030, |job, pulls| missing_image(None)(job, pulls).filter(|_| *job != Job::CleanUp));
    assert_eq!((fixture.times(&Job::CleanUp, false), fixture.times(&revision(3), true)), (vec![1_000, 1_020], vec![]));
    assert_eq!(fixture.run_successfully(1_030).times(&revision(3), true), [1_030]);
}

fn view_with_volumes(volumes: &[&str]) -> WorkloadView {
    let volumes = volumes.iter().map(|volume| (*volume).to_owned()).collect();
    WorkloadView { volumes: [(ADDED, volumes)].into(), ..view(&[1], None) }
}

#[test]
fn volumes_are_held_immediately_on_change_and_released_with_the_last_claim() {
    let mut fixture = Fixture::default();
    fixture.see(view(&[1], None)).run_successfully(5).see(view_with_volumes(&["pg15"])).run_successfully(40);
    fixture
        .see(view_with_volumes(&["pg15", "pg17"]))
        .run_successfully(50)
        .on(Event::EngineChanged)
        .run_successfully(60);
    fixture.see(view(&[1], None)).run_successfully(200);
    assert_eq!(fixture.times(&Job::HoldVolumes, false), [5, 35, 40, 50]);
    assert_eq!(fixture.times(&Job::CleanUp, false), [0, 60]);
}

#[test]
fn failing_volume_holder_backs_off_and_does_not_delay_replicas() {
    let refusing = |job: &Job, _: bool| match job {
        Job::HoldVolumes => Some(Outcome::Failed { reason: "no sleep".to_owned() }),
        _ => Some(success_outcome(job)),
    };
    let mut fixture = Fixture::default();
    fixture.see(view_with_volumes(&["pg15"])).run(10, refusing).on(Event::EngineChanged).run(20, refusing);
    assert_eq!(fixture.times(&Job::HoldVolumes, false), [0, 1, 3, 7, 15]);
    assert!(fixture.may_start(1));
}

#[test]
fn recreated_workload_with_the_same_name_is_prepared_again() {
    let mut fixture = Fixture::default();
    let mut again = view(&[1], None);
    again.preparations.get_mut(&web()).unwrap().added = Version(9);
    fixture.see(view(&[1], None)).run_successfully(10);
    assert!(!fixture.preparer.findings.may_start(&again, &web(), &replica(1)));
    assert!(!fixture.see(again).may_start(1) && fixture.run_successfully(10).may_start(1));
}

#[test]
fn original_is_taken_over_once_the_host_is_ready_and_before_the_replica_starts() {
    let mut fixture = Fixture::default();
    fixture.see(view(&[1], Some(OriginalOrder::TakeOver))).run(10, missing_image(None));
    assert_eq!(fixture.times(&original(), false), [0_u64; 0]);
    fixture.run(12, |job, _| Some(if *job == original() { delayed() } else { success_outcome(job) }));
    assert!(!fixture.may_start(1), "the original's restart policy may still be enabled");
    assert_eq!(fixture.preparer.findings.originals[&web()].problem.as_deref(), Some("away"));
    assert!(fixture.run_successfully(13).may_start(1));
    assert!(fixture.see(view(&[1], Some(OriginalOrder::Keep))).may_start(1));
}

#[test]
fn an_original_is_given_back_once_and_nothing_starts_meanwhile() {
    let mut fixture = Fixture::default();
    fixture
        .see(view(&[1], Some(OriginalOrder::Keep)))
        .run(5, |job, _| (*job != original()).then(|| success_outcome(job)));
    fixture.see(view(&[1], Some(OriginalOrder::GiveBack { starts: true })));
    assert_eq!(fixture.times(&original(), false), [0], "two orders never run concurrently");
    fixture.waiting.clear();
    fixture.on(Event::Ended { job: original(), outcome: found(OriginalState::Running) });
    assert!(!fixture.may_start(1));
    let respond =
        |job: &Job, _| Some(if *job == original() { found(OriginalState::GivenBack) } else { success_outcome(job) });
    fixture.run(50, respond).on(Event::EngineChanged).run(100, respond);
    assert_eq!(fixture.times(&original(), false), [0, 5]);
}

#[test]
fn earlier_images_are_fetched_after_the_current_ones_and_retried_slowly() {
    let mirror = Job::Mirror { workload: web(), added: ADDED };
    let mut mirroring = view(&[2], None);
    mirroring.preparations.get_mut(&web()).unwrap().mirrored = [PinnedImage::default()].into();
    let mut fixture = Fixture::default();
    fixture.see(mirroring).run(10, |job, pulls| match job {
        Job::Revision { .. } | Job::Mirror { .. } => (!pulls).then_some(Outcome::Lacking),
        _ => Some(success_outcome(job)),
    });
    assert_eq!((fixture.times(&revision(2), true), fixture.times(&mirror, true)), (vec![0], vec![]));

    fixture.run(1_000, |job, pulls| match job {
        Job::Mirror { .. } => Some(if pulls { delayed() } else { Outcome::Lacking }),
        _ => Some(success_outcome(job)),
    });
    assert_eq!(fixture.times(&mirror, true), [10, 11, 13, 17, 25, 41, 73, 137, 265, 521, 821]);
    assert!(fixture.may_start(2));
}
