//! `postroad demo`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};

use super::Context;
use crate::demo::{self, Options};

// The load on the link. Without optimization, the full load would take both cores of a small machine for minutes.
const TRANSFER_MIB: u64 = if demo::IS_DEBUG_BUILD { 32 } else { 256 };
const FLOWS: u64 = if demo::IS_DEBUG_BUILD { 10 } else { 50 };

/// Watch a cluster on this machine show every capability, and outlive failures
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad demo --once\n\n\
                        Starts three control nodes, three relays and two plain nodes, as processes on loopback. They \
                        join by their seeds, and elect a new Raft leader when theirs is killed. Then a link outlives \
                        its relay, a vote finds a blocked server, a workload fails over and a bad deploy is rolled \
                        back, writes follow a database's new primary, a new version of a media table is activated, \
                        and a supervisor restarts a failed actor. The database nodes are small stand-ins. All this \
                        takes about two minutes, and needs neither root nor another program.\n\n\
                        The cluster then runs until Ctrl-C, and the demonstration prints the address of its \
                        console. Whoever has that address can read logs and use every button.\n\n\
                        All files are in postroad-demo-PROCESS in the system's temporary directory, and are removed \
                        at the end unless something failed. The nodes stop with this process, even if it is \
                        killed.\n\n\
                        If a connection stalls for more than 5 s, as it may on a busy machine, the demonstration \
                        says so and goes on. With --once, the exit status is 0 only if every step succeeded, every \
                        byte arrived intact, every connection closed cleanly and none stalled for that long.")]
#[command(args_conflicts_with_subcommands = true)]
pub struct Command {
    #[command(subcommand)]
    other: Option<Other>,
    /// Exit after the last step instead of running until Ctrl-C
    #[arg(long)]
    once: bool,
    /// Keep the demonstration's directory, with its logs
    #[arg(long)]
    keep: bool,
    /// Also allow the forms of the page Act, which restart actors; they take the key in the console's address as token
    #[arg(long)]
    act: bool,
    /// The size of the transfer each way, in MiB
    #[arg(long, hide = true, value_name = "MIB", default_value_t = TRANSFER_MIB, value_parser = clap::value_parser!(u64).range(1..=65_536))]
    transfer_mib: u64,
    /// How many flows of small messages there are
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = FLOWS, value_parser = clap::value_parser!(u64).range(1..=500))]
    flows: u64,
    /// How many times the relay in use is killed
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    deaths: u32,
    /// How many times the relay in use is drained and resumed
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    drains: u32,
    /// How many times both ends of the link are reloaded
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    reloads: u32,
    /// How many times a server is blocked from one zone
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1))]
    blocks: u32,
    /// How many times the node of a workload is killed, and a broken version is deployed
    #[arg(long, hide = true, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1))]
    takeovers: u32,
    /// Only serve the web page of the demonstration's workload, on this port
    #[arg(long, hide = true, value_name = "PORT")]
    web_server: Option<u16>,
    /// The least round trip time between two nodes, in milliseconds
    #[arg(long, hide = true, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=1_000))]
    round_trip_ms: u64,
}

#[derive(Debug, Subcommand)]
enum Other {
    /// Play a live picture in a browser, and kill its media relay
    #[command(after_help = "Example: postroad demo media\n\n\
                            Starts a cluster of one node with a media balancer, two small media relays and a \
                            publisher of a test card on 127.0.0.1, and prints the address of a page that plays the \
                            card over WebTransport. A button on the page kills the media relay in use, which is then \
                            restarted. If nobody presses the button, the relay is killed every 30 s. The page needs \
                            a recent Chrome, Chromium or Edge on this machine.")]
    Media {
        /// Use no browser: kill the media relay once, print how long the viewer's picture froze, and exit
        #[arg(long)]
        once: bool,
        /// Keep the demonstration's directory, with its logs
        #[arg(long)]
        keep: bool,
        /// Only be one of the demonstration's relays, on this port
        #[arg(long, hide = true, value_name = "PORT", requires = "directory")]
        relay: Option<u16>,
        /// Where that relay's certificate is
        #[arg(long, hide = true, value_name = "DIRECTORY", requires = "relay")]
        directory: Option<PathBuf>,
    },
}

impl Command {
    /// Runs the demonstration.
    ///
    /// # Errors
    /// What went wrong.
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
