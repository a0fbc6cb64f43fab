//! Fuzzes a node's stored identity.

use postroad_core::codec;

use super::actors::identity::NodeIdentity;

/// Decodes the data as a stored identity. Neither its formatted output nor an error may reveal a key.
pub fn run(data: &[u8]) {
    match codec::decode::<NodeIdentity>(data) {
        Ok(kept) => {
            let again = codec::encode(&kept);
            assert!(codec::decode::<NodeIdentity>(&again).is_ok_and(|read| read == kept));
            let cluster = &kept.cluster;
            let node = kept.node;
            assert_eq!(format!("{kept:?}"), format!("NodeIdentity {{ cluster: {cluster:?}, node: {node:?}, .. }}"));
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}
