//! Linux socket options that none of our dependencies wrap.

use std::{
    os::fd::{AsFd, AsRawFd},
    time::Duration,
};

/// The part of the kernel's `struct tcp_info` (linux/tcp.h) that is read here, up to `tcpi_notsent_bytes`. New fields
/// are only ever added at the end.
const TCP_INFO_BYTES: usize = 148;

/// Returns how long the peer of a TCP socket has failed to acknowledge data, or zero while the peer is responsive.
/// Returns `None` if everything is acknowledged or the socket cannot be queried.
pub(super) fn unacknowledged_for(socket: impl AsFd) -> Option<Duration> {
    let mut info = [0_u8; TCP_INFO_BYTES];
    let mut length = TCP_INFO_BYTES as libc::socklen_t;
    let socket = socket.as_fd();
    // SAFETY: the kernel writes at most `length` bytes to `info`, which has that size and outlives the call, and writes
    // the actual size to `length`. Any bit pattern is a valid byte array, and the borrow keeps the descriptor open.
    #[allow(unsafe_code, reason = "no safe wrapper gives tcpi_notsent_bytes and tcpi_probes")]
    let failed = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    if failed != 0 || (length as usize) < TCP_INFO_BYTES {
        return None;
    }
    read(&info)
}

fn read(info: &[u8; TCP_INFO_BYTES]) -> Option<Duration> {
    let number = |at: usize| u32::from_ne_bytes([info[at], info[at + 1], info[at + 2], info[at + 3]]);
    let retransmits = info[2];
    let probes = info[3];
    let unacknowledged = number(24);
    let not_sent = number(144);
    if unacknowledged == 0 && not_sent == 0 {
        return None;
    }
    // Every acknowledgment resets both counters, even if the peer's window is full. A single zero-window probe may be
    // lost, or go unanswered because it arrived within half a second of another probe.
    let is_unresponsive = retransmits > 0 || probes > 1;
    Some(if is_unresponsive { Duration::from_millis(number(56).into()) } else { Duration::ZERO })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_that_acks_zero_window_probes_is_not_unresponsive() {
        let mut info = [0; TCP_INFO_BYTES];
        assert_eq!(read(&info), None, "all data is acknowledged");
        info[144..148].copy_from_slice(&70_000_u32.to_ne_bytes());
        info[56..60].copy_from_slice(&90_000_u32.to_ne_bytes());
        assert_eq!(read(&info), Some(Duration::ZERO), "the peer acknowledged a zero-window probe");
        info[3] = 1;
        assert_eq!(read(&info), Some(Duration::ZERO), "one probe may be lost");
        info[3] = 2;
        assert_eq!(read(&info), Some(Duration::from_secs(90)), "two probes were not acknowledged");
        info[3] = 0;
        info[2] = 1;
        info[24] = 5;
        assert_eq!(read(&info), Some(Duration::from_secs(90)), "a retransmission was not acknowledged");
    }
}
