//! The real implementations of the ports, and other Linux-specific code.
//!
//! - [`clock`], [`entropy`], [`disk`], [`net`], `files`: the ports
//! - [`certificate`]: this host's TLS server certificates
//! - [`dial`]: connections to servers outside the cluster
//! - [`handover`]: the worker's interface to its supervisor
//! - `hook`: running programs named in the host's configuration
//! - [`http`]: the user agent and protocol of outgoing HTTP requests
//! - `limiter`: limits on concurrent clients and requests
//! - [`logging`]: text or JSON logs on standard error
//! - [`owner`]: running as root in a data directory that belongs to a service user
//! - `runtimes`: the process's tokio runtimes and threads
//! - `signals`: stop and reload signals
//! - `systemd`: notifications to the service manager
//! - [`parent_watch`]: detecting that the parent process has exited

pub mod certificate;
pub mod clock;
pub mod dial;
pub mod disk;
pub mod entropy;
#[doc(hidden)]
pub mod files;
pub mod handover;
#[doc(hidden)]
pub mod hook;
pub mod http;
pub mod limiter;
pub mod logging;
pub mod net;
pub mod owner;
pub mod parent_watch;
pub mod runtimes;
pub mod signals;
pub mod systemd;
pub mod web;

/// The path of the running binary, which stays valid after an update replaces the file.
#[doc(hidden)]
pub const OWN_PROGRAM: &str = "/proc/self/exe";
