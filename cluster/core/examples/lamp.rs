//! A lamp that turns itself off after 30 s. The example shows a behavior, a table-driven test and a recording.
//!
//! Run it with `cargo run -p postroad-core --example lamp`.

use std::time::Duration;

use postroad_core::{
    behavior::{self, Behavior, DeliveryClass, Turn},
    codec,
    recording::{RecordedTurn, Recording},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Lamp(Option<MonotonicTime>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Event {
    Pressed,
    Timer,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Effect {
    Light(bool),
    SetTimer(MonotonicTime),
}

impl behavior::Event for Event {
    fn kind(&self) -> &'static str {
        if *self == Self::Pressed { "pressed" } else { "timer" }
    }

    fn class(&self) -> DeliveryClass {
        if *self == Self::Pressed { DeliveryClass::Request } else { DeliveryClass::Internal }
    }
}

impl Behavior for Lamp {
    const NAME: &'static str = "lamp";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        if event == Event::Pressed {
            let off_at = turn.now.saturating_add(Duration::from_secs(30));
            self.0 = Some(off_at);
            effects.extend([Effect::Light(true), Effect::SetTimer(off_at)]);
        } else if self.0.take_if(|off_at| *off_at <= turn.now).is_some() {
            effects.push(Effect::Light(false));
        }
    }
}

pub(crate) fn main() {
    let at = |seconds: u64| MonotonicTime(seconds * 1_000_000_000);
    let table = [
        (at(10), Event::Pressed, vec![Effect::Light(true), Effect::SetTimer(at(40))]),
        (at(25), Event::Pressed, vec![Effect::Light(true), Effect::SetTimer(at(55))]),
        (at(40), Event::Timer, vec![]),
        (at(55), Event::Timer, vec![Effect::Light(false)]),
    ];
    let mut lamp = Lamp::default();
    let mut recording = Recording { base: Lamp::default(), turns: Vec::new() };
    for (number, (now, event, expected)) in (1..).zip(table) {
        let turn = Turn { now, ..Turn::default() };
        let mut effects = Vec::new();
        lamp.on(turn, event.clone(), &mut effects);
        println!("{event:?} -> {effects:?}");
        assert_eq!(effects, expected);
        recording.turns.push(RecordedTurn { number, turn, sender: "table".into(), event, effects, failure: None });
    }
    // The recording can be serialized and replayed elsewhere.
    let bytes = codec::encode(&recording);
    let received: Recording<Lamp> = codec::decode(&bytes).expect("it was just encoded");
    assert_eq!(received.replay(|recorded, _, effects| recorded.effects == effects), lamp);
    println!("played again from {} bytes, with the same effects", bytes.len());
}
