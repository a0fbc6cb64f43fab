//! The real side of every port, and other code for this operating system.
//!
//! - [`clock`], [`entropy`], [`disk`], [`net`], `files`: the ports
//! - [`certificate`]: what this host shows to clients over TLS
//! - [`dial`]: connections to servers outside of the cluster
//! - [`handover`]: a worker's side of its supervisor
//! - `hook`: programs that the host's configuration names
//! - [`http`]: what Postroad says about itself in HTTP requests
//! - `limiter`: how many clients and requests there may be
//! - [`logging`]: lines for people or JSON on standard error
//! - [`owner`]: root in the data directory of a service's user
//! - `runtimes`: the threads of a process
//! - `signals`: what stops a process, or makes it read its file again
//! - `systemd`: notifications to the service manager
//! - [`parent_watch`]: the end of the process that started this one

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

/// This program, also after an update has replaced its file.
#[doc(hidden)]
pub const OWN_PROGRAM: &str = "/proc/self/exe";
