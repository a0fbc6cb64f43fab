//! Tests of journal retention, eviction and replay.

use postroad_core::behavior::DeliveryClass;
use proptest::proptest;
use serde::{Deserialize, Serialize};

use super::*;
use proptest::collection::vec;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Sum {
    total: u64,
    randoms: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Add {
    Number(u64),
    Text(String),
    Poison,
}

impl Event for Add {
    fn kind(&self) -> &'static str {
        "add"
    }

    fn class(&self) -> DeliveryClass {
        DeliveryClass::Request
    }
}

impl Behavior for Sum {
    const NAME: &'static str = "sum";
    type Event = Add;
    type Effect = u64;

    fn on(&mut self, turn: Turn, event: Add, effects: &mut Vec<u64>) {
        self.randoms ^= turn.random.rotate_left(7).wrapping_add(turn.now.0);
        match event {
            Add::Number(number) => self.total = self.total.wrapping_mul(31).wrapping_add(number),
            Add::Text(text) => self.total += text.len() as u64,
            Add::Poison => panic!("poison"),
        }
        effects.push(self.total);
    }
}

struct Actor {
    state: Sum,
    journal: Journal<Sum>,
    /// The state after each event, by number.
    states: Vec<Sum>,
}

impl Actor {
    fn new() -> Self {
        let mut actor = Self { state: Sum::default(), journal: Journal::default(), states: vec![Sum::default()] };
        actor.journal.begin(Arc::new(Sum::default()));
        actor
    }

    fn take(&mut self, event: Add) {
        let random = self.journal.last().wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let turn = Turn { random, ..Turn::default() };
        let mut effects = Vec::new();
        self.state.on(turn, event.clone(), &mut effects);
        self.journal.record(turn, EventMetadata::unwaited("test".into()), event, &effects, &self.state);
        self.states.push(self.state.clone());
    }
}

#[test]
fn replay_reproduces_past_states() {
    let mut actor = Actor::new();
    for number in 0..1_000 {
        actor.take(Add::Number(number));
    }
    let kept: Vec<u64> = actor.journal.entries().map(|noted| noted.kept.number).collect();
    assert!(kept.len() <= JOURNAL_ENTRIES_MAX && kept.len() > JOURNAL_ENTRIES_MAX - 2 * JOURNAL_CHECKPOINT_EVERY);
    for number in &kept {
        assert_eq!(actor.journal.replay(*number).unwrap(), actor.states[*number as usize]);
    }
    assert_eq!(actor.journal.replay(1_000).unwrap(), actor.state);
    let error = actor.journal.replay(1).unwrap_err();
    assert_eq!(error.code(), "JOURNAL_EVENT_UNKNOWN");
    assert!(actor.journal.replay(1_001).is_err());
}

#[test]
fn recording_replays_to_the_last_state_even_right_after_a_checkpoint() {
    let mut actor = Actor::new();
    for number in 1..=3 * JOURNAL_CHECKPOINT_EVERY as u64 {
        actor.take(Add::Number(number));
        let recording = actor.journal.recording(number).unwrap();
        assert_eq!(recording.turns.last().map(|turn| turn.number), Some(number));
        assert_eq!(replay_recording(&recording).unwrap(), actor.state);
    }
    // An incarnation that has handled no events has an empty recording.
    actor.journal.begin(Arc::new(Sum::default()));
    let recording = actor.journal.recording(actor.journal.last()).unwrap();
    assert!(recording.turns.is_empty());
    assert_eq!(replay_recording(&recording).unwrap(), Sum::default());
}

#[test]
fn clocks_are_compared_only_if_read_together() {
    let mut actor = Actor::new();
    actor.take(Add::Number(1));
    let later = EventMetadata { at_once: false, ..EventMetadata::unwaited("test".into()) };
    actor.journal.record(Turn::default(), later, Add::Number(2), &[], &Sum::default());
    let compared: Vec<bool> = actor.journal.entries().map(|noted| noted.clocks().is_some()).collect();
    assert_eq!(compared, [true, false]);
}

#[test]
fn latest_large_events_stay_replayable() {
    let mut actor = Actor::new();
    for number in 1..=100_u64 {
        actor.take(Add::Text("x".repeat(JOURNAL_BYTES_MAX / 6)));
        let (first, last) = actor.journal.replayable().unwrap();
        assert!(last == number && last - first >= number.min(3), "{first} to {last}");
        assert!(actor.journal.bytes() <= JOURNAL_BYTES_MAX);
    }
}

#[test]
fn last_turn_duration_is_available_before_it_is_recorded() {
    let mut actor = Actor::new();
    actor.take(Add::Number(1));
    let finished = FinishedTurn { number: 1, at: MonotonicTime(9), took: Duration::from_micros(3) };
    let took =
        |journal: &Journal<Sum>, last| journal.entries().map(|stored| stored.entry(last).took).collect::<Vec<_>>();
    assert_eq!(took(&actor.journal, None), [None], "the turn is still in progress");
    assert_eq!(took(&actor.journal, Some(finished)), [Some(finished.took)]);
    actor.journal.finished(Some(finished));
    actor.take(Add::Number(2));
    assert_eq!(took(&actor.journal, Some(finished)), [Some(finished.took), None]);
    // A failed turn has no duration, and the duration of an older turn is not applied to the last turn.
    actor.journal.record_failure(Turn::default(), EventMetadata::unwaited("test".into()), Add::Poison, "poison");
    actor.journal.finished(Some(FinishedTurn { number: 3, ..finished }));
    assert_eq!(took(&actor.journal, Some(FinishedTurn { number: 3, ..finished })), [Some(finished.took), None, None]);
}

#[test]
fn journal_survives_an_actor_restart() {
    let mut actor = Actor::new();
    actor.take(Add::Number(1));
    actor.take(Add::Number(2));
    let before = actor
        .journal
        .record_failure(Turn::default(), EventMetadata::unwaited("test".into()), Add::Poison, "poison")
        .unwrap();
    assert_eq!(*before, actor.state);
    actor.states.push(actor.state.clone());
    actor.state = Sum { total: 100, randoms: 0 };
    actor.journal.begin(Arc::new(actor.state.clone()));
    assert_eq!(actor.journal.replay(3).unwrap(), actor.state);
    actor.take(Add::Number(4));
    assert_eq!(actor.journal.replay(2).unwrap(), actor.states[2]);
    assert_eq!(actor.journal.replay(3), Err(ReplayError::Failed { number: 3, error: "poison".to_owned() }));
    assert_eq!(actor.journal.replay(4).unwrap(), actor.state);
}

proptest! {
    /// For any event sizes, the journal stays within its limits and the last state can be replayed.
    #[test]
    fn journal_size_is_bounded(lengths in vec(0_usize..20_000, 1..300)) {
        let mut actor = Actor::new();
        for length in lengths {
            // Occasionally add an event that exceeds the size limit of the whole journal.
            let length = if length % 97 == 0 { JOURNAL_BYTES_MAX + length } else { length };
            actor.take(Add::Text("x".repeat(length)));
            assert!(actor.journal.bytes() <= JOURNAL_BYTES_MAX);
            assert!(actor.journal.entries().count() <= JOURNAL_ENTRIES_MAX);
            let last = actor.journal.last();
            assert_eq!(&actor.journal.replay(last).unwrap(), &actor.state);
        }
        for entry in actor.journal.entries().map(|noted| noted.entry(None)) {
            assert_eq!(actor.journal.replay(entry.number).unwrap(), actor.states[entry.number as usize]);
            // Each entry has its own effect, which is the resulting total.
            assert_eq!(entry.effects, [actor.states[entry.number as usize].total]);
        }
    }
}
