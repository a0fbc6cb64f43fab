//! The fuzz targets, which feed arbitrary bytes to the product's parsers. Each target is the `run` function of a module
//! that is named after its input, such as [`wire`].
//!
//! `tests/checks/fuzz.rs` runs the targets on mutations of valid input, which [`mutation`] produces. The binaries in
//! `tests/fuzz/bins/` run them under libFuzzer.

// Otherwise the product files below would bring in their unit tests, which already run in their own crates.
#![cfg(not(test))]

pub mod authority;
pub mod certificate;
pub mod config;
pub mod copier_frames;
pub mod copier_journal;
pub mod dns;
mod host;
pub mod http;
pub mod identity;
pub mod lane;
pub mod media;
pub mod mutation;
pub mod packet;
pub mod proxy_header;
pub mod refusal;
pub mod snapshot;
mod story;
pub mod tcp_packets;
pub mod token;
pub mod wire;

// These parsers are private to the ingress.
#[path = "../../../src/ingress/upstream/http1/decode.rs"]
mod decode;
#[path = "../../../src/ingress/downstream/proxy_protocol.rs"]
mod proxy_protocol;

// The copier's targets use the simulated disk without the rest of the simulation, which `host` replaces.
#[path = "../../../simulations/src/data/content.rs"]
#[allow(dead_code, reason = "the simulation needs the rest")]
mod content;
#[path = "../../../simulations/src/data/disk.rs"]
#[allow(dead_code, reason = "the simulation needs the rest")]
mod disk;
#[path = "../../../simulations/src/data/files.rs"]
mod files;

// These files are compiled here because their crates, the actors and the services, take minutes to build with coverage.
#[path = "../../../actors/src"]
pub mod actors {
    #[allow(dead_code, reason = "the node needs the rest")]
    pub mod identity;
}
#[path = "../../../src/services"]
pub mod services {
    pub mod health {
        pub mod dns {
            pub mod zone;
        }
    }
    pub mod media {
        pub mod wire;
    }
}
