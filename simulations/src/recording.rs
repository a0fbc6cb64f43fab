//! Replays the recording of one actor from a real node, as saved by the console. In each turn, the same event must
//! produce the same effects.

use std::panic::{AssertUnwindSafe, catch_unwind};

use postroad_cluster::{
    alert::notifier::Notifier,
    balancer::database::{DatabaseBalancer, prober::Prober},
    certificate::orderer::Orderer,
    compat::v0,
    control::{connections::ControlConnections, leader::Leader},
    health::{dns::Responder, ingress::publisher::Publisher, judge::Judge, prober::Prober as HealthProber},
    media::{agent::Agent, balancer::MediaBalancer},
    node::Node,
    relays::{link::Link, peer::Peer, rebalance::rebalancer::Rebalancer, service::Relay, session::Session},
    update::{coordinator::Coordinator, installer::Installer},
    workload::{
        archivist::Archivist,
        backup::scheduler::Scheduler,
        checker::Checker,
        data::custodian::Custodian,
        lease::{claimant::Claimant, voter::Voter},
        listeners::Listeners,
        placement::Placement,
        planner::Planner,
        preparer::Preparer,
        spare::voter::SpareVoter,
    },
};
use postroad_core::{
    behavior::{Behavior, Event as _},
    codec::{self, WireError},
    recording::{RecordedTurn, Recording, RecordingFile},
    supervision::Supervision,
};

/// The outcome of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayReport {
    /// A line for each turn and each of its effects.
    pub lines: Vec<String>,
    /// How many turns were replayed.
    pub turns: usize,
    /// The first turn that differs from the recorded one, and how.
    pub difference: Option<String>,
}

/// Parses a recording file. Returns `None` if the text is not a recording.
#[must_use]
pub fn read(text: &str) -> Option<RecordingFile> {
    serde_json::from_str(text).or_else(|_| serde_json::from_str::<v0::file::RecordingFile>(text).map(Into::into)).ok()
}

/// Replays a recording.
///
/// # Errors
/// Fails if the file is corrupt, comes from a newer release, or names an unknown behavior.
pub fn play(file: &RecordingFile) -> Result<ReplayReport, String> {
    const V0: u32 = v0::file::VERSION;
    if file.recording > RecordingFile::VERSION {
        let found = file.recording;
        let highest = RecordingFile::VERSION;
        return Err(format!(
            "the recording has version {found}, but this binary only supports versions up to {highest}"
        ));
    }
    let bytes = &file.to_bytes().ok_or("the recording is not valid hex")?;
    match (file.behavior.as_str(), file.recording) {
        (ControlConnections::NAME, V0) => turns(v0::control::decode(bytes)),
        (DatabaseBalancer::NAME, V0) => turns(v0::database::decode(bytes)),
        (Leader::NAME, V0) => turns(v0::leader::decode(bytes)),
        (Node::NAME, V0) => turns(v0::node::decode(bytes)),
        (Peer::NAME, V0) => turns(v0::peer::decode(bytes)),
        (Prober::NAME, V0) => turns(v0::prober::decode(bytes)),
        (Relay::NAME, V0) => turns(v0::relay::decode(bytes)),
        (Session::NAME, V0) => turns(v0::session::decode(bytes)),
        (Agent::NAME, _) => turns::<Agent>(codec::decode(bytes)),
        (Archivist::NAME, _) => turns::<Archivist>(codec::decode(bytes)),
        (Scheduler::NAME, _) => turns::<Scheduler>(codec::decode(bytes)),
        (Checker::NAME, _) => turns::<Checker>(codec::decode(bytes)),
        (Claimant::NAME, _) => turns::<Claimant>(codec::decode(bytes)),
        (ControlConnections::NAME, _) => turns::<ControlConnections>(codec::decode(bytes)),
        (Custodian::NAME, _) => turns::<Custodian>(codec::decode(bytes)),
        (DatabaseBalancer::NAME, _) => turns::<DatabaseBalancer>(codec::decode(bytes)),
        (Judge::NAME, _) => turns::<Judge>(codec::decode(bytes)),
        (Leader::NAME, _) => turns::<Leader>(codec::decode(bytes)),
        (Link::NAME, _) => turns::<Link>(codec::decode(bytes)),
        (Listeners::NAME, _) => turns::<Listeners>(codec::decode(bytes)),
        (MediaBalancer::NAME, _) => turns::<MediaBalancer>(codec::decode(bytes)),
        (Node::NAME, _) => turns::<Node>(codec::decode(bytes)),
        (Coordinator::NAME, _) => turns::<Coordinator>(codec::decode(bytes)),
        (Installer::NAME, _) => turns::<Installer>(codec::decode(bytes)),
        (Notifier::NAME, _) => turns::<Notifier>(codec::decode(bytes)),
        (Orderer::NAME, _) => turns::<Orderer>(codec::decode(bytes)),
        (Peer::NAME, _) => turns::<Peer>(codec::decode(bytes)),
        (Placement::NAME, _) => turns::<Placement>(codec::decode(bytes)),
        (Planner::NAME, _) => turns::<Planner>(codec::decode(bytes)),
        (Preparer::NAME, _) => turns::<Preparer>(codec::decode(bytes)),
        (Prober::NAME, _) => turns::<Prober>(codec::decode(bytes)),
        (Publisher::NAME, _) => turns::<Publisher>(codec::decode(bytes)),
        (Rebalancer::NAME, _) => turns::<Rebalancer>(codec::decode(bytes)),
        (Relay::NAME, _) => turns::<Relay>(codec::decode(bytes)),
        (Responder::NAME, _) => turns::<Responder>(codec::decode(bytes)),
        (Session::NAME, _) => turns::<Session>(codec::decode(bytes)),
        (SpareVoter::NAME, _) => turns::<SpareVoter>(codec::decode(bytes)),
        (Supervision::NAME, _) => turns::<Supervision>(codec::decode(bytes)),
        (Voter::NAME, _) => turns::<Voter>(codec::decode(bytes)),
        (HealthProber::NAME, _) => turns::<HealthProber>(codec::decode(bytes)),
        (name, _) => Err(format!("no behavior is called {name:?}; the recording is from another release")),
    }
}

fn turns<B: Behavior>(decoded: Result<Recording<B>, WireError>) -> Result<ReplayReport, String> {
    let recording = decoded.map_err(|error| error.to_string())?;
    let mut played = ReplayReport { lines: Vec::new(), turns: 0, difference: None };
    let compare = |recorded: &RecordedTurn<B>, _: &B, effects: &[B::Effect]| {
        played.turns += 1;
        let at_ms = recorded.turn.now.0 / 1_000_000;
        let kind = recorded.event.kind();
        let number = recorded.number;
        let sender = &recorded.sender;
        let event = &recorded.event;
        played.lines.push(format!("{at_ms:>12} ms  #{number} {kind} from {sender}: {event:?}"));
        played.lines.extend(effects.iter().map(|effect| format!("{:>15}  -> {effect:?}", "")));
        if recorded.failure.is_some() {
            played.difference = Some(format!("event {number} failed in the recording, but not in the replay"));
        } else if effects != recorded.effects {
            let then = &recorded.effects;
            let now = effects;
            played.difference = Some(format!("event {number} had other effects\n  then {then:?}\n  now  {now:?}"));
        }
        played.difference.is_none()
    };
    let outcome = catch_unwind(AssertUnwindSafe(|| recording.replay(compare)));
    if outcome.is_err() {
        // The failed turn produced no output, so it is the turn after the last one that did.
        let failed = recording.turns.get(played.turns);
        let failure = failed.and_then(|turn| Some((turn.number, turn.failure.as_ref()?)));
        match failure {
            Some((number, error)) => {
                played.lines.push(format!("event {number} fails as it did in the recording: {error}"));
            }
            None => {
                played.difference = Some("a turn fails in the replay, but did not fail in the recording".to_owned());
            }
        }
    }
    Ok(played)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use postroad_core::{
        behavior::Turn,
        supervision::{Event, Restart, Rule, Strategy},
        time::MonotonicTime,
    };

    use super::*;

    fn recorded() -> Recording<Supervision> {
        let rule =
            Rule { restart: Restart::Permanent, strategy: Strategy::OneForOne, stop_within: Duration::from_secs(1) };
        let base = Supervision::new(vec![("a".to_owned(), rule), ("b".to_owned(), rule)]);
        let events =
            [Event::Begin, Event::Started { id: "a".into(), run: 1 }, Event::Started { id: "b".into(), run: 2 }];
        let mut state = base.clone();
        let mut turns = Vec::new();
        for (index, event) in events.into_iter().enumerate() {
            let turn = Turn { now: MonotonicTime(index as u64), ..Turn::default() };
            let mut effects = Vec::new();
            state.on(turn, event.clone(), &mut effects);
            turns.push(RecordedTurn {
                number: index as u64 + 1,
                turn,
                sender: "node".into(),
                event,
                effects,
                failure: None,
            });
        }
        Recording { base, turns }
    }

    fn file(recording: &Recording<Supervision>) -> RecordingFile {
        RecordingFile {
            recording: RecordingFile::VERSION,
            behavior: Supervision::NAME.to_owned(),
            node: "fra".to_owned(),
            path: "node/links".to_owned(),
            first: 1,
            last: 3,
            bytes: RecordingFile::to_hex(&codec::encode(recording)),
        }
    }

    #[test]
    fn replay_matches_recording_and_detects_changes() {
        let good = recorded();
        let text = serde_json::to_string(&file(&good)).unwrap();
        let played = play(&read(&text).unwrap()).unwrap();
        assert_eq!((played.turns, played.difference), (3, None));
        assert!(played.lines.len() > 3, "effects are shown: {:?}", played.lines);
        let mut changed = good;
        changed.turns[0].effects.clear();
        let difference = play(&file(&changed)).unwrap().difference.unwrap();
        assert!(difference.starts_with("event 1 had other effects"), "{difference}");
    }

    #[test]
    fn rejects_invalid_recordings() {
        assert_eq!(read("{}"), None);
        let good = file(&recorded());
        assert!(play(&RecordingFile { recording: 9, ..good.clone() }).unwrap_err().contains("version 9"));
        assert!(play(&RecordingFile { behavior: "plumber".into(), ..good.clone() }).unwrap_err().contains("plumber"));
        assert!(play(&RecordingFile { bytes: "00".into(), ..good.clone() }).is_err());
        assert!(play(&RecordingFile { bytes: "x".into(), ..good }).is_err());
    }
}
