//! Limits for the data path of balancers, and for PROXY headers.

use core::time::Duration;

/// Maximum number of bytes that a balancer copies in one read, about the size of one database write. A connection
/// buffers this much for a peer that is not reading.
pub const SPLICE_COPY_BYTES: usize = 16 << 10;

/// Number of consecutive full reads after which a connection's data goes through a kernel pipe. With a lower number,
/// single large rows would use up pipes.
pub const SPLICE_BULK_READS: u8 = 2;

/// Number of bytes that are moved into a kernel pipe at once. More would exceed the CPU cache without saving system
/// calls.
pub const SPLICE_PIPE_BYTES: usize = 256 << 10;

/// Maximum number of kernel pipes per process. Additional bulk transfers are copied. At 64 pages per pipe, the total
/// stays below the 16,384 pages that Linux allows per user.
pub const SPLICE_PIPES_MAX: usize = 64;

/// Number of bytes that one direction of a connection transfers before it yields to the other connections on its
/// thread. This takes well under 1 ms.
pub const SPLICE_TURN_BYTES: u64 = 1 << 20;

/// Idle timeout of a half-closed connection (DB-33). This allows for long queries, and still removes abandoned
/// connections within an hour.
pub const SPLICE_SILENT_TIMEOUT: Duration = Duration::from_mins(30);

/// How long a peer's host may leave data unacknowledged. This allows about seven retransmissions, whereas Linux would
/// retry for 15 minutes.
pub const SPLICE_UNANSWERED_TIMEOUT: Duration = Duration::from_secs(30);

/// Minimum interval between two checks for timed-out connections.
pub const SPLICE_CHECK_MIN: Duration = Duration::from_millis(10);

/// Maximum interval between two checks for timed-out connections.
pub const SPLICE_CHECK_MAX: Duration = Duration::from_secs(5);

/// Maximum size of a PROXY header, which is the fixed part plus the largest 16-bit length.
pub const PROXY_HEADER_BYTES_MAX: usize = 16 + u16::MAX as usize;

/// The size of the Unix socket addresses in a PROXY header, which are skipped.
pub const PROXY_HEADER_UNIX_BYTES: usize = 216;

/// Timeout for a trusted sender to send its PROXY header. Senders do so immediately, and the timeout allows for a lost
/// packet.
pub const PROXY_HEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of addresses and networks that are trusted to send PROXY headers. Every connection is checked against
/// all of them.
pub const PROXY_SOURCES_MAX: usize = 64;

/// Maximum size of a PostgreSQL client's startup message. The server has the same limit.
pub const STARTUP_BYTES_MAX: usize = 10_000;

/// How long a rejected database client has to send its startup message, read the error and close the connection.
pub const CLIENT_ERROR_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of bytes of a PROXY header that are read at once. Typical headers are 28 to 52 bytes.
pub const PROXY_HEADER_READ_BYTES: usize = 256;
