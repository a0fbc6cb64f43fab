//! The `[media]` section, which configures the media balancer's listener. The media [`table`] is a separate file.

pub mod table;

use std::{net::SocketAddr, path::PathBuf};

use super::{Setting, text};

/// The section as written. Each value is valid on its own, and the media port validates the combination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Media {
    /// The listen address for clients.
    pub listen: Option<SocketAddr>,
    /// The TLS certificate.
    pub certificate: Option<PathBuf>,
    /// The certificate's key.
    pub key: Option<PathBuf>,
}

pub(super) fn read(settings: &[Setting]) -> Media {
    let media_text = |name| text(settings, "media", name);
    Media {
        listen: media_text("listen").map(|text| text.parse().expect("the key's kind was checked")),
        certificate: media_text("certificate").map(PathBuf::from),
        key: media_text("key").map(PathBuf::from),
    }
}
