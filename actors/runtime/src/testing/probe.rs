//! A scriptable test actor (the probe) that performs the effects listed in an event, and helpers for using it.

use std::{sync::Arc, time::Duration};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Event, ReplyId, Turn},
    supervision::Restart,
};
use serde::{Deserialize, Serialize};

use super::{TestClock, TestEntropy};
use crate::{
    actor::EffectHandler,
    handle::Handle,
    mailbox::MailboxLimits,
    registry::RuntimeContext,
    supervisor::{ActorTree, ChildSpec},
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TestBehavior {
    pub(crate) log: Vec<String>,
    pub(crate) total: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TestEvent {
    First,
    Add(u64),
    Load { key: u64, value: u64 },
    Ask(ReplyId),
    AskNever(ReplyId),
    Do(Vec<Effect>),
    Timer(u64),
    Result(u64),
    Boom,
    Bye,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Effect {
    Reply { id: ReplyId, value: u64 },
    After { ms: u64, key: u64, value: u64 },
    Cancel { key: u64 },
    Work { ms: u64, value: u64, within_ms: u64 },
    WorkForever,
    WorkThatPanics,
    SendSelf { times: u64 },
    Tell { path: String, value: u64 },
    Crash,
    Panic,
    Stop,
    Draw,
}

impl Event for TestEvent {
    fn kind(&self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Add(_) => "add",
            Self::Load { .. } => "load",
            Self::Ask(_) | Self::AskNever(_) => "ask",
            Self::Do(_) => "do",
            Self::Timer(_) => "timer",
            Self::Result(_) => "result",
            Self::Boom => "boom",
            Self::Bye => "bye",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Load { key, .. } => DeliveryClass::Latest { key: *key },
            Self::First | Self::Timer(_) | Self::Result(_) | Self::Bye => DeliveryClass::Internal,
            _ => DeliveryClass::Request,
        }
    }
}

impl Behavior for TestBehavior {
    const NAME: &'static str = "probe";
    type Event = TestEvent;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: TestEvent, effects: &mut Vec<Effect>) {
        self.log.push(format!("{event:?}"));
        if self.log.len() > 50 {
            self.log.remove(0);
        }
        match event {
            TestEvent::First | TestEvent::AskNever(_) => {}
            TestEvent::Add(value)
            | TestEvent::Load { value, .. }
            | TestEvent::Timer(value)
            | TestEvent::Result(value) => {
                self.total += value;
            }
            TestEvent::Ask(id) => effects.push(Effect::Reply { id, value: self.total }),
            TestEvent::Do(asked) => {
                for effect in asked {
                    if effect == Effect::Draw {
                        self.total += turn.random_below(1, 1_000);
                    }
                    effects.push(effect);
                }
            }
            TestEvent::Boom => {
                // Changes made by a failing turn must never become visible.
                self.total = u64::MAX;
                panic!("boom at {:?}", self.log.len());
            }
            TestEvent::Bye => effects.push(Effect::Stop),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct TestHandler {
    pub(crate) limits: MailboxLimits,
    /// If set, the actor asks for a stop event but then does not stop.
    pub(crate) stubborn: bool,
    /// Dropped with the incarnation.
    pub(crate) life: Option<Arc<()>>,
}

impl EffectHandler<TestBehavior> for TestHandler {
    type Reply = u64;

    fn handle_effect(&mut self, effect: Effect, me: &Handle<TestBehavior, u64>) {
        let duration = Duration::from_millis;
        match effect {
            Effect::Reply { id, value } => {
                me.reply(id, value);
            }
            Effect::After { ms, key, value } => me.set_timer_after(duration(ms), key, TestEvent::Timer(value)),
            Effect::Cancel { key } => me.cancel_timer(key),
            Effect::Work { ms, value, within_ms } => {
                let sleep = me.clock().sleep_until(me.now().saturating_add(duration(ms)));
                let work = async move {
                    sleep.await;
                    TestEvent::Result(value)
                };
                me.spawn_for_event(duration(within_ms), TestEvent::Result(0), work);
            }
            Effect::WorkForever => me.spawn(std::future::pending()),
            Effect::WorkThatPanics => me.spawn(async { panic!("in a task") }),
            Effect::SendSelf { times } => {
                for _ in 0..times {
                    let _ = me.send(TestEvent::Result(1));
                }
            }
            Effect::Tell { path, value } => {
                let other = me.registry().and_then(|registry| registry.find::<TestBehavior, u64>(&path));
                other.unwrap().send(TestEvent::Add(value)).unwrap();
            }
            Effect::Crash => me.registry().unwrap().kill_all(),
            Effect::Panic => panic!("in an effect"),
            Effect::Stop if self.stubborn => {}
            Effect::Stop => me.stop(),
            Effect::Draw => {}
        }
    }

    fn on_start(&mut self, _: &Handle<TestBehavior, u64>) -> Option<TestEvent> {
        Some(TestEvent::First)
    }

    fn on_stop(&self) -> Option<TestEvent> {
        self.stubborn.then_some(TestEvent::Bye)
    }

    fn mailbox_limits(&self) -> MailboxLimits {
        self.limits
    }

    fn stats(&self) -> serde_json::Value {
        serde_json::json!({ "stubborn": self.stubborn, "held": self.life.is_some() })
    }
}

pub(crate) fn context(seed: u64) -> RuntimeContext {
    RuntimeContext::new(Arc::new(TestClock::default()), Arc::new(TestEntropy::new(seed)), "here")
}

/// Returns the child specification of a probe.
pub(crate) fn probe(id: &str, restart: Restart) -> ChildSpec {
    ChildSpec::actor(id, restart, |_| Ok((TestBehavior::default(), TestHandler::default())))
}

/// A tree with one probe at `node/p`.
pub(crate) async fn one(limits: MailboxLimits) -> (ActorTree, Handle<TestBehavior, u64>) {
    let make = move |_: &_| Ok((TestBehavior::default(), TestHandler { limits, ..TestHandler::default() }));
    let children = |_: &_| vec![ChildSpec::actor("p", Restart::Permanent, make)];
    let root = ActorTree::start(context(1), "node", children, |_| {}).await.unwrap();
    rest().await;
    let handle = root.registry().find("node/p").unwrap();
    (root, handle)
}

/// Runs all tasks until they are idle. Paused time advances only when every task is idle.
pub(crate) async fn rest() {
    pass_ms(1).await;
}

pub(crate) async fn pass_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

pub(crate) fn alive_tasks() -> usize {
    tokio::runtime::Handle::current().metrics().num_alive_tasks()
}
