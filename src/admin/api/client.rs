//! Re-exports the API client, which is defined in [`postroad_client`].

pub use postroad_client::Client;
