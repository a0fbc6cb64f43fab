//! Fuzzes signed snapshots and grants. After any mutation, only the signed content may be accepted.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use postroad_cluster::{
    id::{Generation, LinkId, NodeId, Version},
    relays::grant::{Grant, Right, SignedGrant},
    snapshot::{SignedSnapshot, SnapshotHeader},
};
use postroad_core::{codec, time::WallTime};
use postroad_trust::{
    Anchors, Authority, PublicKey, SigningKey, content_hash, sign_grant, sign_snapshot, verify_grant, verify_snapshot,
};

use super::mutation::{Repeating, edited};

/// 2026-01-01 00:00 UTC.
const WALL: WallTime = WallTime(1_767_225_600_000);

struct ValidInput {
    anchors: Anchors,
    key: PublicKey,
    snapshot: SignedSnapshot,
    grant: SignedGrant,
}

fn good() -> &'static ValidInput {
    static GOOD: OnceLock<ValidInput> = OnceLock::new();
    GOOD.get_or_init(|| {
        let cluster: postroad_cluster::id::Name = "harbour".parse().expect("the name should be valid");
        let authority = Authority::create(&cluster, &Repeating(1), WALL).expect("failed to create the authority");
        let key = SigningKey::generate(&Repeating(2));
        // Invalid content is detected after its hash was checked.
        let content = b"the content of a snapshot".to_vec();
        let header = SnapshotHeader {
            cluster: cluster.clone(),
            recipient: NodeId(7),
            version: Version(5),
            issued: WALL,
            lease: Duration::from_hours(72),
            content_hash: content_hash(&content),
        };
        let certified = authority.certify_snapshot_key(NodeId(1), &key.public());
        let grant = Grant {
            cluster: cluster.clone(),
            link: LinkId(1),
            generation: Generation(1),
            holder: NodeId(7),
            target: NodeId(8),
            right: Right::Open,
            issued: WALL,
            expires: WALL.after(Duration::from_hours(96)),
        };
        ValidInput {
            anchors: Anchors::of_authority(cluster, authority.certificate().to_vec()),
            key: key.public(),
            snapshot: sign_snapshot(&key, NodeId(1), certified, &header, Some(content)),
            grant: sign_grant(&key, NodeId(1), &grant),
        }
    })
}

/// Uses the data as mutations of an encoded snapshot and of an encoded grant.
pub fn run(data: &[u8]) {
    let good = good();
    if let Ok(snapshot) = codec::decode::<SignedSnapshot>(&edited(&codec::encode(&good.snapshot), data)) {
        let code = verify_snapshot(&snapshot, &good.anchors, None).err().map(|error| error.code().as_str());
        // The content does not decode, which is detected only after signature and hash were checked.
        let altered = snapshot != good.snapshot;
        assert!(code.is_some_and(|code| altered || code == "CONTENT_MALFORMED"), "{code:?}");
        assert!(!altered || code != Some("CONTENT_MALFORMED"), "a tampered snapshot was accepted");
    }
    if let Ok(grant) = codec::decode::<SignedGrant>(&edited(&codec::encode(&good.grant), data)) {
        let keys = BTreeMap::from([(NodeId(1), good.key)]);
        let trusted = |signer: NodeId, key: &PublicKey| keys.get(&signer) == Some(key);
        // The authority's signature on the key is not part of what the key signs.
        let is_unaltered = SignedGrant { key_signature: Vec::new(), ..grant.clone() } == good.grant;
        assert_eq!(verify_grant(&grant, &trusted).is_ok(), is_unaltered);
    }
}
