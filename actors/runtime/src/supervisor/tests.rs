//! Tests of supervision trees: start and stop order, restarts, escalation, crashes and determinism.

use std::{
    fmt::Write as _,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use postroad_core::{
    limits::{SUPERVISION_BACKOFF_MAX, SUPERVISION_RESTARTS_MAX, SUPERVISOR_STOP_WITHIN},
    supervision::{Exit, Restart},
};

use crate::{
    handle::Handle,
    inspect::Status,
    locks::lock,
    registry::RuntimeContext,
    supervisor::{ActorTree, AddError, ChildSpec, SupervisorHandle},
    testing::probe::{Effect, TestBehavior, TestEvent, TestHandler, alive_tasks, context, pass_ms, probe, rest},
};

type Notes = Arc<Mutex<Vec<String>>>;

/// A probe that records when each of its incarnations is created and dropped.
fn noted(id: &'static str, restart: Restart, notes: &Notes) -> ChildSpec {
    let notes = notes.clone();
    ChildSpec::actor(id, restart, move |_| {
        lock(&notes).push(format!("+{id}"));
        Ok((TestBehavior::default(), RecordingHandler { id, notes: notes.clone(), inner: TestHandler::default() }))
    })
}

struct RecordingHandler {
    id: &'static str,
    notes: Notes,
    inner: TestHandler,
}

impl crate::actor::EffectHandler<TestBehavior> for RecordingHandler {
    type Reply = u64;

    fn handle_effect(&mut self, effect: Effect, me: &Handle<TestBehavior, u64>) {
        self.inner.handle_effect(effect, me);
    }
}

impl Drop for RecordingHandler {
    fn drop(&mut self) {
        lock(&self.notes).push(format!("-{}", self.id));
    }
}

fn take(notes: &Notes) -> String {
    std::mem::take(&mut *lock(notes)).join(" ")
}

async fn tree(context: RuntimeContext, children: Vec<ChildSpec>) -> (ActorTree, Arc<Mutex<Option<String>>>) {
    let failure = Arc::new(Mutex::new(None));
    let reported = failure.clone();
    let root =
        ActorTree::start(context, "node", |_| children, move |reason| *lock(&reported) = Some(reason)).await.unwrap();
    rest().await;
    (root, failure)
}

fn find(root: &ActorTree, path: &str) -> Handle<TestBehavior, u64> {
    root.registry().find(path).unwrap()
}

fn paths(root: &ActorTree) -> Vec<String> {
    root.registry().inspect().into_iter().map(|actor| actor.path).collect()
}

#[tokio::test(start_paused = true)]
async fn a_tree_starts_in_order_and_stops_in_reverse() {
    let notes = Notes::default();
    let inner = notes.clone();
    let middle = ChildSpec::supervisor("middle", Restart::Permanent, move |_| {
        vec![noted("y", Restart::Permanent, &inner), noted("x", Restart::Permanent, &inner)]
    });
    let children = vec![noted("z", Restart::Permanent, &notes), middle, noted("a", Restart::Permanent, &notes)];
    let (mut root, failure) = tree(context(1), children).await;
    assert_eq!(paths(&root), ["node", "node/a", "node/middle", "node/middle/x", "node/middle/y", "node/z"]);
    assert_eq!(root.registry().view("node").unwrap().children, ["node/z", "node/middle", "node/a"]);
    assert_eq!(take(&notes), "+z +y +x +a");
    assert_eq!(root.stop().await, Exit::Normal);
    assert_eq!(take(&notes), "-a -x -y -z");
    rest().await;
    assert_eq!((alive_tasks(), paths(&root).len()), (0, 0));
    assert_eq!(*lock(&failure), None);
}

#[tokio::test(start_paused = true)]
async fn children_can_be_added_and_removed_at_run_time() {
    let (root, _) = tree(context(1), vec![probe("a", Restart::Permanent)]).await;
    let supervisor = SupervisorHandle::find(root.registry(), "node").unwrap();
    let handle = supervisor
        .add_actor("b", Restart::Transient, |_| Ok((TestBehavior::default(), TestHandler::default())))
        .unwrap();
    // A `Latest` event that is sent before the actor starts is queued.
    handle.send(TestEvent::Load { key: 1, value: 5 }).unwrap();
    assert_eq!(supervisor.add(probe("b", Restart::Permanent)), Err(AddError::Taken { path: "node/b".into() }));
    assert_eq!(supervisor.add(probe("b/c", Restart::Permanent)).unwrap_err().code(), "CHILD_BAD_ID");
    assert_eq!(supervisor.add(probe("", Restart::Permanent)).unwrap_err().code(), "CHILD_BAD_ID");
    rest().await;
    assert_eq!(handle.ask(Duration::from_secs(1), TestEvent::Ask).await, Ok(5));
    assert_eq!(supervisor.children(), ["a", "b"]);

    supervisor.remove("b").unwrap();
    supervisor.remove("nobody").unwrap();
    rest().await;
    assert_eq!((supervisor.children(), paths(&root)), (vec!["a".to_owned()], vec!["node".into(), "node/a".into()]));
    assert!(!handle.is_up());
    supervisor.add(probe("b", Restart::Temporary)).unwrap();
    rest().await;
    // A child that stops normally is removed completely. A failed child can still be inspected for a while.
    find(&root, "node/b").send(TestEvent::Do(vec![Effect::Stop])).unwrap();
    rest().await;
    assert_eq!(paths(&root), ["node", "node/a"]);
    supervisor.add(probe("c", Restart::Temporary)).unwrap();
    rest().await;
    find(&root, "node/c").send(TestEvent::Boom).unwrap();
    rest().await;
    assert_eq!(supervisor.children(), ["a"]);
    let view = root.registry().view("node/c").unwrap();
    assert_eq!((view.status, view.error.as_deref()), (Status::Failed, Some("on boom: boom at 2")));
    assert_eq!(root.registry().view("node").unwrap().children, ["node/a"]);
}

#[tokio::test(start_paused = true)]
async fn children_added_at_run_time_survive_their_supervisors_restart() {
    let middle = || ChildSpec::supervisor("middle", Restart::Permanent, |_| vec![probe("first", Restart::Permanent)]);
    let (root, failure) = tree(context(1), vec![middle()]).await;
    let supervisor = SupervisorHandle::find(root.registry(), "node/middle").unwrap();
    supervisor.add(probe("added", Restart::Permanent)).unwrap();
    rest().await;
    let added = find(&root, "node/middle/added");
    // Once the restart limit is exceeded, the supervisor fails and its parent restarts it.
    for _ in 0..=SUPERVISION_RESTARTS_MAX {
        while added.send(TestEvent::Boom).is_err() {
            pass_ms(10).await;
        }
        rest().await;
    }
    pass_ms(1_000).await;
    let view = root.registry().view("node/middle").unwrap();
    assert_eq!((view.status, view.restarts), (Status::Alive, 1));
    assert!(view.history[0].error.contains("gave up after 5 restarts in 60 s: added failed again"));
    assert_eq!(supervisor.children(), ["first", "added"]);
    assert_eq!(added.ask(Duration::from_secs(1), TestEvent::Ask).await, Ok(0));
    assert_eq!(find(&root, "node/middle/first").ask(Duration::from_secs(1), TestEvent::Ask).await, Ok(0));
    assert_eq!(*lock(&failure), None);
}

#[tokio::test(start_paused = true)]
async fn root_reports_failure_after_exceeding_the_restart_limit() {
    let notes = Notes::default();
    let children = vec![noted("a", Restart::Permanent, &notes), noted("b", Restart::Permanent, &notes)];
    let (mut root, failure) = tree(context(1), children).await;
    let mut backoffs = Vec::new();
    for _ in 0..=SUPERVISION_RESTARTS_MAX {
        let b = find(&root, "node/b");
        while b.send(TestEvent::Boom).is_err() {
            pass_ms(10).await;
        }
        rest().await;
        backoffs.extend(root.registry().view("node/b").unwrap().restart_in_ms);
    }
    rest().await;
    let reason = lock(&failure).clone().unwrap();
    assert_eq!(reason, "gave up after 5 restarts in 60 s: b failed again: on boom: boom at 1");
    assert_eq!(root.ended().await, Exit::Failed(reason));
    assert_eq!(alive_tasks(), 0);
    assert!(take(&notes).ends_with("+b -b -a"));
    // Each backoff is at least half of the previous one, and none exceeds the maximum.
    assert!(backoffs.windows(2).all(|pair| pair[1] >= pair[0] / 2) && backoffs.last() > backoffs.first());
    assert!(backoffs.iter().all(|ms| u128::from(*ms) <= SUPERVISION_BACKOFF_MAX.as_millis()));
    // The restart history is still available.
    assert_eq!(root.registry().view("node/b").unwrap().history.len(), SUPERVISION_RESTARTS_MAX);
}

#[tokio::test(start_paused = true)]
async fn rest_for_one_also_restarts_later_children() {
    let notes = Notes::default();
    let child = |id| noted(id, Restart::Permanent, &notes);
    let (root, _) = tree(context(1), vec![child("a"), child("b").rest_for_one(), child("c"), child("d")]).await;
    take(&notes);
    find(&root, "node/b").send(TestEvent::Boom).unwrap();
    pass_ms(1_000).await;
    assert_eq!(take(&notes), "-b -d -c +b +c +d");
    find(&root, "node/c").send(TestEvent::Boom).unwrap();
    pass_ms(1_000).await;
    assert_eq!(take(&notes), "-c +c");
}

#[tokio::test(start_paused = true)]
async fn factory_error_or_panic_counts_as_a_child_failure() {
    let tries = Arc::new(AtomicUsize::new(0));
    let counted = tries.clone();
    let flaky = ChildSpec::actor("flaky", Restart::Permanent, move |_| match counted.fetch_add(1, Ordering::SeqCst) {
        0 => Err("no port".to_owned()),
        1 => panic!("no luck"),
        _ => Ok((TestBehavior::default(), TestHandler::default())),
    });
    let (root, _) = tree(context(1), vec![flaky, probe("after", Restart::Permanent)]).await;
    // A child that cannot start does not block the others.
    assert_eq!(root.registry().view("node/after").unwrap().status, Status::Alive);
    pass_ms(2_000).await;
    let view = root.registry().view("node/flaky").unwrap();
    assert_eq!((view.status, view.restarts), (Status::Alive, 2));
    let errors: Vec<&str> = view.history.iter().map(|restart| restart.error.as_str()).collect();
    assert_eq!(errors, ["no port", "while creating it: no luck"]);
}

#[tokio::test(start_paused = true)]
async fn a_child_that_does_not_stop_is_killed() {
    let life = Arc::new(());
    let held = life.clone();
    let stubborn = ChildSpec::actor("stubborn", Restart::Permanent, move |_| {
        Ok((
            TestBehavior::default(),
            TestHandler { stubborn: true, life: Some(held.clone()), ..TestHandler::default() },
        ))
    })
    .stop_within(Duration::from_secs(2));
    let (mut root, _) = tree(context(1), vec![stubborn]).await;
    assert_eq!(Arc::strong_count(&life), 3);
    let handle = find(&root, "node/stubborn");
    let asked = tokio::time::Instant::now();
    let exit = root.stop().await;
    assert_eq!(exit, Exit::Normal);
    assert!((Duration::from_secs(2)..SUPERVISOR_STOP_WITHIN).contains(&asked.elapsed()));
    // The actor received the stop event and ignored it.
    assert_eq!(handle.replay(handle.last_event()).unwrap().log, ["First", "Bye"]);
    rest().await;
    assert_eq!((alive_tasks(), Arc::strong_count(&life)), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn crash_stops_all_actors_immediately() {
    let (mut root, failure) =
        tree(context(1), vec![probe("a", Restart::Permanent), probe("b", Restart::Permanent)]).await;
    let a = find(&root, "node/a");
    let b = find(&root, "node/b");
    b.send(TestEvent::Do(vec![Effect::WorkForever, Effect::After { ms: 10, key: 1, value: 1 }])).unwrap();
    rest().await;
    // The crash happens between two effects of an actor, and the remaining effects are not performed.
    let crash = vec![Effect::Tell { path: "node/b".into(), value: 1 }, Effect::Crash, Effect::Panic];
    a.send(TestEvent::Do(crash)).unwrap();
    a.send(TestEvent::Add(1)).unwrap();
    let asking = {
        let b = b.clone();
        tokio::spawn(async move { b.ask(Duration::from_secs(9), TestEvent::AskNever).await })
    };
    pass_ms(1_000).await;
    assert_eq!(asking.await.unwrap().unwrap_err().code(), "ACTOR_DOWN");
    assert_eq!((a.last_event(), b.last_event()), (2, 2));
    assert_eq!(root.ended().await, Exit::Killed);
    assert_eq!((alive_tasks(), lock(&failure).clone()), (0, None));
    assert_eq!(b.send(TestEvent::Load { key: 1, value: 1 }).unwrap_err().code(), "ACTOR_DOWN");
    assert_eq!(b.try_spawn_in_trace(async {}).unwrap_err().code(), "ACTOR_DOWN");
    assert!(SupervisorHandle::find(root.registry(), "node").unwrap().add(probe("c", Restart::Permanent)).is_err());
    let statuses: Vec<Status> = root.registry().inspect().into_iter().map(|actor| actor.status).collect();
    assert_eq!(statuses, [Status::Killed; 3]);
    assert!(root.registry().state("node/a").is_some());
    // Nothing can start on this node any more.
    assert!(ActorTree::start(root.context().clone(), "again", |_| Vec::new(), |_| {}).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn stopped_or_crashed_tree_leaks_no_memory() {
    for crash in [false, true] {
        let life = Arc::new(());
        let held = life.clone();
        let context = context(1);
        // A factory that owns the context could keep the registry alive through a reference cycle.
        let owned = context.clone();
        let child = ChildSpec::actor("a", Restart::Permanent, move |_| {
            let _ = &owned;
            Ok((TestBehavior::default(), TestHandler { life: Some(held.clone()), ..TestHandler::default() }))
        });
        let (mut root, _) = tree(context, vec![child]).await;
        if crash {
            root.crash();
        } else {
            root.stop().await;
        }
        rest().await;
        drop(root);
        assert_eq!(Arc::strong_count(&life), 1, "crash: {crash}");
    }
}

/// Runs a random scenario from `seed` and returns everything that was observable.
fn scenario(seed: u64) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let context = context(seed);
        let entropy = context.entropy.clone();
        let workers = ChildSpec::supervisor("workers", Restart::Permanent, |_| {
            (0..8).map(|number| probe(&format!("w{number}"), Restart::Permanent)).collect()
        });
        let (root, failure) = tree(context, vec![probe("a", Restart::Permanent).rest_for_one(), workers]).await;
        let mut trace = String::new();
        for step in 0..400 {
            let random = entropy.next_u64();
            let path = if random % 9 == 8 { "node/a".to_owned() } else { format!("node/workers/w{}", random % 9) };
            let other = format!("node/workers/w{}", (random >> 16) % 8);
            let event = match (random >> 8) % 90 {
                0 => TestEvent::Boom,
                1 => TestEvent::Do(vec![Effect::WorkThatPanics]),
                2..=9 | 50..=80 => {
                    TestEvent::Do(vec![Effect::Draw, Effect::After { ms: random % 50, key: random % 3, value: step }])
                }
                10..=14 => TestEvent::Do(vec![Effect::Work { ms: random % 70, value: step, within_ms: 40 }]),
                15..=19 => TestEvent::Load { key: random % 4, value: step },
                20..=24 if find(&root, &other).is_up() => {
                    TestEvent::Do(vec![Effect::Tell { path: other, value: step }])
                }
                _ => TestEvent::Add(step),
            };
            let sent = find(&root, &path).send(event);
            writeln!(trace, "{path} {sent:?}").unwrap();
            pass_ms(random >> 40 & 63).await;
        }
        for actor in root.registry().inspect() {
            let journal = root.registry().journal(&actor.path, usize::MAX);
            let state = root.registry().state(&actor.path);
            trace.push_str(&serde_json::to_string(&(actor, journal, state)).unwrap());
        }
        write!(trace, "{:?}", lock(&failure)).unwrap();
        trace
    })
}

#[test]
fn runs_are_deterministic_per_seed() {
    for seed in 1..=5 {
        let first = scenario(seed);
        assert!(first.contains("boom") && first.contains("\"restarts\":1"), "the scenario caused no panic or restart");
        assert_eq!(first, scenario(seed), "seed {seed}");
    }
    assert_ne!(scenario(1), scenario(2));
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_actors_start_and_stop() {
    const MANY: usize = 10_000;
    let children = (0..MANY).map(|number| probe(&format!("p{number}"), Restart::Permanent)).collect();
    let (mut root, _) = tree(context(1), children).await;
    pass_ms(1_000).await;
    let alive = root.registry().inspect().iter().filter(|actor| actor.status == Status::Alive).count();
    assert_eq!(alive, MANY + 1);
    for number in 0..MANY {
        find(&root, &format!("node/p{number}")).send(TestEvent::Add(1)).unwrap();
    }
    pass_ms(1_000).await;
    let handled: u64 = root.registry().inspect().iter().filter(|actor| actor.kind == "probe").map(|a| a.handled).sum();
    assert_eq!(handled, 2 * MANY as u64);
    assert_eq!(root.stop().await, Exit::Normal);
    rest().await;
    assert_eq!((alive_tasks(), paths(&root).len()), (0, 0));
}
