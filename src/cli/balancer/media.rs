//! `postroad balancer media`, and validation of its media table.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use clap::Args;
use postroad_host::{
    config::{Log, LogFormat, keys::Kind, media::table},
    output::{errors::Failure, format::plural, result::Output},
    system::logging,
};
use postroad_services::media::{
    port::certificate_files,
    standalone::{self, Options},
};
use serde_json::json;

#[derive(Debug, Args)]
pub(super) struct Media {
    /// The media table, which lists media relays and pins. For a template, run: postroad balancer example --media
    #[arg(long, value_name = "FILE")]
    table: PathBuf,
    /// The address and UDP port for viewers and publishers
    #[arg(long, value_name = "ADDRESS")]
    listen: SocketAddr,
    /// The TLS certificate followed by its chain, reloaded when the file changes
    #[arg(long, value_name = "PEM")]
    certificate: PathBuf,
    /// The certificate's private key, which must not be readable by other users
    #[arg(long, value_name = "PEM")]
    key: PathBuf,
    /// A loopback address for status and metrics, such as 127.0.0.1:9444 [default: none]
    #[arg(long, value_name = "ADDRESS", value_parser = loopback)]
    admin: Option<SocketAddr>,
    /// The log level; debug shows why a client was rejected
    #[arg(long, value_name = "LEVEL", env = "POSTROAD_LOG_LEVEL", default_value = "info")]
    #[arg(value_parser = ["error", "warn", "info", "debug", "trace"])]
    log_level: String,
}

fn loopback(text: &str) -> Result<SocketAddr, String> {
    text.parse().ok().filter(|address: &SocketAddr| address.ip().is_loopback()).ok_or_else(|| Kind::Loopback.expected())
}

impl Media {
    pub(super) fn run(&self) -> Result<Output, Failure> {
        logging::start_in(&Log { format: LogFormat::Human, level: self.log_level.clone() }, None)?;
        let certificate = certificate_files(&self.certificate, &self.key);
        standalone::run(Options { table: self.table.clone(), listen: self.listen, certificate, admin: self.admin })?;
        Ok(Output::new(json!({ "stopped": true }), ""))
    }
}

pub(super) fn check(file: &Path) -> Result<Output, Failure> {
    let table = table::load(file)?;
    let relays = plural(table.relays.len() as u64, "relay");
    let pins = plural((table.pins.len() + table.prefix_pins.len()) as u64, "pin");
    let human = format!("{}: valid media table with {relays} and {pins}", file.display());
    Ok(Output::new(json!({ "file": file, "table": table }), human))
}
