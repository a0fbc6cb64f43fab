//! Packs and unpacks a spliced pair of local connections for a handover to the next worker.

use postroad_core::codec::{self, Message};
use postroad_transport::splice::{InTransit, Splice, Suspended};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::ports::handover::Parcel;

/// The next worker may be of any release, so neither this format nor the format of a label may change.
#[derive(Serialize, Deserialize)]
struct Packed<L> {
    /// The owner's metadata for the connection pair.
    label: L,
    /// The fields of each [`InTransit`].
    up: (Vec<u8>, bool),
    down: (Vec<u8>, bool),
}

impl<L: Serialize + DeserializeOwned> Message for Packed<L> {
    const NAME: &'static str = "connection that was handed over";
}

/// Suspends a splice and packs it. On failure, both connections are reset.
pub(crate) fn pack<L: Serialize + DeserializeOwned>(label: L, splice: Splice) -> Option<Parcel> {
    let suspended = splice.suspend().inspect_err(|error| {
        tracing::warn!(%error, "reset a connection that could not be handed over");
    });
    let Suspended { client, node, up, down } = suspended.ok()?;
    let packed = Packed { label, up: (up.bytes, up.has_ended), down: (down.bytes, down.has_ended) };
    Some(Parcel { bytes: codec::encode(&packed), connections: vec![client, node] })
}

/// Unpacks the label and the suspended splice. The connections of an unreadable parcel are reset.
pub(crate) fn unpack<L: Serialize + DeserializeOwned>(parcel: Parcel) -> Option<(L, Suspended)> {
    let transit = |(bytes, has_ended)| InTransit { bytes, has_ended };
    let unusable = match (codec::decode::<Packed<L>>(&parcel.bytes), <[_; 2]>::try_from(parcel.connections)) {
        (Ok(Packed { label, up, down }), Ok([client, node])) => {
            return Some((label, Suspended { client, node, up: transit(up), down: transit(down) }));
        }
        (_, Ok(both)) => Vec::from(both),
        (_, Err(some)) => some,
    };
    tracing::warn!("reset a connection because its handover record is unreadable");
    for mut connection in unusable {
        connection.write.reset();
    }
    None
}
