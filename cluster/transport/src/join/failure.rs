//! The errors of a failed join, including the result from each seed address and what to do next.

use core::fmt;
use std::{net::SocketAddr, time::Duration};

use postroad_cluster::refusal::{Kind, Refusal};
use postroad_trust::{Fingerprint, TrustError};

use crate::connection::CloseReason;

/// Why a join failed. Nothing has changed locally, and it is safe to retry with the same token and key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinError {
    /// No seed address was given.
    NoSeeds,
    /// A control node rejected the join, and every other control node would too.
    Refused {
        seed: SocketAddr,
        /// The reason for the rejection.
        refusal: Refusal,
    },
    /// No seed gave a final response. Holds the result for each address, in the order in which they were tried.
    NoAnswer(Vec<(SocketAddr, SeedFailure)>),
    /// The socket cannot be used.
    Socket(String),
}

/// Why the attempt with one seed address failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeedFailure {
    /// The seed did not respond within this time.
    TimedOut(Duration),
    /// The seed is not a control node of the cluster with the expected fingerprint. No proof was sent to it.
    Untrusted {
        /// Why verification failed.
        error: TrustError,
        /// The fingerprint of the authority that the seed presented, if any.
        shown: Option<Fingerprint>,
    },
    /// The connection failed or was closed.
    Closed(CloseReason),
    /// The seed cannot handle the join right now, but another seed may.
    Later(Refusal),
    /// The response cannot be decoded or does not match the request.
    Malformed(String),
}

impl JoinError {
    /// The stable code for scripts. This is the rejection's code, or else the code of the first seed that was
    /// reachable, or else `SEEDS_UNREACHABLE`.
    pub fn code(&self) -> &'static str {
        self.classify().0
    }

    /// The category of the error.
    pub fn kind(&self) -> Kind {
        self.classify().1
    }

    fn classify(&self) -> (&'static str, Kind) {
        match self {
            Self::NoSeeds => ("SEEDS_MISSING", Kind::Unreachable),
            Self::Refused { refusal, .. } => (refusal.code.as_str(), refusal.code.kind()),
            Self::Socket(_) => ("SOCKET", Kind::Failed),
            Self::NoAnswer(attempts) => {
                let specific = attempts.iter().find_map(|(_, failure)| failure.specific_code());
                specific.unwrap_or(("SEEDS_UNREACHABLE", Kind::Unreachable))
            }
        }
    }
}

impl SeedFailure {
    /// Returns the code and its kind, or `None` if the seed was simply unreachable.
    fn specific_code(&self) -> Option<(&'static str, Kind)> {
        let code = match self {
            Self::Untrusted { error, .. } => error.code(),
            Self::Later(refusal) => refusal.code,
            Self::Malformed(_) => return Some(("MALFORMED", Kind::Refused)),
            Self::TimedOut(_) | Self::Closed(_) => return None,
        };
        Some((code.as_str(), code.kind()))
    }
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSeeds => f.write_str("no control node address was given; pass one with the token"),
            Self::Refused { seed, refusal } => write!(f, "join rejected by {seed}: {refusal}"),
            Self::Socket(reason) => write!(f, "the UDP socket cannot be used: {reason}"),
            Self::NoAnswer(attempts) => {
                write!(f, "no control node accepted the join")?;
                for (seed, failure) in attempts {
                    write!(f, "; {seed}: {failure}")?;
                }
                f.write_str(". Nothing has changed, so you can run the same command again")
            }
        }
    }
}

impl fmt::Display for SeedFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut(after) => {
                write!(
                    f,
                    "no response within {} ms, check that this address is reachable over UDP or TCP",
                    after.as_millis()
                )
            }
            Self::Untrusted { error, shown: Some(shown) } => write!(f, "{error} (it presented {shown})"),
            Self::Untrusted { error, shown: None } => error.fmt(f),
            Self::Closed(closed) => closed.fmt(f),
            Self::Later(refusal) => refusal.fmt(f),
            Self::Malformed(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for JoinError {}
