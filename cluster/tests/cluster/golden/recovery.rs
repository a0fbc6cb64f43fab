//! Golden bytes for the messages about forced removals, re-enrollments and restores.

use postroad_cluster::{
    command::{
        Action, VerifierBytes,
        evidence::{Evidence, Finding, JoinedLater},
    },
    control::wire::{
        control::ControlRequest,
        directory::{DirectoryRequest, DirectoryResponse},
    },
    id::{Generation, LinkId, NodeId, TokenId, Version},
    state::{ClusterState, TokenHolder, TokenRecord, restore::Restore},
};
use postroad_core::{level::Level, time::WallTime};

use super::{Golden, command, domain, epochs, lease_policy, name, roles};

const LEVEL: Level = Level(2);
const AT: WallTime = WallTime(1_700_000_000_000);

fn finding() -> Finding {
    Finding { is_kept: true, subject: "link db".to_owned(), what: "was removed".to_owned() }
}

fn evidence() -> Evidence {
    let advertised = Some("192.0.2.7:9443".to_owned());
    Evidence {
        node: NodeId(3),
        version: Version(9),
        joined: Some(JoinedLater {
            name: name("web-1"),
            roles: roles(),
            public: [7; 32],
            advertised,
            domain: domain(),
        }),
        removed: [NodeId(4)].into(),
        controls: [NodeId(1)].into(),
        keys: [(NodeId(300), [8; 32])].into(),
        removed_links: [LinkId(1)].into(),
        generations: [(LinkId(2), Generation(5))].into(),
        rerouted: [name("shop")].into(),
        leases: [(name("api"), lease_policy())].into(),
        unknown_leases: [name("cron")].into(),
        database_epochs: [(name("orders"), epochs())].into(),
        findings: [finding()].into(),
    }
}

fn restore() -> Restore {
    Restore {
        node: NodeId(1_300),
        at: AT,
        version: Version(70_000),
        backup: Version(7),
        backup_time: WallTime(1),
        signers: [NodeId(1)].into(),
        successors: [(NodeId(1), NodeId(1_300))].into(),
        heard: [(NodeId(3), Version(9))].into(),
        keys: [(NodeId(300), Version(8))].into(),
        held: [name("cron")].into(),
        findings: [finding()].into(),
        is_incomplete: true,
        is_accepted: false,
    }
}

pub(super) fn check(golden: &mut Golden) {
    let node = NodeId(3);
    let token = TokenId(4);
    let verifier = VerifierBytes([5; 32]);
    let host = Some("fra.example.com".to_owned());
    let address = "192.0.2.1:9443".to_owned();
    for action in [
        Action::NodeRemoveForced { node },
        Action::TokenCreateAgain { token, verifier, expires: AT, node, host: host.clone() },
        Action::RestoreEvidence(Box::new(evidence())),
        Action::RestoreAccept { findings: 300 },
        Action::AuditKeysPinned { signer: Some(node) },
    ] {
        golden.check_since(LEVEL, &format!("command.{}", action.kind()), &command(action));
    }
    let holder = TokenHolder::Again { node, host };
    let tokens = [(token, TokenRecord { verifier, roles: roles(), expires: AT, holder, revoked: None })].into();
    let mut state = ClusterState { level: LEVEL, restore: Some(Box::new(restore())), tokens, ..Default::default() };
    state.revocations.revoke_node(node, Version(9), AT);
    golden.check_since(LEVEL, "state.restored", &state);
    golden.check_since(LEVEL, "control.request.last_snapshot", &ControlRequest::LastSnapshot);
    golden.check_since(LEVEL, "directory.request", &DirectoryRequest { advertised: Some(address.clone()) });
    golden.check_since(LEVEL, "directory.response", &DirectoryResponse { control: Some((NodeId(1_300), address)) });
}
