//! Table tests of the orderer's events and effects.

use super::*;
use crate::{
    certificate::record::{Challenge, FailureCause, Order, OrderFailure},
    refusal::code,
};

const ME: NodeId = NodeId(1);
const ORDER: Version = Version(7);

/// A description, the time of the event in seconds, the event, and the expected effects. `play` numbers the calls.
type Row = (&'static str, u64, Event, Vec<Effect>);

fn shop() -> String {
    "shop.test".to_owned()
}

fn challenge() -> Challenge {
    Challenge { token: "token".to_owned(), thumbprint: "print".to_owned() }
}

fn surveyed(version: u64, survey: Survey) -> Event {
    Event::Surveyed { version: Version(version), time: WallTime(0), survey: Box::new(survey) }
}

fn due(second: u64) -> Event {
    let agenda = Agenda { next: Some((shop(), WallTime(second * 1_000))), ..Agenda::default() };
    surveyed(6, Survey { leads: true, agenda, ..Survey::default() })
}

fn in_progress(by: NodeId, confirmed: usize, silent: &[&str]) -> Event {
    let order = Order { id: ORDER, host: shop(), by, began: WallTime(0), is_accepted: true, challenge: None };
    let agenda = Agenda { order: Some(Box::new(order)), ..Agenda::default() };
    surveyed(
        7,
        Survey { leads: true, agenda, confirmed, silent: silent.iter().map(|node| (*node).to_owned()).collect() },
    )
}

fn answered(answer: Answer) -> Event {
    Event::Answered { call: 0, answer }
}

fn done() -> Event {
    answered(Answer::Done)
}

fn failed(setback: Setback) -> Event {
    Event::Failed { call: 0, setback, retry_after: Duration::ZERO }
}

fn refused(kind: &str) -> Event {
    failed(Setback::Refused { kind: kind.to_owned(), status: Some(400), detail: "no".to_owned() })
}

fn no_leader() -> Refusal {
    Refusal::new(code::NO_LEADER, "no leader", "")
}

fn call(task: Task) -> Effect {
    Effect::Call { call: 0, order: ORDER, task }
}

fn timer(ms: u64) -> Effect {
    Effect::SetTimer(Duration::from_millis(ms))
}

fn aborts(cause: FailureCause, reason: &str, is_counted: bool) -> Vec<Effect> {
    let failure = OrderFailure { cause, reason: reason.to_owned(), is_counted, retry_after: Duration::ZERO };
    vec![Effect::Log(Notice::NotIssued { host: shop(), reason: reason.to_owned() }), call(Task::RecordFailure(failure))]
}

fn play(mut orderer: Orderer, rows: Vec<Row>) -> Orderer {
    for (what, second, mut event, mut expected) in rows {
        if let Event::Answered { call, .. } | Event::Failed { call, .. } = &mut event {
            *call = orderer.call - *call;
        }
        for effect in &mut expected {
            if let Effect::Begin { call, .. } | Effect::Call { call, .. } = effect {
                *call = orderer.call + 1;
            }
        }
        let turn = Turn { now: MonotonicTime(second * 1_000_000_000), wall: WallTime(second * 1_000), random: 0 };
        let mut effects = Vec::new();
        orderer.on(turn, event, &mut effects);
        assert_eq!(effects, expected, "{what}");
    }
    orderer
}

/// An order in which nothing fails.
fn plain_order() -> Vec<Row> {
    let deadline = Effect::SetDeadline(MonotonicTime(90_000_000_000));
    let issued = vec![Effect::Log(Notice::Issued { host: shop() }), Effect::Close, Effect::Survey];
    vec![
        ("due", 0, due(0), vec![Effect::Begin { call: 0, host: shop() }]),
        ("one order at a time", 0, due(0), vec![]),
        ("the deadline counts from before the entry", 3, answered(Answer::Recorded(ORDER)), vec![deadline]),
        ("applied", 3, in_progress(ME, 0, &[]), vec![call(Task::Open)]),
        ("opened", 3, answered(Answer::Opened(Account::Current)), vec![call(Task::LogIn)]),
        ("logged in", 3, done(), vec![call(Task::Place)]),
        ("placed", 3, done(), vec![call(Task::RecordAcceptance)]),
        ("accepted", 3, done(), vec![call(Task::FetchChallenge)]),
        (
            "challenged",
            3,
            answered(Answer::Challenge(Some(challenge()))),
            vec![call(Task::RecordChallenge(challenge()))],
        ),
        ("spreading", 3, done(), vec![timer(15_000)]),
        ("one node does not have the challenge", 4, in_progress(ME, 1, &["edge"]), vec![]),
        ("all have it", 4, in_progress(ME, 2, &[]), vec![call(Task::Respond)]),
        ("responded", 4, done(), vec![call(Task::AwaitProof)]),
        ("the timer of the spreading is left over", 18, Event::Timer, vec![]),
        ("proven", 19, done(), vec![call(Task::Finalize)]),
        ("finalized", 19, done(), vec![call(Task::Download)]),
        ("downloaded", 19, done(), vec![call(Task::Store)]),
        ("stored", 19, done(), issued),
        ("a late survey", 19, in_progress(ME, 2, &[]), vec![]),
    ]
}

/// The orderer after this row of the plain order.
fn after(last: &str) -> Orderer {
    let mut rows = plain_order();
    rows.truncate(rows.iter().position(|row| row.0 == last).unwrap() + 1);
    play(Orderer::new(ME), rows)
}

#[test]
fn certificate_is_ordered_when_due() {
    let waiting = vec![
        ("no work", 0, surveyed(1, Survey::default()), vec![]),
        ("the wall clock may jump", 0, due(100), vec![timer(60_000)]),
        ("it looks again", 60, Event::Timer, vec![Effect::Survey]),
        ("soon", 60, due(100), vec![timer(40_000)]),
    ];
    play(play(Orderer::new(ME), waiting), plain_order());
    let remembered = ("a remembered proof", 3, answered(Answer::Challenge(None)), vec![call(Task::AwaitProof)]);
    play(after("accepted"), vec![remembered]);
}

#[test]
fn an_account_is_replaced_if_it_is_missing_outdated_or_rejected() {
    let opened = |account| answered(Answer::Opened(account));
    let replaces = |why| vec![Effect::Log(why), call(Task::CreateAccount)];
    let unauthorized = "the authority reports an error of type unauthorized: no";
    let missing = vec![
        ("missing", 3, opened(Account::Missing), vec![call(Task::CreateAccount)]),
        ("the key is stored first", 3, done(), vec![call(Task::LogIn)]),
        ("only once", 3, refused("unauthorized"), aborts(FailureCause::Validation, unauthorized, true)),
    ];
    play(after("applied"), missing);
    play(after("opened"), vec![("rejected", 3, refused("unauthorized"), replaces(Notice::AccountRejected))]);
    for (event, why) in [(done(), Notice::AccountStillActive), (refused("unauthorized"), Notice::AccountDeactivated)] {
        let outdated = vec![
            ("outdated", 3, opened(Account::Outdated), vec![call(Task::LogIn)]),
            ("logged in", 3, done(), vec![call(Task::Deactivate)]),
            ("deactivated", 3, done(), vec![call(Task::ConfirmDeactivation)]),
            ("replaced either way", 3, event, replaces(why)),
            ("created", 3, done(), vec![call(Task::LogIn)]),
            ("the new one stays", 3, done(), vec![call(Task::Place)]),
        ];
        play(after("applied"), outdated);
    }
}

#[test]
fn bad_nonce_is_retried_eight_times() {
    let again =
        [("refused", 3, refused("badNonce"), vec![timer(500)]), ("repeated", 3, Event::Timer, vec![call(Task::Place)])];
    let mut rows: Vec<Row> = again.into_iter().cycle().take(16).collect();
    let reason = "the authority reports an error of type badNonce: no";
    rows.push(("enough", 3, refused("badNonce"), aborts(FailureCause::Authority, reason, false)));
    play(after("logged in"), rows);
}

#[test]
fn unresponsive_nodes_delay_an_order_for_a_limited_time() {
    let nobody = "no node that serves the name has confirmed the challenge";
    play(after("spreading"), vec![("nobody", 18, Event::Timer, aborts(FailureCause::Cluster, nobody, true))]);
    let named = "edge did not confirm the challenge, and the name's DNS records may lead there; the authority reports \
                 an error of type connection: no";
    let rows = vec![
        ("without it", 18, Event::Timer, vec![call(Task::Respond)]),
        ("it is named", 19, refused("connection"), aborts(FailureCause::Validation, named, true)),
    ];
    play(after("one node does not have the challenge"), rows);
}

#[test]
fn order_aborts_at_its_deadline_or_when_certificates_are_disabled() {
    let late = aborts(FailureCause::Authority, "the order did not end within 90 s", true);
    let paused = vec![Effect::Close, Effect::Log(Notice::NotRecorded(no_leader())), timer(5_000)];
    let rows = vec![
        ("too late", 90, Event::Deadline, late),
        ("the response to the previous call", 90, Event::Answered { call: 1, answer: Answer::Done }, vec![]),
        ("not recorded", 99, failed(Setback::Cluster(no_leader())), paused.clone()),
        ("it pauses", 99, due(0), vec![]),
        ("and looks again", 104, Event::Timer, vec![Effect::Survey]),
    ];
    play(after("responded"), rows);
    play(after("due"), vec![("not begun", 9, failed(Setback::Cluster(no_leader())), paused)]);
    let disabled = vec![
        ("disabled", 5, surveyed(9, Survey::default()), vec![Effect::Close, Effect::Survey]),
        ("a late response", 5, done(), vec![]),
    ];
    play(after("responded"), disabled);
}

#[test]
fn storing_an_issued_certificate_is_retried_during_an_election() {
    let unstored = || failed(Setback::Cluster(no_leader()));
    let rows = vec![
        ("no leader", 89, unstored(), vec![timer(5_000)]),
        ("the deadline is for the authority", 90, Event::Deadline, vec![]),
        ("again", 94, Event::Timer, vec![call(Task::Store)]),
        ("another node may take over", 120, unstored(), aborts(FailureCause::Cluster, "no leader", true)),
    ];
    play(after("downloaded"), rows);
}

#[test]
fn orphaned_order_is_recorded_as_failed() {
    let reason = "the control node that ran the order has stopped or was cut off".to_owned();
    let failure = OrderFailure { cause: FailureCause::Cluster, reason, is_counted: true, retry_after: Duration::ZERO };
    let abandons = || vec![call(Task::RecordFailure(failure.clone()))];
    play(Orderer::new(ME), vec![("its own, after a restart", 1, in_progress(ME, 0, &[]), abandons())]);
    let rows = vec![
        ("another node may still run it", 100, in_progress(NodeId(2), 0, &[]), vec![timer(20_000)]),
        ("no longer", 120, in_progress(NodeId(2), 0, &[]), abandons()),
        ("ended", 120, done(), vec![Effect::Close, Effect::Survey]),
    ];
    play(Orderer::new(ME), rows);
}
