//! `[media]`: the port of this host's media balancer. Its [`table`] has a file of its own.

pub mod table;

use std::{net::SocketAddr, path::PathBuf};

use super::{Setting, text};

/// The section as it was written. Each value is valid by itself, and the media port checks their combination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Media {
    /// Where it accepts clients.
    pub listen: Option<SocketAddr>,
    /// The certificate that it shows them.
    pub certificate: Option<PathBuf>,
    /// The certificate's key.
    pub key: Option<PathBuf>,
}

pub(super) fn read(settings: &[Setting]) -> Media {
    let of = |name| text(settings, "media", name);
    Media {
        listen: of("listen").map(|text| text.parse().expect("the key's kind was checked")),
        certificate: of("certificate").map(PathBuf::from),
        key: of("key").map(PathBuf::from),
    }
}
