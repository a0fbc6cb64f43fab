//! Tests of how a mailbox accepts, replaces and rejects events.

use proptest::{collection::vec, proptest};

use super::*;

#[derive(Clone, Debug, PartialEq)]
enum Mail {
    Load(u64, u32),
    Ask(u32),
    Timer(u32),
}

impl Classified for Mail {
    fn kind(&self) -> &'static str {
        match self {
            Self::Load(..) => "load",
            Self::Ask(_) => "ask",
            Self::Timer(_) => "timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Load(key, _) => DeliveryClass::Latest { key: *key },
            Self::Ask(_) => DeliveryClass::Request,
            Self::Timer(_) => DeliveryClass::Internal,
        }
    }
}

fn put(mailbox: &mut Mailbox<Mail>, event: Mail, now_ms: u64) -> Result<(), MailboxError> {
    let since = MonotonicTime(now_ms * 1_000_000);
    let envelope = Some(Envelope { sender: "test".into(), trace: None });
    mailbox.enqueue(QueuedEvent { event, envelope, since, sent: since, fired: None })
}

fn drain(mailbox: &mut Mailbox<Mail>) -> Vec<Mail> {
    std::iter::from_fn(|| mailbox.dequeue(|sent| sent).map(|taken| taken.queued.event)).collect()
}

fn small() -> Mailbox<Mail> {
    Mailbox::new(MailboxLimits { requests: 2, states: 2, reserved: 2 })
}

#[test]
fn newer_state_replaces_the_queued_one_in_place() {
    let mut mailbox = small();
    for event in [Mail::Load(1, 10), Mail::Ask(0), Mail::Load(2, 20), Mail::Load(1, 11), Mail::Load(2, 21)] {
        put(&mut mailbox, event, 0).unwrap();
    }
    assert_eq!(mailbox.stats(MonotonicTime::ZERO, 20).replaced, 2);
    assert_eq!(put(&mut mailbox, Mail::Load(3, 30), 0), Err(MailboxError::Busy(2)));
    assert_eq!(drain(&mut mailbox), [Mail::Load(1, 11), Mail::Ask(0), Mail::Load(2, 21)]);
    put(&mut mailbox, Mail::Load(3, 30), 0).unwrap();
    put(&mut mailbox, Mail::Load(1, 12), 0).unwrap();
    put(&mut mailbox, Mail::Load(3, 31), 0).unwrap();
    assert_eq!(drain(&mut mailbox), [Mail::Load(3, 31), Mail::Load(1, 12)]);
}

#[test]
fn replaced_state_keeps_the_first_enqueue_time_and_the_last_send_time() {
    let mut mailbox = small();
    put(&mut mailbox, Mail::Load(1, 10), 5).unwrap();
    put(&mut mailbox, Mail::Load(1, 11), 9).unwrap();
    let taken = mailbox.dequeue(|sent| sent.max(MonotonicTime(7_000_000))).unwrap();
    assert_eq!((taken.queued.since, taken.at), (MonotonicTime(5_000_000), Some(MonotonicTime(9_000_000))));
    let mut uncounted = small().counting(false);
    put(&mut uncounted, Mail::Ask(1), 5).unwrap();
    let taken = uncounted.dequeue(|_| unreachable!("the clock must not be read when stats are disabled")).unwrap();
    assert_eq!((taken.at, uncounted.stats(MonotonicTime::ZERO, 20).busy), (None, None));
}

#[test]
fn each_event_class_has_its_own_capacity() {
    let mut mailbox = small();
    for number in 0..2 {
        put(&mut mailbox, Mail::Ask(number), 0).unwrap();
    }
    assert_eq!(put(&mut mailbox, Mail::Ask(2), 0), Err(MailboxError::Busy(2)));
    put(&mut mailbox, Mail::Timer(0), 0).unwrap();
    put(&mut mailbox, Mail::Timer(1), 0).unwrap();
    assert_eq!(put(&mut mailbox, Mail::Timer(2), 0), Err(MailboxError::Overflow(2)));
    assert_eq!(mailbox.stats(MonotonicTime::ZERO, 20).refused, 2);
    assert_eq!(drain(&mut mailbox), [Mail::Ask(0), Mail::Ask(1), Mail::Timer(0), Mail::Timer(1)]);
    put(&mut mailbox, Mail::Ask(3), 0).unwrap();
}

#[test]
fn queued_states_survive_a_restart() {
    let mut mailbox = small();
    for event in [Mail::Ask(0), Mail::Load(7, 1), Mail::Timer(0), Mail::Load(8, 1)] {
        put(&mut mailbox, event, 0).unwrap();
    }
    mailbox.keep_states();
    put(&mut mailbox, Mail::Load(8, 2), 0).unwrap();
    put(&mut mailbox, Mail::Ask(1), 0).unwrap();
    assert_eq!(drain(&mut mailbox), [Mail::Load(7, 1), Mail::Load(8, 2), Mail::Ask(1)]);
}

#[test]
fn wait_statistics_cover_the_requested_window() {
    let mut mailbox = Mailbox::new(MailboxLimits::default());
    for number in 0..100 {
        put(&mut mailbox, Mail::Ask(number), 1_000).unwrap();
    }
    assert_eq!(mailbox.stats(MonotonicTime::ZERO, 20).depth_max, 100);
    for number in 0..100 {
        // One event in 100 waits for 3 s.
        let wait_ms = if number == 99 { 3_000 } else { 1 };
        let now = MonotonicTime((1_000 + wait_ms) * 1_000_000);
        mailbox.dequeue(|_| now).unwrap();
        let busy = CurrentTurn { kind: "ask", sender: "test".into(), since: now };
        assert_eq!(mailbox.stats(now, 20).busy, Some(busy));
        mailbox.done(FinishedTurn { number, at: now, took: Duration::ZERO });
    }
    let second = |second: u64| MonotonicTime(second * 1_000_000_000);
    let stats = mailbox.stats(second(5), 20);
    assert_eq!((stats.wait_p50_us, stats.wait_p99_us), (1_024, 1_024));
    assert_eq!((stats.handled, stats.last_kind, stats.busy), (100, Some("ask"), None));
    // Later events wait longer.
    for _ in 0..10 {
        put(&mut mailbox, Mail::Ask(7), 40_000).unwrap();
        mailbox.dequeue(|_| second(42)).unwrap();
    }
    let p50 = |now, seconds| mailbox.stats(second(now), seconds).wait_p50_us;
    assert_eq!((p50(42, 5), p50(42, 20), p50(42, 59)), (2_097_152, 2_097_152, 1_024));
    assert_eq!((p50(49, 5), p50(51, 5), p50(99, 59), p50(200, 59)), (2_097_152, 0, 2_097_152, 0));
}

proptest! {
    /// For any sequence of operations, the mailbox preserves the order of arrival and stays within its limits.
    #[test]
    fn mailbox_preserves_order_and_stays_within_its_limits(steps in vec((0_u8..4, 0_u64..4), 0..200)) {
        let mut mailbox = Mailbox::new(MailboxLimits { requests: 3, states: 3, reserved: 3 });
        let mut model: Vec<Mail> = Vec::new();
        for (number, (action, key)) in steps.into_iter().enumerate() {
            let number = number as u32;
            let event = match action {
                0 => Mail::Load(key, number),
                1 => Mail::Ask(number),
                2 => Mail::Timer(number),
                _ => {
                    let expected = if model.is_empty() { None } else { Some(model.remove(0)) };
                    assert_eq!(mailbox.dequeue(|sent| sent).map(|taken| taken.queued.event), expected);
                    continue;
                }
            };
            let same_class = model.iter().filter(|other| other.kind() == event.kind()).count();
            let older = model.iter_mut().find(|other| matches!(other, Mail::Load(old, _) if action == 0 && *old == key));
            let taken = put(&mut mailbox, event.clone(), 0);
            if let Some(older) = older {
                assert_eq!(taken, Ok(()));
                *older = event;
            } else if same_class < 3 {
                assert_eq!(taken, Ok(()));
                model.push(event);
            } else {
                assert!(taken.is_err());
            }
        }
    }
}
