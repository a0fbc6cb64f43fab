//! A supervised counter that panics, is restarted, and then prints its journal to show what happened.
//!
//! Run it with `cargo run -p postroad-runtime --example counter`.

use std::{error::Error, sync::Arc, time::Duration};

use postroad_core::behavior::{self, Behavior, DeliveryClass, ReplyId, Turn};
use postroad_core::supervision::Restart;
use postroad_runtime::supervisor::{ActorTree, ChildSpec};
use postroad_runtime::testing::{TestClock, TestEntropy};
use postroad_runtime::{actor::EffectHandler, handle::Handle, registry::RuntimeContext};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Counter(u8);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Event {
    Add(u8),
    Read(ReplyId),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Answer(ReplyId, u8);

impl behavior::Event for Event {
    fn kind(&self) -> &'static str {
        if matches!(self, Self::Add(_)) { "add" } else { "read" }
    }

    fn class(&self) -> DeliveryClass {
        DeliveryClass::Request
    }
}

/// The behavior only makes decisions. It performs no I/O.
impl Behavior for Counter {
    const NAME: &'static str = "counter";
    type Event = Event;
    type Effect = Answer;

    fn on(&mut self, _: Turn, event: Event, effects: &mut Vec<Answer>) {
        match event {
            Event::Add(number) => self.0 = self.0.checked_add(number).expect("the counter overflowed"),
            Event::Read(asker) => effects.push(Answer(asker, self.0)),
        }
    }
}

/// The handler performs the effects that the behavior emits.
struct Answers;

impl EffectHandler<Counter> for Answers {
    type Reply = u8;

    fn handle_effect(&mut self, Answer(asker, total): Answer, me: &Handle<Counter, u8>) {
        me.reply(asker, total);
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let context = RuntimeContext::new(Arc::new(TestClock::default()), Arc::new(TestEntropy::new(1)), "example");
    let counter = ChildSpec::actor("counter", Restart::Permanent, |_| Ok((Counter(0), Answers)));
    let mut tree = ActorTree::start(context, "root", |_| vec![counter], |reason| println!("{reason}")).await?;
    let counter = tree.registry().find::<Counter, u8>("root/counter").ok_or("it did not start")?;
    let second = Duration::from_secs(1);
    counter.send(Event::Add(200))?;
    println!("the counter is at {}", counter.ask(second, Event::Read).await?);
    counter.send(Event::Add(100))?;
    tokio::time::sleep(second).await;
    println!("after its failure and restart it is at {}", counter.ask(second, Event::Read).await?);
    for entry in tree.registry().journal("root/counter", 10).unwrap_or_default() {
        println!("event {}: {} {}", entry.number, entry.event, entry.failure.unwrap_or_default());
    }
    println!("replayed up to event 2, before the failure: {:?}", counter.replay(2)?);
    tree.stop().await;
    Ok(())
}
