//! Golden bytes for the messages about ingress certificates.

use std::time::Duration;

use postroad_cluster::{
    certificate::{
        CertificateAction, Progress,
        record::{
            Authority, CertificateRecords, Challenge, FailureCause, HostRecord, Issued, Order, OrderFailure, Validity,
        },
        view::{CertificateReport, CertificateView, Shown, Source},
    },
    command::Action,
    id::{NodeId, SecretKeyId, Version},
    report::FleetReport,
    sealed::{Ciphertext, Sealed},
    snapshot::NodeSnapshot,
    state::ClusterState,
};
use postroad_core::{level::Level, time::WallTime};

use super::{Golden, command, node_view};

const LEVEL: Level = Level(2);
const HOST: &str = "shop.test";
const VALIDITY: Validity = Validity { starts: WallTime(1), expires: WallTime(1_700_000_000_000) };

fn sealed(key: u64) -> Sealed {
    Sealed { key: SecretKeyId(key), ciphertext: Ciphertext(vec![1, 2]) }
}

fn authority() -> Authority {
    Authority { directory: "https://ca.test/dir".to_owned(), roots: vec![vec![3, 4]] }
}

fn challenge() -> Challenge {
    Challenge { token: "token".to_owned(), thumbprint: "print".to_owned() }
}

fn order() -> Order {
    Order {
        id: Version(9),
        host: HOST.to_owned(),
        by: NodeId(300),
        began: WallTime(5),
        is_accepted: true,
        challenge: Some(challenge()),
    }
}

fn commands(golden: &mut Golden) {
    let advance = |progress| CertificateAction::Advance { order: Version(9), progress };
    let failed = |cause| {
        let retry_after = Duration::from_mins(5);
        advance(Progress::Failed(OrderFailure { cause, reason: "no".to_owned(), is_counted: true, retry_after }))
    };
    for (name, action) in [
        ("enable", CertificateAction::Enable(authority())),
        ("disable", CertificateAction::Disable),
        ("renew", CertificateAction::Renew { host: HOST.to_owned() }),
        ("begin", CertificateAction::Begin { host: HOST.to_owned(), by: NodeId(300) }),
        ("account", advance(Progress::Account(sealed(6)))),
        ("accepted", advance(Progress::Accepted)),
        ("challenge", advance(Progress::Challenge(challenge()))),
        ("issued", advance(Progress::Issued { sealed: sealed(7), expires: VALIDITY.expires })),
        ("failed.authority", failed(FailureCause::Authority)),
        ("failed.validation", failed(FailureCause::Validation)),
        ("failed.rate_limit", failed(FailureCause::RateLimit)),
        ("failed.refusal", failed(FailureCause::Refusal)),
        ("failed.cluster", failed(FailureCause::Cluster)),
    ] {
        golden.check_since(LEVEL, &format!("command.certificate.{name}"), &command(Action::Capability(action.into())));
    }
}

fn records() -> CertificateRecords {
    let host = HostRecord {
        issued: Some(Issued { sealed: sealed(7), validity: VALIDITY, readers: [NodeId(3)].into() }),
        is_outdated: true,
        failures: 4,
        counted_failures: 2,
        last_error: Some((FailureCause::Validation, "no".to_owned())),
        retry_at: WallTime(8),
    };
    CertificateRecords {
        authority: Some(authority()),
        is_enabled: true,
        account: Some(sealed(6)),
        is_account_outdated: false,
        order: Some(Box::new(order())),
        failed_at: WallTime(4),
        hosts: [(HOST.to_owned(), host)].into(),
    }
}

fn report() -> CertificateReport {
    let sources = [Source::File, Source::Acme, Source::Proxy, Source::Missing, Source::NoListener];
    let hosts = sources.into_iter().enumerate().map(|(index, source)| {
        (format!("{index}.test"), Shown { source, validity: (source == Source::File).then_some(VALIDITY) })
    });
    CertificateReport {
        hosts: hosts.collect(),
        accepts_plain: true,
        answers: Some(Version(9)),
        unusable_files: vec!["a.pem".to_owned()],
    }
}

pub(super) fn check(golden: &mut Golden) {
    commands(golden);
    let state = ClusterState { level: LEVEL, certificates: records(), ..ClusterState::default() };
    golden.check_since(LEVEL, "state.certificates", &state);
    let hosts = [(HOST.to_owned(), Some(sealed(7))), ("*.test".to_owned(), None)].into();
    let certificates = CertificateView { hosts, order: Some(Box::new(order())) };
    let content = NodeSnapshot { level: LEVEL, certificates, ..NodeSnapshot::new(node_view()) };
    golden.check_since(LEVEL, "snapshot.content.certificates", &content);
    golden.check_since(LEVEL, "report.certificates", &FleetReport { certificates: report(), ..FleetReport::default() });
}
