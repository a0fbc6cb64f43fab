//! Fuzzes the frames of a compromised owner or standby. The first byte selects a host's call and disk, and the rest is
//! the input that this host receives.

use std::time::Duration;

use postroad_copier::{reencode_frame, undo_restore};
use tokio::{
    io::{AsyncWriteExt as _, duplex},
    time::sleep,
};

use super::{
    host::{SimDataHost, block_on, file_tree},
    story::{Call, RECORDING, RecordedSide, Recording, STREAM_BYTES},
};

/// The header of a frame that no honest owner sends. Its single operation truncates the file `new` beyond its size.
const LONG_CUT: &[u8] = b"\x01\x04\x01\x01\x00\x03new\xc8";

/// Splits bytes into frames according to their claimed lengths. Returns each frame with its header.
fn frames(mut bytes: &[u8]) -> Vec<(&[u8], &[u8])> {
    let mut frames = Vec::new();
    while let Some((lengths, rest)) = bytes.split_first_chunk::<8>() {
        let [head, body] = [0, 4].map(|at| u32::from_le_bytes(std::array::from_fn(|byte| lengths[at + byte])) as usize);
        let (frame, later) = bytes.split_at(bytes.len().min(8 + head + body));
        frames.push((frame, &rest[..head.min(rest.len())]));
        bytes = later;
    }
    if !bytes.is_empty() {
        frames.push((bytes, &[][..]));
    }
    frames
}

/// The input that each host received, with and without `LONG_CUT` inserted before the last frame.
pub fn seeds() -> Vec<Vec<u8>> {
    assert_eq!(reencode_frame(LONG_CUT).as_deref(), Some(LONG_CUT));
    let lengths = [LONG_CUT.len() as u8, 0, 0, 0, 0, 0, 0, 0];
    let mut seeds = Vec::new();
    for (number, side) in RECORDING.sides.iter().enumerate() {
        assert!(block_on(feed(&RECORDING, side, &side.heard)), "side {number} should succeed with its recorded input");
        let (last, _) = frames(&side.heard).pop().expect("each host should have received a frame");
        let earlier = &side.heard[..side.heard.len() - last.len()];
        seeds.push([&[number as u8][..], earlier, last].concat());
        seeds.push([&[number as u8][..], earlier, &lengths[..], LONG_CUT, last].concat());
    }
    seeds
}

pub fn run(data: &[u8]) {
    let Some((number, bytes)) = data.split_first() else { return };
    for (_, head) in frames(bytes) {
        if let Some(written) = reencode_frame(head) {
            assert_eq!(reencode_frame(&written).as_ref(), Some(&written), "the value should round-trip");
        }
    }
    let recording = &*RECORDING;
    block_on(feed(recording, &recording.sides[usize::from(*number) % recording.sides.len()], bytes));
}

/// Acts as the peer, checks the host's files afterwards, and returns whether the host's call succeeded.
async fn feed(recording: &Recording, side: &RecordedSide, bytes: &[u8]) -> bool {
    let host = SimDataHost::new(side.disk.clone());
    let (mut near, mut far) = duplex(STREAM_BYTES);
    let peer = async {
        for (frame, _) in frames(bytes) {
            // The host rejects a frame that arrives too early. The sleep ends once the host has done all that it can.
            sleep(Duration::from_millis(1)).await;
            far.write_all(frame).await.expect("both ends should be open");
        }
        sleep(Duration::from_millis(1)).await;
        far.shutdown().await.expect("both ends should be open");
    };
    let (result, ()) = tokio::join!(biased; Box::pin(side.call.make(&host, &mut near)), peer);
    assert!(!host.lock().has_refused_path, "a path through a symlink was accepted: {result:?}");

    let before = file_tree(&side.disk);
    match side.call {
        Call::Send => assert!(!host.lock().has_written_data, "a sender should not write to its files"),
        // A restore has to trust the standby's data, because the owner has no digest of that restore point.
        Call::Restore if result.is_ok() => {}
        Call::Restore => {
            undo_restore(&mut host.site(), &host.files()).await.expect("failed to undo the restore");
            assert_eq!(file_tree(&host.disk()), before, "{result:?}");
        }
        Call::Receive => {
            let had_copy = recording.generations.contains(&before);
            let has_copy = host.has_copy().await.expect("a peer should not be able to prevent a standby from starting");
            assert_eq!(has_copy, had_copy || result.is_ok(), "{result:?}");
            // No mutation produces a valid digest, so only the files of a recorded commit may count as a copy.
            let after = file_tree(&host.disk());
            assert!(!has_copy || recording.generations.contains(&after), "accepted an invalid copy: {after:?}");
            assert!(!had_copy || result.is_ok() || after == before, "a failed copy left {after:?}");
        }
    }
    result.is_ok()
}
