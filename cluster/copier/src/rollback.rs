//! Lets an owner ask the standby whether the owner's disk was rolled back, without making a copy.

use std::sync::Arc;

use crate::{
    error::Error,
    files::Files,
    receive::OWNER_ROLLED_BACK,
    recovery::load,
    roots::Identity,
    site::Site,
    wire::{Frame, Offer, Stream, Wire, drive, unexpected_frame},
};

/// Returns whether the standby has a copy that is newer than the owner's files.
///
/// This offers a copy and then withdraws the offer, so every standby understands it. A standby with a newer copy
/// rejects the offer, and records the rollback.
pub async fn is_rolled_back(
    site: &Site,
    files: &Arc<dyn Files>,
    stream: &mut (dyn Stream + '_),
    platform: String,
) -> Result<bool, Error> {
    let work = site.work(files);
    let state = load(&work).await?.ok_or_else(|| Error::Lost("this host has no record of the data".into()))?;
    let is_file = |name: &String| state.roots.get(name) == Some(&Identity::File);
    let offer = Offer {
        workload: state.record.workload,
        term: state.record.term,
        platform,
        roots: work.roots().iter().map(|name| (name.clone(), is_file(name))).collect(),
        digests: work.roots().iter().map(|name| state.digests.get(name).copied().unwrap_or_default()).collect(),
        is_thorough: false,
    };
    let (mut wire, io_loop) = Wire::open(stream, work.clock);
    let exchange = async {
        let response = send_offer(&mut wire, state.counter, offer).await;
        let withdrawal = Error::Failed("the offer was only a check for a newer copy".into());
        wire.close(Some("the owner"), Some(&withdrawal)).await;
        response
    };
    match drive(io_loop, Box::pin(exchange)).await {
        Ok(Frame::Accept(_)) => Ok(false),
        Ok(_) => Err(unexpected_frame()),
        Err(Error::Unsound(reason)) if reason.ends_with(OWNER_ROLLED_BACK) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns the standby's response.
async fn send_offer(wire: &mut Wire<'_>, counter: u64, offer: Offer) -> Result<Frame, Error> {
    wire.send(Frame::Counter(counter)).await?;
    wire.send(Frame::Offer(offer)).await?;
    Ok(wire.receive().await?.0)
}
