//! Reads the ICMP errors for a UDP socket's packets from the socket's error queue (`IP_RECVERR`).

use std::{
    convert::Infallible,
    io::{self, IoSliceMut},
    net::UdpSocket,
    os::fd::AsRawFd,
    sync::Arc,
    time::Duration,
};

use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use postroad_transport::{network::OnRefused, packet::HEADER_BYTES};
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::{Instant, sleep},
};

/// The buffer size for the error and the other control messages that are enabled on the socket.
const CONTROL_BYTES: usize = 512;

/// This many errors within [`FLOOD_INTERVAL`] count as a flood. A host normally sends only a few per second.
const FLOOD_ERRORS: usize = 1_000;
const FLOOD_INTERVAL: Duration = Duration::from_secs(1);

/// How long errors are ignored after a flood. Each error can fail a send and takes up space in the receive buffer.
const FLOOD_PAUSE: Duration = Duration::from_secs(10);

/// Reports packets that were sent to a closed port, until the future is dropped.
pub(super) async fn watch(socket: Arc<AsyncFd<UdpSocket>>, mut refused: OnRefused) -> io::Result<Infallible> {
    let queue = ErrorQueue(socket.get_ref());
    loop {
        queue.set_enabled(true)?;
        let began = Instant::now();
        for _ in 0..FLOOD_ERRORS {
            if let Some(quoted) = socket.async_io(Interest::ERROR, take_refused).await? {
                refused(&quoted);
            }
        }
        if began.elapsed() < FLOOD_INTERVAL {
            tracing::warn!(seconds = FLOOD_PAUSE.as_secs(), "temporarily ignoring a flood of ICMP errors");
            queue.set_enabled(false)?;
            sleep(FLOOD_PAUSE).await;
        }
    }
}

/// A socket's error queue. It is disabled on drop, because unread errors would fill the receive buffer.
struct ErrorQueue<'a>(&'a UdpSocket);

impl ErrorQueue<'_> {
    fn set_enabled(&self, is_enabled: bool) -> io::Result<()> {
        if self.0.local_addr()?.is_ipv6() {
            setsockopt(self.0, sockopt::Ipv6RecvErr, &is_enabled)?;
        }
        Ok(setsockopt(self.0, sockopt::Ipv4RecvErr, &is_enabled)?)
    }
}

impl Drop for ErrorQueue<'_> {
    fn drop(&mut self) {
        // This fails only if the queue could not be enabled in the first place.
        let _ = self.set_enabled(false);
    }
}

/// Takes the next error. If it is for a closed port, returns the first bytes of the packet that caused it. Returns
/// `WouldBlock` if the queue is empty.
fn take_refused(socket: &UdpSocket) -> io::Result<Option<Vec<u8>>> {
    let mut quoted = [0; HEADER_BYTES];
    let mut control = vec![0; CONTROL_BYTES];
    let mut slices = [IoSliceMut::new(&mut quoted)];
    let received = recvmsg::<()>(socket.as_raw_fd(), &mut slices, Some(&mut control), MsgFlags::MSG_ERRQUEUE)?;
    let is_refused = received.cmsgs().into_iter().flatten().any(|message| match message {
        ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
            error.ee_errno == libc::ECONNREFUSED.cast_unsigned()
        }
        _ => false,
    });
    let length = received.bytes;
    Ok(is_refused.then(|| quoted[..length].to_vec()))
}

/// Whether ICMP may have caused this error. Linux reports an ICMP error on the socket's next call, even an unrelated
/// call.
pub(super) fn may_have_caused(error: &io::Error) -> bool {
    const ERRORS: [i32; 10] = [
        libc::EACCES,
        libc::ECONNREFUSED,
        libc::EHOSTDOWN,
        libc::EHOSTUNREACH,
        libc::EMSGSIZE,
        libc::ENETUNREACH,
        libc::ENONET,
        libc::ENOPROTOOPT,
        libc::EOPNOTSUPP,
        libc::EPROTO,
    ];
    error.raw_os_error().is_some_and(|number| ERRORS.contains(&number))
}
