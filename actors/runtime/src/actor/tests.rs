//! Tests of the guarantees that every actor has: ordering, limits, timers, replies and failure isolation.

use std::time::Duration;

use postroad_core::limits::{ACTOR_ASKS_MAX, ACTOR_TASKS_MAX, JOURNAL_CHECKPOINT_EVERY, MAILBOX_BATCH, PUBLISH_BURST};

use crate::{
    handle::{AskError, Handle, SendError},
    inspect::Status,
    mailbox::MailboxLimits,
    testing::probe::{Effect, TestBehavior, TestEvent, alive_tasks, one, pass_ms, rest},
};

const SECOND: Duration = Duration::from_secs(1);

fn log(handle: &Handle<TestBehavior, u64>) -> Vec<String> {
    handle.replay(handle.last_event()).unwrap().log
}

#[tokio::test(start_paused = true)]
async fn events_are_handled_in_order_and_published() {
    let (root, probe) = one(MailboxLimits::default()).await;
    for number in 1..=3 {
        probe.send(TestEvent::Add(number)).unwrap();
    }
    rest().await;
    assert_eq!(log(&probe), ["First", "Add(1)", "Add(2)", "Add(3)"]);
    // The burst arrived right after the first publication. Its result is published automatically within 100 ms.
    pass_ms(100).await;
    let view = root.registry().state("node/p").unwrap();
    assert_eq!(view.state["total"], 6);
    assert_eq!(view.stats["stubborn"], false);
    let actor = root.registry().view("node/p").unwrap();
    assert_eq!((actor.handled, actor.depth, actor.depth_max), (4, 0, 3));
    assert_eq!((actor.last_kind.as_deref(), actor.status), (Some("add"), Status::Alive));
    assert_eq!((actor.kind.as_str(), actor.supervisor.as_deref()), ("probe", Some("node")));
    assert_eq!(root.registry().view("node").unwrap().children, ["node/p"]);
}

#[tokio::test(start_paused = true)]
async fn idle_actor_publishes_a_burst_immediately_then_throttles() {
    let (root, probe) = one(MailboxLimits::default()).await;
    pass_ms(1_000).await;
    for _ in 0..=PUBLISH_BURST {
        probe.send(TestEvent::Add(1)).unwrap();
    }
    rest().await;
    let total = || root.registry().state("node/p").unwrap().state["total"].clone();
    assert_eq!(total(), PUBLISH_BURST);
    pass_ms(110).await;
    assert_eq!(total(), PUBLISH_BURST + 1);
}

#[tokio::test(start_paused = true)]
async fn full_mailbox_rejects_requests_but_accepts_states_and_results() {
    let (root, probe) = one(MailboxLimits { requests: 3, states: 2, reserved: 8 }).await;
    for number in 0..3 {
        probe.send(TestEvent::Add(number)).unwrap();
    }
    let error = probe.send(TestEvent::Add(9)).unwrap_err();
    assert_eq!(error.code(), "ACTOR_BUSY");
    assert_eq!(error, SendError::Busy { path: "node/p".into(), depth: 3 });
    // A `Latest` event replaces the queued one with the same key, and there is still space for a result.
    for (key, value) in [(1, 10), (2, 20), (1, 11)] {
        probe.send(TestEvent::Load { key, value }).unwrap();
    }
    probe.send(TestEvent::Result(100)).unwrap();
    rest().await;
    let expected = [
        "First",
        "Add(0)",
        "Add(1)",
        "Add(2)",
        "Load { key: 1, value: 11 }",
        "Load { key: 2, value: 20 }",
        "Result(100)",
    ];
    assert_eq!(log(&probe), expected);
    let view = root.registry().view("node/p").unwrap();
    assert_eq!((view.refused, view.replaced, view.restarts), (1, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn overflowing_the_reserved_mailbox_slots_fails_the_actor() {
    let (root, probe) = one(MailboxLimits { requests: 3, states: 2, reserved: 8 }).await;
    probe.send(TestEvent::Do(vec![Effect::SendSelf { times: 9 }])).unwrap();
    rest().await;
    let view = root.registry().view("node/p").unwrap();
    assert_eq!(view.restarts, 1);
    assert!(view.history[0].error.contains("8 pending timers and results"), "{}", view.history[0].error);
}

#[tokio::test(start_paused = true)]
async fn timers_fire_in_order_and_can_be_reset_or_cancelled() {
    let (_root, probe) = one(MailboxLimits::default()).await;
    let after = |ms, key, value| Effect::After { ms, key, value };
    probe.send(TestEvent::Do(vec![after(50, 1, 1), after(20, 2, 2), after(30, 1, 4), after(40, 3, 8)])).unwrap();
    probe.send(TestEvent::Do(vec![Effect::Cancel { key: 3 }])).unwrap();
    pass_ms(100).await;
    let timers: Vec<String> = log(&probe).into_iter().filter(|line| line.starts_with("Timer")).collect();
    assert_eq!(timers, ["Timer(2)", "Timer(4)"]);
}

#[tokio::test(start_paused = true)]
async fn timer_already_queued_in_the_mailbox_can_be_cancelled() {
    let (_root, probe) = one(MailboxLimits::default()).await;
    let after = |ms, key, value| Effect::After { ms, key, value };
    probe.send(TestEvent::Do(vec![after(0, 1, 1), after(0, 2, 2), after(0, 3, 3)])).unwrap();
    for _ in 0..MAILBOX_BATCH {
        probe.send(TestEvent::Add(0)).unwrap();
    }
    // The actor yields after a batch. By the time it handles this event, the timers have fired and are queued behind
    // it.
    probe.send(TestEvent::Do(vec![Effect::Cancel { key: 1 }, after(1_000, 2, 4)])).unwrap();
    pass_ms(10).await;
    let timers = |probe| log(probe).into_iter().filter(|line| line.starts_with("Timer")).collect::<Vec<_>>();
    assert_eq!(timers(&probe), ["Timer(3)"]);
    pass_ms(2_000).await;
    assert_eq!(timers(&probe), ["Timer(3)", "Timer(4)"]);
}

#[tokio::test(start_paused = true)]
async fn tasks_report_results_and_timeouts_and_a_task_panic_fails_the_actor() {
    let (root, probe) = one(MailboxLimits::default()).await;
    let work = |ms, value| Effect::Work { ms, value, within_ms: 100 };
    probe.send(TestEvent::Do(vec![work(50, 1), work(500, 2)])).unwrap();
    rest().await;
    assert_eq!(root.registry().view("node/p").unwrap().tasks, 2);
    pass_ms(1_000).await;
    assert_eq!(log(&probe)[2..], ["Result(1)", "Result(0)"]);
    assert_eq!(root.registry().view("node/p").unwrap().tasks, 0);
    probe.send(TestEvent::Do(vec![Effect::WorkThatPanics])).unwrap();
    rest().await;
    let view = root.registry().view("node/p").unwrap();
    assert_eq!(view.history[0].error, "one of its tasks failed: in a task");
    assert!(view.history[0].state_before.as_ref().unwrap().contains("Result(1)"), "{:?}", view.history[0]);
}

#[tokio::test(start_paused = true)]
async fn tasks_are_bounded() {
    let (_root, probe) = one(MailboxLimits::default()).await;
    for _ in 0..ACTOR_TASKS_MAX {
        probe.try_spawn_in_trace(std::future::pending()).unwrap();
    }
    assert_eq!(probe.try_spawn_in_trace(std::future::pending()).unwrap_err().code(), "ACTOR_TOO_MANY");
    // Other actors can drive the number of pending tasks, so excess tasks expire immediately and the actor keeps
    // running.
    probe.send(TestEvent::Do(vec![Effect::Work { ms: 1, value: 7, within_ms: 100 }])).unwrap();
    rest().await;
    assert_eq!(log(&probe).last().map(String::as_str), Some("Result(0)"));
}

#[tokio::test(start_paused = true)]
async fn ask_returns_a_reply_or_an_error() {
    let (root, probe) = one(MailboxLimits { requests: 2, states: 2, reserved: 8 }).await;
    probe.send(TestEvent::Add(7)).unwrap();
    assert_eq!(probe.ask(SECOND, TestEvent::Ask).await, Ok(7));

    let expired = probe.ask(SECOND, TestEvent::AskNever).await.unwrap_err();
    assert_eq!(expired, AskError::Timeout { path: "node/p".into(), within: SECOND });
    assert_eq!(root.registry().view("node/p").unwrap().askers, 0);

    // If the actor fails, the wait ends immediately. The next incarnation replies to later requests.
    let asked = probe.now();
    let (ended, ()) =
        tokio::join!(probe.ask(SECOND, TestEvent::AskNever), async { probe.send(TestEvent::Boom).unwrap() });
    assert_eq!(ended, Err(AskError::Ended { path: "node/p".into() }));
    assert!(probe.now().duration_since(asked) < SECOND);
    assert_eq!(probe.ask(SECOND, TestEvent::Ask).await.unwrap_err().code(), "ACTOR_DOWN");
    pass_ms(1_000).await;
    assert_eq!(probe.ask(SECOND, TestEvent::Ask).await, Ok(0));

    probe.send(TestEvent::Add(1)).unwrap();
    probe.send(TestEvent::Add(1)).unwrap();
    assert_eq!(probe.ask(SECOND, TestEvent::Ask).await.unwrap_err().code(), "ACTOR_BUSY");
}

#[tokio::test(start_paused = true)]
async fn pending_asks_are_bounded_and_freed_on_cancellation() {
    let (root, probe) = one(MailboxLimits::default()).await;
    let mut asking = tokio::task::JoinSet::new();
    for _ in 0..ACTOR_ASKS_MAX {
        let probe = probe.clone();
        asking.spawn(async move { probe.ask(SECOND, TestEvent::AskNever).await });
    }
    rest().await;
    assert_eq!(probe.ask(SECOND, TestEvent::Ask).await.unwrap_err().code(), "ACTOR_TOO_MANY");
    // A caller that stops waiting frees its slot.
    asking.shutdown().await;
    assert_eq!(root.registry().view("node/p").unwrap().askers, 0);
    assert_eq!(probe.ask(SECOND, TestEvent::Ask).await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn panic_in_a_turn_is_contained_and_recorded() {
    let (root, probe) = one(MailboxLimits::default()).await;
    probe.send(TestEvent::Add(5)).unwrap();
    probe.send(TestEvent::Boom).unwrap();
    probe.send(TestEvent::Add(1)).unwrap();
    probe.send(TestEvent::Load { key: 1, value: 30 }).unwrap();
    rest().await;

    // A dead actor can still be inspected: the state before the failure, the event, the error and the backoff.
    let view = root.registry().view("node/p").unwrap();
    assert_eq!(view.status, Status::Restarting);
    assert!(view.restart_in_ms.is_some_and(|ms| ms <= 100));
    assert_eq!(view.error.as_deref(), Some("on boom: boom at 3"));
    let restart = &view.history[0];
    assert_eq!((restart.event, restart.kind.as_deref()), (Some(3), Some("boom")));
    assert!(restart.state_before.as_ref().unwrap().contains("\"total\":5"));
    assert_eq!(root.registry().state("node/p").unwrap().state["total"], 5);
    let journal = root.registry().journal("node/p", 10).unwrap();
    assert_eq!(journal.last().unwrap().failure.as_deref(), Some("boom at 3"));
    assert_eq!(journal.iter().map(|entry| entry.sender.as_str()).collect::<Vec<_>>(), ["node/p", "outside", "outside"]);
    assert_eq!(probe.send(TestEvent::Add(1)).unwrap_err().code(), "ACTOR_DOWN");
    // Nobody resends a `Latest` event, so it is kept for the next incarnation. The request queued behind the failure is
    // lost.
    probe.send(TestEvent::Load { key: 2, value: 200 }).unwrap();
    pass_ms(500).await;
    assert_eq!(log(&probe), ["First", "Load { key: 1, value: 30 }", "Load { key: 2, value: 200 }"]);
    assert_eq!(root.registry().state_at("node/p", 2).unwrap().unwrap()["total"], 5);
    assert_eq!(root.registry().view("node/p").unwrap().status, Status::Alive);
}

#[tokio::test(start_paused = true)]
async fn published_state_records_its_turn_and_turns_record_their_duration() {
    let (root, probe) = one(MailboxLimits::default()).await;
    for number in 1..=100 {
        probe.send(TestEvent::Add(number)).unwrap();
    }
    pass_ms(500).await;
    let registry = root.registry();
    let path = "node/p";
    let published = registry.state(path).unwrap();
    // The first event is the actor's own start event.
    assert_eq!(published.after, Some(101));
    assert_eq!(registry.state_at(path, 101).unwrap().unwrap(), published.state);
    assert_ne!(
        registry.state_at(path, 100).unwrap().unwrap(),
        published.state,
        "the previous turn should have a different state"
    );
    let all_took = || registry.journal(path, 256).unwrap().iter().all(|event| event.took_ns.is_some());
    assert!(all_took(), "every turn should have a duration, including the last");
    probe.send(TestEvent::Boom).unwrap();
    rest().await;
    assert_eq!(registry.state(path).unwrap().after, Some(101), "the failed turn produced no state");
    pass_ms(500).await;
    assert_eq!(registry.state(path).unwrap().after, Some(103));
    let journal = registry.journal(path, 3).unwrap();
    let took: Vec<bool> = journal.iter().map(|event| event.took_ns.is_some()).collect();
    assert_eq!(took, [true, false, true], "{journal:?}");
}

#[tokio::test(start_paused = true)]
async fn panic_in_an_effect_is_contained() {
    let (root, probe) = one(MailboxLimits::default()).await;
    probe.send(TestEvent::Do(vec![Effect::Panic, Effect::SendSelf { times: 1 }])).unwrap();
    rest().await;
    let view = root.registry().view("node/p").unwrap();
    assert_eq!(view.history[0].error, "while applying the effects of do: in an effect");
    pass_ms(500).await;
    assert_eq!(log(&probe), ["First"]);
}

#[tokio::test(start_paused = true)]
async fn handles_of_an_old_incarnation_have_no_effect() {
    let (_root, probe) = one(MailboxLimits::default()).await;
    let old = Handle::<TestBehavior, u64>::bound(probe.entry().clone(), 1);
    old.send(TestEvent::Add(1)).unwrap();
    probe.send(TestEvent::Boom).unwrap();
    pass_ms(500).await;
    assert_eq!(old.send(TestEvent::Load { key: 1, value: 1 }).unwrap_err().code(), "ACTOR_STALE");
    old.set_timer(old.now(), 1, TestEvent::Timer(1));
    assert!(!old.is_up() && old.address().is_up());
    old.fail("too late".to_owned());
    old.stop();
    rest().await;
    assert_eq!(log(&probe), ["First"]);
}

#[tokio::test(start_paused = true)]
async fn tasks_and_timers_are_cancelled_when_the_actor_fails_or_stops() {
    let (mut root, probe) = one(MailboxLimits::default()).await;
    pass_ms(200).await;
    let before = alive_tasks();
    let work = vec![
        Effect::WorkForever,
        Effect::Work { ms: 50_000, value: 1, within_ms: 60_000 },
        Effect::After { ms: 50_000, key: 1, value: 1 },
    ];
    probe.send(TestEvent::Do(work.clone())).unwrap();
    pass_ms(200).await;
    assert_eq!(alive_tasks(), before + 3);
    probe.send(TestEvent::Boom).unwrap();
    pass_ms(1_000).await;
    assert_eq!(alive_tasks(), before);
    probe.send(TestEvent::Do(work)).unwrap();
    rest().await;
    root.stop().await;
    rest().await;
    assert_eq!(alive_tasks(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_journal_replays_the_live_state() {
    let (root, probe) = one(MailboxLimits::default()).await;
    for number in 0..1_000 {
        let event = if number % 7 == 0 { TestEvent::Do(vec![Effect::Draw]) } else { TestEvent::Add(number) };
        probe.send(event).unwrap();
    }
    rest().await;
    let total = probe.ask(SECOND, TestEvent::Ask).await.unwrap();
    assert_eq!(probe.replay(probe.last_event()).unwrap().total, total);
    let oldest = root.registry().journal("node/p", usize::MAX).unwrap()[0].number;
    assert!(oldest > 1 && 1_002 - oldest >= 2 * JOURNAL_CHECKPOINT_EVERY as u64);
    for number in oldest..=probe.last_event() {
        assert!(probe.replay(number).is_ok());
    }
    assert!(probe.replay(oldest - 2).is_err());
}
