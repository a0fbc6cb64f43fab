//! Makes a staging copy on the same host, which a backup can read while the workload keeps writing.

use std::{sync::Arc, time::Duration};

use postroad_core::time::{Clock, WallTime};

use crate::{
    error::Error,
    files::Files,
    limits::BODY_BYTES_MAX,
    ports::{Freezer, Threads},
    send::{Ending, Sending},
    site::Site,
};

/// The workload id and the term. Any value works, because both records are discarded.
const FIRST: u64 = 1;

/// The source and destination of a local copy. Each needs an empty copier directory, and `stage` must have no files.
pub struct Staging {
    pub data: Arc<dyn Files>,
    pub stage: Arc<dyn Files>,
    pub freezer: Arc<dyn Freezer>,
    pub max_pause: Duration,
}

/// Makes a consistent copy of the data, and returns the point in time that it represents.
pub async fn stage(staging: Staging, threads: Arc<dyn Threads>, clock: Arc<dyn Clock>) -> Result<WallTime, Error> {
    let Staging { data, stage, freezer, max_pause } = staging;
    let mut sender = Site::new(Arc::clone(&threads), Arc::clone(&clock));
    let mut receiver = Site::new(threads, clock);
    sender.found(&data, FIRST, FIRST).await?;
    receiver.stand_by(&stage, FIRST, FIRST, None).await?;

    let sending = Sending {
        term: FIRST,
        platform: String::new(),
        freezer,
        max_pause,
        is_thorough: false,
        ending: Ending::Freeze,
        progress: Arc::default(),
    };
    let (mut near, mut far) = tokio::io::duplex(BODY_BYTES_MAX);
    let (sent, received) =
        tokio::join!(biased; sender.send(&data, &mut near, sending), receiver.receive_as(None, &stage, &mut far, ""));
    // The sender also reports the receiver's error.
    drop(received);
    sent?.copy.map(|copy| copy.taken).ok_or_else(|| Error::Failed("the copy was not recorded".into()))
}
