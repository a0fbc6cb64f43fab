//! After a crash, resets the sessions of the previous process, whose clients would otherwise wait for their timeouts.
//!
//! A QUIC stateless reset is normally a reply to a client's packet, but a viewer that receives nothing sends nothing. A
//! file therefore stores the reset secret and one line per open session, and the next process sends the resets
//! unprompted. The file only has to outlive the process, so it is never synced.

use std::{
    fs::{self, File, OpenOptions},
    future::poll_fn,
    io::{self, Read as _},
    net::{IpAddr, SocketAddr},
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use postroad_core::time::Entropy as _;
use postroad_host::system::entropy::SystemEntropy;
use postroad_runtime::locks::lock;
use postroad_transport::endpoint::{PublicResets, ResetToken};
use quinn::{AsyncUdpSocket, udp::Transmit};
use rustix::{fs::OFlags, process::geteuid};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::limits::CLIENTS_MAX;

/// Each line is JSON, padded with spaces so that it can be overwritten in place. The first line holds the secret.
const LINE_BYTES: usize = 256;

/// The maximum number of queued line writes. If a line is dropped, its client is reset only when it sends its next
/// packet.
const WRITES_MAX: usize = 4_096;

/// The pause before each round of resets. The second round is for lost packets.
const ROUNDS: [Duration; 2] = [Duration::ZERO, Duration::from_millis(300)];

/// The size of a reset packet. Clients cannot distinguish it from a regular packet with the longest connection id.
const RESET_BYTES: usize = 48;

/// The data that is needed to reset a session.
#[derive(Serialize, Deserialize)]
pub(super) struct Client {
    pub(super) address: SocketAddr,
    /// The local address that the client connected to, if the host has several.
    pub(super) dialled: Option<IpAddr>,
    pub(super) token: ResetToken,
}

/// The secret and sessions that the previous process left behind.
pub(super) struct PreviousSessions {
    secret: [u8; 32],
    clients: Vec<Client>,
}

impl PreviousSessions {
    /// Reads the file. If there is none, as after a clean stop, this returns a new secret and no sessions.
    pub(super) fn read(path: &Path) -> Self {
        let bytes = read_own(path).unwrap_or_default();
        let mut lines = bytes.chunks(LINE_BYTES);
        let secret = lines.next().and_then(|line| serde_json::from_slice(line).ok()).unwrap_or_else(|| {
            let mut secret = [0; 32];
            SystemEntropy.fill(&mut secret);
            secret
        });
        Self { secret, clients: lines.filter_map(|line| serde_json::from_slice(line).ok()).collect() }
    }

    pub(super) fn resets(&self) -> PublicResets {
        PublicResets::new(&self.secret)
    }

    /// Sends a reset for each session from the port that the session used.
    pub(super) async fn reset(self, socket: Arc<dyn AsyncUdpSocket>) {
        let mut poller = Arc::clone(&socket).create_io_poller();
        for pause in ROUNDS {
            sleep(pause).await;
            for client in &self.clients {
                let mut packet = [0; RESET_BYTES];
                let (random, token) = packet.split_at_mut(RESET_BYTES - client.token.len());
                SystemEntropy.fill(random);
                // Set the bits of a short header.
                random[0] = 0x40 | random[0] >> 2;
                token.copy_from_slice(&client.token);
                let destination = client.address;
                let src_ip = client.dialled;
                let transmit = Transmit { destination, ecn: None, contents: &packet, segment_size: None, src_ip };
                if poll_fn(|context| poller.as_mut().poll_writable(context)).await.is_ok() {
                    // A failed send is treated like any other packet loss.
                    let _ = socket.try_send(&transmit);
                }
            }
        }
    }
}

/// Reads the file only if this user owns it. The directory may be world-writable, and another user's file could choose
/// the secret and the recipients of packets.
fn read_own(path: &Path) -> io::Result<Vec<u8>> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let found = file.metadata()?;
    let mut bytes = Vec::new();
    if found.is_file() && found.uid() == geteuid().as_raw() {
        file.take(((CLIENTS_MAX + 1) * LINE_BYTES) as u64).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

fn line(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("addresses and bytes are plain data");
    format!("{json:<width$}\n", width = LINE_BYTES - 1)
}

/// The session file of this process.
pub(super) struct SessionFile {
    path: PathBuf,
    /// The unused line numbers, lowest last.
    free: Mutex<Vec<usize>>,
    writes: SyncSender<(usize, String)>,
}

impl SessionFile {
    /// Replaces the previous process's file. A separate thread writes to it, so that a hung disk does not delay
    /// packets.
    pub(super) fn create(path: &Path, left: &PreviousSessions) -> io::Result<Self> {
        // If the removal fails, creating the file reports the error.
        let _ = fs::remove_file(path);
        let file: File = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all_at(line(&left.secret).as_bytes(), 0)?;
        let (writes, lines) = sync_channel::<(usize, String)>(WRITES_MAX);
        thread::Builder::new().name("media-sessions".to_owned()).spawn(move || {
            for (number, line) in lines {
                // A full disk has the same effect as a dropped line.
                let _ = file.write_all_at(line.as_bytes(), (number * LINE_BYTES) as u64);
            }
        })?;
        Ok(Self { path: path.to_owned(), free: Mutex::new((1..=CLIENTS_MAX).rev().collect()), writes })
    }

    /// Records a session in the file until the returned guard is dropped.
    pub(super) fn register(&self, client: &Client) -> Option<SessionEntry<'_>> {
        let number = lock(&self.free).pop()?;
        let _ = self.writes.try_send((number, line(client)));
        Some(SessionEntry { file: self, number })
    }

    /// Removes the file after all sessions have been closed.
    pub(super) fn remove(&self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// The line of an open session.
pub(super) struct SessionEntry<'a> {
    file: &'a SessionFile,
    number: usize,
}

impl Drop for SessionEntry<'_> {
    fn drop(&mut self) {
        let _ = self.file.writes.try_send((self.number, line(&())));
        lock(&self.file.free).push(self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, time::Instant};

    use super::*;

    #[test]
    fn secret_and_open_sessions_survive_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("sessions");
        let first = PreviousSessions::read(&path);
        let file = SessionFile::create(&path, &first).unwrap();
        let longest: SocketAddr = "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff%4294967295]:65535".parse().unwrap();
        let client = |byte| Client { address: longest, dialled: Some(longest.ip()), token: [byte; 16] };
        let [_open, closed, _last] = [253, 254, 255].map(|byte| file.register(&client(byte)));
        drop(closed);
        let started = Instant::now();
        while !PreviousSessions::read(&path).clients.iter().map(|client| client.token[0]).eq([253, 255]) {
            assert!(started.elapsed() < Duration::from_mins(1), "the lines were not written");
            thread::yield_now();
        }
        assert_eq!(PreviousSessions::read(&path).secret, first.secret);

        let link = folder.path().join("link");
        symlink(&path, &link).unwrap();
        assert!(PreviousSessions::read(&link).clients.is_empty());
        file.remove();
        assert_ne!(PreviousSessions::read(&path).secret, first.secret);
    }
}
