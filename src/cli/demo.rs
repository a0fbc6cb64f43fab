//! `postroad demo`: runs a demo cluster on this machine.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};

use super::Context;
use crate::demo::{self, Options};

// The load on the link. In a debug build, the full load would saturate both cores of a small machine for minutes.
const TRANSFER_MIB: u64 = if demo::IS_DEBUG_BUILD { 32 } else { 256 };
const FLOWS: u64 = if demo::IS_DEBUG_BUILD { 10 } else { 50 };

/// Run a demo cluster on this machine and watch it survive failures
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad demo --once\n\n\
                        Starts three control nodes, three relays and two plain nodes as processes on loopback, and \
                        joins them into a cluster. The demo takes about two minutes, and does not need root or any \
                        other software.\n\n\
                        It shows these scenarios, with small mock servers in place of real databases:\n\
                        \x20 - The Raft leader is killed, and a new one is elected.\n\
                        \x20 - A link survives the loss of its relay.\n\
                        \x20 - The nodes vote to mark a blocked server as down.\n\
                        \x20 - A workload fails over, and a bad deploy is rolled back.\n\
                        \x20 - Writes follow a database's new primary.\n\
                        \x20 - A new version of a media table is activated.\n\
                        \x20 - A supervisor restarts a failed actor.\n\n\
                        The demo then prints the URL of its console, and the cluster runs until Ctrl-C. Anyone with \
                        that URL can read logs and use every button.\n\n\
                        All files are in postroad-demo-PROCESS in the system's temporary directory. They are \
                        removed on exit unless something failed. The nodes stop when this process exits, even if it \
                        is killed.\n\n\
                        If a connection stalls for more than 5 s, which can happen on a busy machine, the demo \
                        reports it and continues. With --once, the exit status is 0 only if every step succeeded, \
                        all data arrived intact, and every connection closed cleanly without such a stall.")]
#[command(args_conflicts_with_subcommands = true)]
pub struct Command {
    #[command(subcommand)]
    other: Option<Other>,
    /// Exit after the last step instead of running until Ctrl-C
    #[arg(long)]
    once: bool,
    /// Keep the demo's directory and logs
    #[arg(long)]
    keep: bool,
    /// Enable the forms on the Audit page, which restart actors. Use the key in the console URL as the token
    #[arg(long)]
    act: bool,
    /// The transfer size in each direction, in MiB
    #[arg(long, hide = true, value_name = "MIB", default_value_t = TRANSFER_MIB, value_parser = clap::value_parser!(u64).range(1..=65_536))]
    transfer_mib: u64,
    /// Number of flows that send small messages
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = FLOWS, value_parser = clap::value_parser!(u64).range(1..=500))]
    flows: u64,
    /// How many times to kill the active relay
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    deaths: u32,
    /// How many times to drain and resume the active relay
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    drains: u32,
    /// How many times to reload both ends of the link
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    reloads: u32,
    /// How many times to block a server from one zone
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1))]
    blocks: u32,
    /// How many times to kill a workload's node and deploy a broken version
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1))]
    takeovers: u32,
    /// Only serve the demo workload's web page, on this port
    #[arg(long, hide = true, value_name = "PORT")]
    web_server: Option<u16>,
    /// The minimum round-trip time between two nodes, in milliseconds
    #[arg(long, hide = true, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=1_000))]
    round_trip_ms: u64,
}

#[derive(Debug, Subcommand)]
enum Other {
    /// Play a live stream in a browser and kill its media relay
    #[command(after_help = "Example: postroad demo media\n\n\
                            Starts a single-node cluster on 127.0.0.1 with a media balancer, two small media relays \
                            and a test pattern publisher. It prints the URL of a page that plays the stream over \
                            WebTransport. A button on the page kills the active media relay, which is then \
                            restarted. If you do not press the button, the relay is killed every 30 s. The page \
                            needs a recent Chrome, Chromium or Edge on this machine.")]
    Media {
        /// Run without a browser: kill the media relay once, print how long the stream froze, and exit
        #[arg(long)]
        once: bool,
        /// Keep the demo's directory and logs
        #[arg(long)]
        keep: bool,
        /// Only run one of the demo's media relays, on this port
        #[arg(long, hide = true, value_name = "PORT", requires = "directory")]
        relay: Option<u16>,
        /// The directory with that relay's certificate
        #[arg(long, hide = true, value_name = "DIRECTORY", requires = "relay")]
        directory: Option<PathBuf>,
    },
}

impl Command {
    /// Runs the demo.
    ///
    /// # Errors
    /// Fails if the demo cannot start or one of its steps fails.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let progress = ProgressOutput::new(context.style, context.global.json);
        if let Some(Other::Media { once, keep, relay, directory }) = &self.other {
            return match relay.zip(directory.as_ref()) {
                Some((port, directory)) => demo::media::run_relay(port, directory),
                None => demo::media::run(*once, *keep, &progress),
            };
        }
        if let Some(port) = self.web_server {
            let ended = demo::takeover::serve(port);
            let failed =
                |error| Failure::failed("DEMO_NO_PORTS", format!("could not listen on 127.0.0.1:{port}: {error}"));
            return ended.map(|()| Output::default()).map_err(failed);
        }
        let options = Options {
            once: self.once,
            keep: self.keep,
            act: self.act,
            transfer_bytes: self.transfer_mib << 20,
            flows: self.flows,
            deaths: self.deaths,
            drains: self.drains,
            reloads: self.reloads,
            blocks: self.blocks,
            takeovers: self.takeovers,
            round_trip: Duration::from_millis(self.round_trip_ms),
        };
        demo::run(&options, &progress)
    }
}
