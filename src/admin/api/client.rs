//! The client with which a command calls a node. It lives in [`postroad_client`].

pub use postroad_client::Client;
