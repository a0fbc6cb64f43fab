//! The valid input for the copier's fuzz targets, recorded from the real copier: a first copy, a restore and a later
//! copy.

use std::{
    future::ready,
    io,
    sync::{Arc, LazyLock},
    time::Duration,
};

use postroad_copier::{Ending, Error, Restore, Sending, Source, files::Kind};
use postroad_core::time::Clock as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};

use super::{
    disk::Disk,
    host::{DATA, FileTree, OWN, SimDataHost, TERM, WORKLOAD, block_on, file_tree},
    packet::FrozenClock,
};

/// A stream of this size never blocks a write, and only uses memory for what is written.
pub(crate) const STREAM_BYTES: usize = 1 << 30;

/// The first access must happen outside a runtime.
pub(crate) static RECORDING: LazyLock<Recording> = LazyLock::new(|| block_on(record_exchanges()));

pub(crate) struct Recording {
    pub(crate) sides: Vec<RecordedSide>,
    /// The owner's files at each of the two copies.
    pub(crate) generations: [FileTree; 2],
    /// The standby's disk after each change, for as long as the later copy's journal exists.
    pub(crate) snapshots: Vec<Disk>,
    /// The owner's disk at the end.
    pub(crate) owner: Disk,
}

/// One side of a conversation, with its initial disk and the bytes that it received.
pub(crate) struct RecordedSide {
    pub(crate) call: Call,
    pub(crate) disk: Disk,
    pub(crate) heard: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(crate) enum Call {
    Send,
    Receive,
    Restore,
}

impl Call {
    pub(crate) async fn make(self, host: &SimDataHost, stream: &mut DuplexStream) -> Result<(), Error> {
        let files = host.files();
        let mut site = host.site();
        match self {
            Self::Send => {
                let sending = Sending {
                    term: TERM,
                    platform: String::new(),
                    freezer: Arc::new(host.clone()),
                    max_pause: Duration::from_secs(1),
                    is_thorough: false,
                    // A move uses every frame that a copy does, and also flushes.
                    ending: Ending::Move { id: 1, stopped: Box::pin(ready(Ok(()))) },
                    progress: Arc::default(),
                };
                site.send(&files, stream, sending).await.map(drop)
            }
            Self::Receive => site.receive(&files, stream, "").await.map(drop),
            Self::Restore => {
                let source = Source::Standby { stream, workload: WORKLOAD, term: TERM, taken: FrozenClock.wall() };
                let mut restore = Restore::begin(&mut site, &files).await?;
                restore.fetch(&files, source).await?;
                restore.write(&files, 1).await
            }
        }
    }
}

/// Forwards the bytes in one direction, and returns them.
async fn tap(mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) -> io::Result<Vec<u8>> {
    let mut heard = Vec::new();
    loop {
        let start = heard.len();
        if from.read_buf(&mut heard).await? == 0 {
            to.shutdown().await?;
            return Ok(heard);
        }
        to.write_all(&heard[start..]).await?;
    }
}

/// Makes an owner call its standby. Both sides must succeed.
pub(crate) async fn run_exchange(owner: &SimDataHost, call: Call, standby: &SimDataHost) -> [RecordedSide; 2] {
    let owners_disk = owner.disk();
    let standbys_disk = standby.disk();
    let (mut near, near_tap) = duplex(STREAM_BYTES);
    let (mut far, far_tap) = duplex(STREAM_BYTES);
    let (from_owner, to_owner) = split(near_tap);
    let (from_standby, to_standby) = split(far_tap);
    let asks = Box::pin(call.make(owner, &mut near));
    let receives = Box::pin(Call::Receive.make(standby, &mut far));
    let (asked, answered, owner_heard, standby_heard) =
        tokio::join!(biased; asks, receives, tap(from_standby, to_owner), tap(from_owner, to_standby));
    assert_eq!((asked, answered), (Ok(()), Ok(())));
    [
        RecordedSide { call, disk: owners_disk, heard: owner_heard.expect("both ends should be open") },
        RecordedSide {
            call: Call::Receive,
            disk: standbys_disk,
            heard: standby_heard.expect("both ends should be open"),
        },
    ]
}

fn add_files(disk: &mut Disk) -> io::Result<()> {
    disk.create(DATA, b"", Kind::Directory, b"")?;
    disk.create(DATA, b"folder", Kind::Directory, b"")?;
    disk.create(DATA, b"up", Kind::Symlink, b"..")?;
    for path in ["folder/file", "cut", "grown", "reshaped"] {
        disk.create(DATA, path.as_bytes(), Kind::File, format!("the bytes of {path}").as_bytes())?;
    }
    disk.link(DATA, b"grown", b"twin")
}

/// Makes one change of each kind that a journal can record.
fn change_files(disk: &mut Disk) -> io::Result<()> {
    disk.rename(DATA, b"folder", b"moved")?;
    disk.remove(DATA, b"reshaped")?;
    disk.create(DATA, b"reshaped", Kind::Fifo, b"")?;
    disk.create(DATA, b"new", Kind::File, b"new bytes")?;
    let cut = disk.find(DATA, b"cut")?;
    disk.resize(cut, 3);
    let grown = disk.find(DATA, b"grown")?;
    disk.modify(grown).content.write(128 << 10, b"after a hole");
    disk.change(grown).attributes.push((b"user.mark".to_vec(), vec![1]));
    Ok(())
}

async fn record_exchanges() -> Recording {
    let mut disk = Disk::new();
    disk.create(OWN, b"", Kind::Directory, b"").expect("the disk should be empty");
    let standby = SimDataHost::new(disk.clone());
    assert_eq!(standby.has_copy().await, Ok(false));
    let owner = SimDataHost::new(disk);
    owner.call(add_files).expect("the names should be unused");
    owner.site().found(&owner.files(), WORKLOAD, TERM).await.expect("the root should exist");

    let mut sides = Vec::from(run_exchange(&owner, Call::Send, &standby).await);
    let first = file_tree(&owner.disk());
    owner.call(change_files).expect("the files should exist");
    // The restore gets a copy of the owner's disk, so that the changes are left for the later copy.
    let restored = SimDataHost::new(owner.disk());
    sides.extend(run_exchange(&restored, Call::Restore, &standby).await);
    assert_eq!(file_tree(&restored.disk()), first);

    standby.lock().snapshots = Some(Vec::new());
    sides.extend(run_exchange(&owner, Call::Send, &standby).await);
    let snapshots = standby.lock().snapshots.take().expect("recording was enabled above");
    Recording { sides, generations: [first, file_tree(&owner.disk())], snapshots, owner: owner.disk() }
}
