//! Fuzzes the certificate chains that a peer presents. An accepted chain must be identical to a valid one.

use std::sync::OnceLock;

use postroad_cluster::{
    id::{NodeId, Role},
    limits::CERTIFICATE_LIFETIME,
};
use postroad_core::time::WallTime;
use postroad_trust::{Anchors, Authority, Issuer, SigningKey, Subject, read_identity};

use super::mutation::{Repeating, edited};

/// 2026-01-01 00:00 UTC.
const WALL: WallTime = WallTime(1_767_225_600_000);

struct ValidInput {
    anchors: Anchors,
    chain: Vec<Vec<u8>>,
}

fn good() -> &'static ValidInput {
    static GOOD: OnceLock<ValidInput> = OnceLock::new();
    GOOD.get_or_init(|| {
        let cluster = "harbour".parse().expect("the name should be valid");
        let authority = Authority::create(&cluster, &Repeating(1), WALL).expect("failed to create the authority");
        let key = SigningKey::generate(&Repeating(2));
        let certificate = authority.certify_issuer(key.public(), NodeId(1), WALL, &Repeating(3));
        let certificate = certificate.expect("failed to certify the issuer");
        let issuer = Issuer::new(cluster.clone(), key, certificate).expect("failed to create the issuer");
        let roles = [Role::Node, Role::Relay].into();
        let subject = Subject { node: NodeId(7), roles, lifetime: CERTIFICATE_LIFETIME };
        let chain = issuer.issue(&subject, SigningKey::generate(&Repeating(4)).public(), WALL, &Repeating(5));
        ValidInput {
            anchors: Anchors::of_authority(cluster, authority.certificate().to_vec()),
            chain: chain.expect("failed to certify the node"),
        }
    })
}

/// Uses the data both as a certificate and as mutations of one certificate in a valid chain.
pub fn run(data: &[u8]) {
    let good = good();
    let Some((which, data)) = data.split_first() else { return };
    let index = usize::from(*which) % good.chain.len();
    let near = edited(&good.chain[index], data);
    for certificate in [data, &near] {
        let mut chain: Vec<&[u8]> = good.chain.iter().map(Vec::as_slice).collect();
        chain[index] = certificate;
        let known = good.chain[index] == certificate;
        let verified = good.anchors.verify_chain(&chain, WALL);
        assert_eq!(
            verified.is_ok(),
            known,
            "an unsigned certificate was accepted, or a valid certificate was rejected"
        );
        if let Err(error) = verified {
            assert!(!error.to_string().is_empty());
        }
        let _ = read_identity(&chain);
        // An unreadable authority is skipped.
        let anchors = Anchors { authorities: vec![certificate.to_vec()], ..good.anchors.clone() };
        let _ = anchors.verify_chain(&[certificate], WALL);
    }
}
