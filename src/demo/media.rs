//! `postroad demo media`: streams a test card from a publisher through a balancer and a media relay to a browser, and
//! then kills the relay.
//!
//! - [`cluster`] runs the processes, and [`certificate`] creates their certificate.
//! - `card` draws the picture, and `page` serves the web page that plays it.
//! - `relay` and [`client`] speak Media over QUIC, using `peer` and [`track`].
//! - `new_table` reuses these parts for a step of `postroad demo`.

mod card;
pub mod certificate;
pub mod client;
pub mod cluster;
pub(super) mod new_table;
mod page;
mod peer;
mod relay;
pub mod track;

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use postroad_admin::console::actions::{self, ActionFiles};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};
use postroad_runtime::locks::lock;
use postroad_services::media::dial::Dialer;
use serde_json::{Value, json};
use tokio::{task::JoinSet, time::sleep};

use self::{
    client::Viewer,
    cluster::{Cluster, RELAYS, Status},
    page::Page,
    track::Track,
};
use super::{
    fleet::{self, Fleet, Role},
    lifetime,
    report::milliseconds,
    setup::FIRST,
    timeouts::WAIT_TIMEOUT,
};

/// How often the agent's status and the page's button are polled.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a relay stays down, so that the user can see it.
const DOWNTIME: Duration = Duration::from_secs(3);
/// A relay is killed after this time if nobody has pressed the button.
const KILL_AFTER: Duration = Duration::from_secs(30);

/// Runs the demo until Ctrl-C or, with `once`, until one relay has been killed.
///
/// # Errors
/// Fails if a step fails. All of the demo's processes have exited by then.
pub fn run(once: bool, keep: bool, progress: &ProgressOutput) -> Result<Output, Failure> {
    let fleet = Fleet::of(fleet::this_program()?, &[(FIRST, Role::Control, "1")], keep)?;
    lifetime::run(fleet, progress, async |fleet| {
        let asked_to_end = lifetime::signals()?;
        let mut last_kill = Value::Null;
        let shown = async {
            let mut demo = Demo::start(fleet, progress).await?;
            if !once {
                demo.open_page().await?;
                loop {
                    demo.wait_for_turn().await?;
                    last_kill = demo.kill().await?;
                }
            }
            demo.kill().await
        };
        let signal = tokio::select! {
            biased;
            signal = asked_to_end => signal,
            shown = shown => return Ok(Output::new(shown?, "")),
        };
        if once {
            return Err(lifetime::interrupted(signal));
        }
        Ok(lifetime::stopped(last_kill, progress))
    })
}

/// Runs this process as one of the demo's media relays.
///
/// # Errors
/// Fails if the port is in use or `directory` has no certificate.
pub fn run_relay(port: u16, directory: &Path) -> Result<Output, Failure> {
    lifetime::runtime()?.block_on(relay::serve(port, directory)).map(|()| Output::default())
}

/// Publishes the test card as `track` through the balancer on `port`, and starts `viewer`. A client that exits returns
/// the reason.
fn start_clients(port: u16, fingerprint: &str, track: &Arc<Track>, viewer: &Arc<Viewer>) -> JoinSet<String> {
    let mut clients = JoinSet::new();
    let balancer = client::server(port, fingerprint);
    let track = Arc::clone(track);
    let server = balancer.clone();
    clients.spawn(async move {
        let dialer = Dialer::default();
        tokio::select! {
            biased;
            () = card::play(&track) => "the test pattern stopped".to_owned(),
            why = client::publish(&dialer, &server, &track) => format!("the publisher stopped: {why}"),
        }
    });
    let viewer = Arc::clone(viewer);
    clients.spawn(async move { format!("the viewer stopped: {}", viewer.watch(&Dialer::default(), &balancer).await) });
    clients
}

struct Demo<'a> {
    cluster: Cluster<'a>,
    progress: &'a ProgressOutput,
    page: Arc<Page>,
    track: Arc<Track>,
    viewer: Arc<Viewer>,
    /// The publisher and the viewer. A client that exits returns the reason.
    clients: JoinSet<String>,
}

impl<'a> Demo<'a> {
    /// Starts everything, and waits until the built-in viewer receives the picture.
    async fn start(fleet: &'a mut Fleet, progress: &'a ProgressOutput) -> Result<Self, Failure> {
        let name = progress.style().heading("Postroad");
        let directory = fleet.directory.display();
        progress.line(format!("{name}: live media on this machine, in {directory}"));
        let console = format!("http://127.0.0.1:{}/media", fleet.member(FIRST)?.console);
        let cluster = Cluster::start(fleet).await?;
        let balancer = format!("https://127.0.0.1:{}", cluster.port);
        let fingerprint = cluster.fingerprint.clone();
        progress.line(format!("  {FIRST} balances {balancer} across the media relays {}", RELAYS.join(" and ")));
        let page = Arc::new(Page { balancer, fingerprint, console, ..Page::default() });
        let mut demo =
            Self { cluster, progress, page, track: Arc::default(), viewer: Arc::default(), clients: JoinSet::new() };
        demo.wait_until("both media relays are up", |_, status| status.is_ready).await?;
        demo.clients = start_clients(demo.cluster.port, &demo.cluster.fingerprint, &demo.track, &demo.viewer);
        let status = demo.wait_until("the viewer receives video", |demo, _| demo.viewer.newest().is_some()).await?;
        let rate = card::FRAMES_PER_SECOND;
        progress.line(format!(
            "  a viewer receives a test pattern at {rate} frames per second via {}",
            demo.place(&status)
        ));
        Ok(demo)
    }

    async fn open_page(&self) -> Result<(), Failure> {
        let address = Arc::clone(&self.page).serve().await.map_err(|error| {
            Failure::failed("DEMO_NO_PORTS", format!("could not listen for the page on 127.0.0.1: {error}"))
        })?;
        let page = self.progress.style().heading(format!("http://{address}/"));
        // Only the terminal gets the token, because every user of this machine can read the demo's page.
        let tokens = ActionFiles::within(&self.cluster.fleet.member(FIRST)?.data);
        let token = tokens.make_token(&"demo".parse().expect("valid name"), actions::Role::Read)?;
        let console = format!("{}#key={token}", self.page.console);
        self.progress.line(format!("\nWatch it and kill its relay:  {page}\nCluster console:              {console}"));
        self.progress.line("Ctrl-C stops everything.\n");
        Ok(())
    }

    /// Restarts dead relays, and waits until it is time for the next kill.
    async fn wait_for_turn(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            if began.elapsed() >= DOWNTIME {
                self.cluster.start_relays()?;
            }
            let is_ready = self.check().await?.is_ready;
            if (self.page.wants_kill.swap(false, Relaxed) || began.elapsed() >= KILL_AFTER) && is_ready {
                return Ok(());
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Kills the active relay, and waits until the viewer receives a frame that was produced afterwards.
    async fn kill(&mut self) -> Result<Value, Failure> {
        let before = self.wait_until("both media relays are up", |_, status| status.is_ready).await?;
        let style = self.progress.style();
        let killed = before.relay.unwrap_or_default();
        self.viewer.silence.begin_window();
        let pid = self.cluster.kill(&killed).unwrap_or_default();
        let last = self.track.newest();
        self.progress.line(format!(
            "  {} {} is killed (SIGKILL to process {pid})",
            style.bad("✗"),
            style.heading(&killed)
        ));
        let goes_on = |demo: &Self, status: &Status| {
            demo.viewer.newest() > last && status.relay.as_ref().is_some_and(|relay| *relay != killed)
        };
        let after = self.wait_until("the video resumes", goes_on).await?;
        let silence = milliseconds(self.viewer.silence.window());
        self.progress.line(format!(
            "  {} after a gap of {}, the same subscription continues via {}",
            style.good("✓"),
            style.heading(format!("{silence} ms")),
            self.place(&after),
        ));
        Ok(json!({ "killed": killed, "relay": after.relay, "reason": after.reason, "silence_ms": silence }))
    }

    fn place(&self, status: &Status) -> String {
        format!("{} ({})", self.progress.style().heading(status.relay.as_deref().unwrap_or("nothing")), status.reason)
    }

    /// Fetches the status and passes it to the page. Fails if the node or a client has exited.
    async fn check(&mut self) -> Result<Status, Failure> {
        let status = self.cluster.status().await?;
        if let Some(ended) = self.clients.try_join_next() {
            let failure = Failure::failed("DEMO_MEDIA_ENDED", ended.unwrap_or_else(|error| error.to_string()));
            return Err(self.cluster.fleet.with_log(failure, FIRST));
        }
        lock(&self.page.status).clone_from(&status);
        Ok(status)
    }

    async fn wait_until(&mut self, what: &str, wanted: impl Fn(&Self, &Status) -> bool) -> Result<Status, Failure> {
        let until = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < until {
            let status = self.check().await?;
            if wanted(self, &status) {
                return Ok(status);
            }
            sleep(CHECK_INTERVAL).await;
        }
        let message = format!("timed out after {} s waiting until {what}", WAIT_TIMEOUT.as_secs());
        Err(self.cluster.fleet.with_log(Failure::failed("DEMO_WAITED", message), FIRST))
    }
}
