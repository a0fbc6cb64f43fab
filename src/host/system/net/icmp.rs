//! The ICMP errors that come back for the packets of a UDP socket, from its error queue (`IP_RECVERR`).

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

/// Room for the error, and for the other control messages that the socket asks for.
const CONTROL_BYTES: usize = 512;

/// So many errors within [`FLOOD_INTERVAL`] are a flood: a host sends a few in a second.
const FLOOD_ERRORS: usize = 1_000;
const FLOOD_INTERVAL: Duration = Duration::from_secs(1);

/// How long errors are ignored then. Each may fail a send, and takes room in the receive buffer.
const FLOOD_PAUSE: Duration = Duration::from_secs(10);

/// Reports the packets that meet a closed port, until it is dropped.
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
            tracing::warn!(seconds = FLOOD_PAUSE.as_secs(), "a flood of ICMP errors is ignored for a while");
            queue.set_enabled(false)?;
            sleep(FLOOD_PAUSE).await;
        }
    }
}

/// The error queue of a socket. It is turned off when this is dropped, or unread errors would fill the receive buffer.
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
        // It fails only where it could not be turned on.
        let _ = self.set_enabled(false);
    }
}

/// Takes the next error, and returns the first bytes of its packet if that met a closed port. `WouldBlock` if there is none.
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

/// Whether ICMP may have caused this error. Linux fails the socket's next call with it, whatever that call is about.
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
