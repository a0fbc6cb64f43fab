//! Tests of certificates in the replicated state: which nodes get them, which node orders them, and when.

use super::*;
use crate::{
    capability::ClusterInfo as _,
    certificate::{
        Certificate, CertificateAction, Progress,
        limits::{ACME_NAMES_MAX, ISSUED_BYTES_MAX, ORDER_LEASE},
        record::{Authority, Challenge, FailureCause, HostRecord, OrderFailure, Validity},
        schedule::{Obstacle, Situation, Step},
        view::{CertificateReport, CertificateView, Shown, Source},
    },
    id::SecretKeyId,
    sealed::{Ciphertext, Sealed},
};

const SHOP: &str = "shop.test";
const DAY: u64 = 24 * HOUR;

fn of_certificates(action: CertificateAction) -> Action {
    Action::Capability(action.into())
}

fn enable(directory: &str) -> Action {
    of_certificates(CertificateAction::Enable(Authority { directory: directory.to_owned(), roots: Vec::new() }))
}

fn begin(host: &str) -> Action {
    of_certificates(CertificateAction::Begin { host: host.to_owned(), by: FIRST })
}

fn advance(order: Version, progress: Progress) -> Action {
    of_certificates(CertificateAction::Advance { order, progress })
}

fn sealed(key: u64, bytes: usize) -> Sealed {
    Sealed { key: SecretKeyId(key), ciphertext: Ciphertext(vec![7; bytes]) }
}

fn challenge(token: &str) -> Progress {
    Progress::Challenge(Challenge { token: token.to_owned(), thumbprint: "print".to_owned() })
}

fn report(host: &str, source: Source, accepts_plain: bool) -> CertificateReport {
    let hosts = [(host.to_owned(), Shown { source, validity: None })].into();
    CertificateReport { hosts, accepts_plain, ..CertificateReport::default() }
}

impl Fleet {
    /// Node 3 serves `shop.test`, and node 4 serves `blog.test` and a wildcard.
    fn with_acme() -> Self {
        let mut fleet = Self::with_workloads();
        let addresses = [(3, "https://shop.test http://plain.test"), (4, "https://blog.test https://*")];
        fleet.done(workload_add("web", workload(80, &[3], &addresses)));
        fleet.done(enable("https://ca.test/dir"));
        fleet
    }

    /// Gives the workload other addresses.
    fn serve(&mut self, addresses: &[(u64, &str)]) {
        let changed = Some(self.state.workloads.workloads[&name("web")].changed);
        let put = WorkloadAction::Put { name: name("web"), spec: workload(80, &[3], addresses), changed };
        self.done(Action::Capability(put.into()));
    }

    fn begin_order(&mut self, host: &str) -> Version {
        self.done(begin(host));
        self.state.version
    }

    fn issue(&mut self, host: &str, key: u64, lifetime: u64) {
        let order = self.begin_order(host);
        self.done(advance(order, Progress::Issued { sealed: sealed(key, 99), expires: WallTime(self.at + lifetime) }));
    }

    /// Fails the order that is due next, and returns the seconds until the one after it.
    fn fail_next(&mut self, is_counted: bool, retry_after: Duration) -> u64 {
        self.at = self.at.max(self.state.certificates.due(SHOP).0);
        let order = self.begin_order(SHOP);
        let failure = OrderFailure { cause: FailureCause::Refusal, reason: "no".to_owned(), is_counted, retry_after };
        self.done(advance(order, Progress::Failed(failure)));
        (self.state.certificates.due(SHOP).0 - self.at) / 1_000
    }

    fn decide<T>(&self, reports: &[(u64, CertificateReport)], decide: impl FnOnce(&Situation<'_>) -> T) -> T {
        let reports = reports.iter().map(|(node, report)| (NodeId(*node), report.clone())).collect();
        let records = &self.state.certificates;
        let hosts = self.state.secure_hosts(None);
        decide(&Situation { records, hosts: &hosts, reports: &reports, now: WallTime(self.at) })
    }

    fn next_step(&self, leader: u64) -> Step {
        self.decide(&[(3, report(SHOP, Source::Missing, true))], |situation| situation.next(NodeId(leader)))
    }

    fn certificates_of(&self, node: u64) -> CertificateView {
        Certificate::view(&self.state.certificates, NodeId(node), &self.state)
    }
}

#[test]
fn node_gets_challenges_and_keys_only_for_its_hostnames_and_cannot_set_them() {
    let mut fleet = Fleet::with_acme();
    let order = fleet.begin_order(SHOP);
    fleet.done(advance(order, Progress::Account(sealed(1, 99))));
    assert_eq!(fleet.code(advance(order, challenge("<script>"))), code::ACME_IMPOSSIBLE);
    fleet.done(advance(order, challenge("t0")));
    let challenge_response = |node, host, token: &str| {
        fleet.certificates_of(node).answer(host, &format!("/.well-known/acme-challenge/{token}"))
    };
    assert_eq!(challenge_response(3, SHOP, "t0").as_deref(), Some("t0.print"));
    assert_eq!(
        [
            challenge_response(3, SHOP, "t1"),
            challenge_response(3, "plain.test", "t0"),
            challenge_response(4, SHOP, "t0")
        ],
        [None, None, None]
    );
    let issued = advance(order, Progress::Issued { sealed: sealed(2, 99), expires: WallTime(START + DAY) });
    for action in [issued.clone(), advance(order, challenge("t2")), begin(SHOP), enable("https://evil.test")] {
        assert_eq!(fleet.apply(NodeId(3), action).refusal().map(|refusal| refusal.code), Some(code::NOT_ALLOWED));
    }
    fleet.done(issued.clone());
    fleet.done(issued);
    let keys = |node| fleet.certificates_of(node).sealed().map(|sealed| sealed.key.0).collect::<Vec<_>>();
    assert_eq!([keys(2), keys(3), keys(4)], [vec![], vec![2], vec![]]);
    assert_eq!(fleet.state.sealed().map(|sealed| sealed.key.0).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(fleet.certificates_of(3).order, None);
}

#[test]
fn orders_certificates_only_for_eligible_hostnames_that_need_one() {
    let mut fleet = Fleet::with_acme();
    for (host, node, source, accepts_plain, expected) in [
        (SHOP, 3, Source::Missing, true, None),
        (SHOP, 3, Source::Acme, true, None),
        (SHOP, 3, Source::Missing, false, Some(Obstacle::NoPlainListener)),
        (SHOP, 3, Source::File, true, Some(Obstacle::Unneeded)),
        (SHOP, 3, Source::Proxy, true, Some(Obstacle::Unneeded)),
        (SHOP, 4, Source::Missing, true, Some(Obstacle::Unreported)),
        ("*", 4, Source::Missing, true, Some(Obstacle::Wildcard)),
        ("10.0.0.1", 4, Source::Missing, true, Some(Obstacle::Address)),
    ] {
        let reports = [(node, report(host, source, accepts_plain))];
        let (obstacle, step) = fleet.decide(&reports, |situation| (situation.obstacle(host), situation.next(FIRST)));
        assert_eq!(obstacle, expected, "{host} by {node}: {source:?}");
        assert_eq!(step == Step::Wait(None), expected.is_some(), "{host} by {node}: {step:?}");
    }
    for host in ["*", "plain.test", "other.test"] {
        assert_eq!(fleet.code(begin(host)), code::ACME_IMPOSSIBLE, "{host}");
    }
    for directory in ["http://ca.test", "https://", "https://ann:secret@ca.test/", "https://ca.test/a b", "pebble"] {
        assert_eq!(fleet.code(enable(directory)), code::ADDRESS_INVALID, "{directory}");
    }
    fleet.done(of_certificates(CertificateAction::Disable));
    assert_eq!((fleet.next_step(1), fleet.code(begin(SHOP))), (Step::Wait(None), code::ACME_IMPOSSIBLE));
}

#[test]
fn only_one_order_runs_at_a_time_even_if_its_node_dies() {
    let mut fleet = Fleet::with_acme();
    let first = fleet.begin_order(SHOP);
    assert_eq!(fleet.code(begin("blog.test")), code::VERSION_CHANGED);
    assert!(matches!(fleet.next_step(1), Step::Abandon { .. }), "a restarted node should abandon its order");
    let ends = WallTime(START).after(ORDER_LEASE);
    assert_eq!(fleet.next_step(2), Step::Wait(Some(ends)));
    fleet.at = ends.0;
    let Step::Abandon { order, failure } = fleet.next_step(2) else { panic!("the order should still exist") };
    fleet.done(advance(order, Progress::Failed(failure)));
    assert_eq!(fleet.code(begin(SHOP)), code::VERSION_CHANGED, "the retry is not due yet");
    fleet.at += 5_000;
    assert_eq!(fleet.next_step(2), Step::Order { host: SHOP.to_owned() });
    let second = fleet.begin_order(SHOP);
    assert_eq!(fleet.code(advance(first, challenge("late"))), code::VERSION_CHANGED);
    for (bytes, expires) in [(ISSUED_BYTES_MAX + 1, fleet.at + DAY), (99, fleet.at)] {
        let issued = Progress::Issued { sealed: sealed(1, bytes), expires: WallTime(expires) };
        assert_eq!(fleet.code(advance(second, issued)), code::ACME_IMPOSSIBLE);
    }
}

#[test]
fn renews_before_expiry_and_immediately_on_ca_change_or_request() {
    for (days, renewed_after) in [(90, 60), (45, 30), (6, 3)] {
        let mut fleet = Fleet::with_acme();
        fleet.issue(SHOP, 1, days * DAY);
        assert_eq!(fleet.next_step(1), Step::Wait(Some(WallTime(START + renewed_after * DAY))));
    }
    let mut fleet = Fleet::with_acme();
    fleet.issue(SHOP, 1, 90 * DAY);
    fleet.done(of_certificates(CertificateAction::Disable));
    fleet.done(enable("https://ca.test/dir"));
    assert!(matches!(fleet.next_step(1), Step::Wait(Some(_))));
    let renew = of_certificates(CertificateAction::Renew { host: SHOP.to_owned() });
    for (key, action) in [(2, enable("https://other.test/dir")), (3, renew)] {
        fleet.done(action);
        assert_eq!(fleet.certificates_of(3).sealed().count(), 1, "the old certificate stays in use");
        fleet.issue(SHOP, key, 90 * DAY);
    }
}

#[test]
fn failures_back_off_within_the_rate_limits_and_keep_the_certificate() {
    let pauses = |fleet: &mut Fleet, is_counted| [0; 12].map(|_| fleet.fail_next(is_counted, Duration::ZERO));
    let mut fleet = Fleet::with_acme();
    assert_eq!(pauses(&mut fleet, false), [5, 10, 20, 40, 80, 160, 320, 640, 1_280, 2_560, 3_600, 3_600]);
    let minutes = pauses(&mut fleet, true).map(|seconds| seconds / 60);
    assert_eq!(minutes, [2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 1_440, 1_440]);
    assert!(minutes[..5].iter().sum::<u64>() > 60, "at most five failed validations an hour");
    assert_eq!(fleet.fail_next(false, Duration::from_hours(34)), 34 * 3_600);
    assert_eq!(fleet.fail_next(false, Duration::MAX), 7 * 24 * 3_600);

    let mut fleet = Fleet::with_acme();
    fleet.issue(SHOP, 1, 6 * DAY);
    assert_eq!(pauses(&mut fleet, true)[11], 6 * 3_600, "a short-lived certificate is tried more often");
    assert_eq!(fleet.certificates_of(3).sealed().count(), 1);
}

#[test]
fn unserved_hostnames_are_evicted_at_the_limit() {
    let mut fleet = Fleet::with_acme();
    let waiting = HostRecord { retry_at: WallTime(START + DAY), ..HostRecord::default() };
    fleet.state.certificates.hosts = (1..ACME_NAMES_MAX).map(|at| (format!("{at}.test"), waiting.clone())).collect();
    fleet.issue(SHOP, 1, DAY);
    assert_eq!(fleet.state.certificates.hosts.len(), ACME_NAMES_MAX);
    fleet.issue("blog.test", 2, DAY);
    assert_eq!(fleet.state.certificates.hosts.keys().collect::<Vec<_>>(), ["blog.test", SHOP]);
}

#[test]
fn forced_removal_lists_and_rotates_the_exposed_keys() {
    let mut fleet = Fleet::with_acme();
    fleet.issue(SHOP, 1, 90 * DAY);
    fleet.issue("blog.test", 2, 90 * DAY);
    let exposed = |node| fleet.state.forced_removal(NodeId(node)).certificates.into_iter().collect::<Vec<_>>();
    assert_eq!([exposed(1), exposed(2), exposed(4)], [vec!["blog.test", SHOP], vec![], vec!["blog.test"]]);
    fleet.done(Action::NodeRemoveForced { node: NodeId(4) });
    let is_due = |host| fleet.state.certificates.due(host) <= WallTime(fleet.at);
    assert!(is_due("blog.test") && !is_due(SHOP));
}

#[test]
fn forced_removal_includes_hostnames_the_node_no_longer_serves() {
    let mut fleet = Fleet::with_acme();
    fleet.issue(SHOP, 1, 90 * DAY);
    fleet.issue("blog.test", 2, 90 * DAY);
    fleet.serve(&[(3, "https://shop.test"), (4, "https://shop.test")]);
    fleet.serve(&[(3, "https://shop.test https://blog.test")]);
    let exposed = |fleet: &Fleet| fleet.state.forced_removal(NodeId(4)).certificates.into_iter().collect::<Vec<_>>();
    assert_eq!(exposed(&fleet), ["blog.test", SHOP]);
    fleet.done(of_certificates(CertificateAction::Renew { host: SHOP.to_owned() }));
    fleet.issue(SHOP, 3, 90 * DAY);
    assert_eq!(exposed(&fleet), ["blog.test"], "the node never had the new key");
}

#[test]
fn a_retired_account_is_kept_until_the_next_order_has_deactivated_it() {
    let mut fleet = Fleet::with_acme();
    let account = |fleet: &Fleet| {
        let records = &fleet.state.certificates;
        (records.account.as_ref().map(|sealed| sealed.key.0), records.is_account_outdated)
    };
    let order = fleet.begin_order(SHOP);
    fleet.done(advance(order, Progress::Account(sealed(1, 99))));
    fleet.done(of_certificates(CertificateAction::Disable));
    fleet.done(enable("https://ca.test/dir"));
    assert_eq!(account(&fleet), (Some(1), true));
    let order = fleet.begin_order(SHOP);
    fleet.done(advance(order, Progress::Account(sealed(2, 99))));
    assert_eq!(account(&fleet), (Some(2), false));
    fleet.done(enable("https://other.test/dir"));
    assert_eq!(account(&fleet), (None, false), "the key must not be sent to another CA");
}

#[test]
fn a_recovery_retires_the_account_that_the_lost_control_nodes_had() {
    let mut fleet = Fleet::with_acme();
    let order = fleet.begin_order(SHOP);
    fleet.done(advance(order, Progress::Account(sealed(1, 99))));
    fleet.state.distrust_lost_controls(WallTime(fleet.at));
    assert!(fleet.state.certificates.is_account_outdated);
}

#[test]
fn order_waits_for_every_node_that_the_ca_may_contact() {
    let mut fleet = Fleet::with_acme();
    fleet.serve(&[(3, "https://shop.test"), (4, "https://shop.test")]);
    let order = fleet.begin_order(SHOP);
    let node_report = |node, answers, accepts_plain| {
        (node, CertificateReport { answers: Some(answers), ..report(SHOP, Source::Missing, accepts_plain) })
    };
    for (reports, expected) in [
        (vec![node_report(3, order, true), node_report(4, order, true)], (2, 0)),
        (vec![node_report(3, order, true), node_report(4, Version(1), true)], (1, 1)),
        (vec![node_report(3, order, true), node_report(4, order, false)], (1, 0)),
        (vec![node_report(3, order, true)], (1, 1)),
        (vec![node_report(2, order, true)], (0, 2)),
    ] {
        assert_eq!(fleet.decide(&reports, |situation| situation.answering(SHOP, order)), expected, "{reports:?}");
    }
}

// A CA that has cached an earlier validation issues no challenge, but still counts the certificate.
#[test]
fn crashing_leader_backs_off_once_the_ca_has_accepted_its_order() {
    let mut fleet = Fleet::with_acme();
    let seconds = [false, true, true, true].map(|is_accepted| {
        fleet.at = fleet.at.max(fleet.state.certificates.due(SHOP).0);
        let order = fleet.begin_order(SHOP);
        if is_accepted {
            fleet.done(advance(order, Progress::Accepted));
        }
        let Step::Abandon { order, failure } = fleet.next_step(1) else { panic!("the order should still exist") };
        fleet.done(advance(order, Progress::Failed(failure)));
        (fleet.state.certificates.due(SHOP).0 - fleet.at) / 1_000
    });
    assert_eq!(seconds, [5, 120, 240, 480]);
}

#[test]
fn failing_hostnames_stay_within_the_account_order_rate_limit() {
    let mut fleet = Fleet::with_acme();
    fleet.fail_next(true, Duration::ZERO);
    let failed = HostRecord { failures: 1, counted_failures: 1, ..HostRecord::default() };
    fleet.state.certificates.hosts.insert("failed.test".to_owned(), failed);
    let seconds = ["blog.test", "failed.test"].map(|host| (fleet.state.certificates.due(host).0 - fleet.at) / 1_000);
    assert_eq!(seconds, [5, 36]);
}

#[test]
fn a_certificate_is_ordered_a_day_before_a_file_expires() {
    let mut fleet = Fleet::with_acme();
    let validity = Some(Validity { starts: WallTime(START), expires: WallTime(START + 90 * DAY) });
    let hosts = [(SHOP.to_owned(), Shown { source: Source::File, validity })].into();
    let reports = [(3, CertificateReport { hosts, accepts_plain: true, ..CertificateReport::default() })];
    assert_eq!(fleet.decide(&reports, |situation| situation.next(FIRST)), Step::Wait(Some(WallTime(START + 89 * DAY))));
    fleet.at += 89 * DAY;
    assert_eq!(fleet.decide(&reports, |situation| situation.next(FIRST)), Step::Order { host: SHOP.to_owned() });
}

#[test]
fn damaged_certificate_file_blocks_new_orders_but_not_renewals() {
    let fleet = Fleet::with_acme();
    for (source, expected) in [(Source::Missing, Some(Obstacle::UnusableFile)), (Source::Acme, None)] {
        let damaged = CertificateReport { unusable_files: vec!["a.pem".to_owned()], ..report(SHOP, source, true) };
        assert_eq!(fleet.decide(&[(3, damaged)], |situation| situation.obstacle(SHOP)), expected);
    }
}

#[test]
fn time_reset_clears_order_backoff() {
    let mut fleet = Fleet::with_acme();
    fleet.issue(SHOP, 1, 90 * DAY);
    fleet.at += 365 * DAY;
    fleet.fail_next(true, Duration::ZERO);
    fleet.at = START + HOUR;
    fleet.done(Action::TimeReset);
    let records = &fleet.state.certificates;
    assert_eq!([SHOP, "blog.test"].map(|host| records.due(host).0), [START + 60 * DAY, fleet.at + 5_000]);
    assert_eq!(records.hosts[SHOP].failures, 0);
}

#[test]
fn certificates_are_unavailable_at_level_1() {
    let mut fleet = Fleet::with_workloads();
    fleet.state.level = Level::FIRST;
    fleet.done(workload_add("web", workload(80, &[3], &[(3, "https://shop.test")])));
    for action in [enable("https://ca.test/dir"), of_certificates(CertificateAction::Disable), begin(SHOP)] {
        assert_eq!(fleet.code(action), code::LEVEL_TOO_LOW);
    }
    assert_eq!(fleet.certificates_of(3), CertificateView::default());
}
