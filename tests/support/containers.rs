//! Web servers of the three container workload kinds, running on an `EngineEnv`. The tests and the benchmark share
//! them. Commands and clients run on host 0, and replicas run on the other two hosts.

use std::{fs, panic::resume_unwind, thread, time::Duration};

use serde_json::Value;

use super::{
    deploys::{Client, get},
    engines::{EngineEnv, engine::Engine},
    hosts::CommandOutput,
};

pub const FRONT: usize = 0;
pub const PRIMARY: usize = 1;
pub const BACKUP: usize = 2;

/// A password that appears in every Compose file and that no command may print.
pub const PASSWORD: &str = "correct-horse";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Container,
    Deployment,
    Compose,
}

/// A workload whose port 80 is published on `port` of host 0.
#[derive(Clone, Copy, Debug)]
pub struct ContainerSite {
    pub name: &'static str,
    pub kind: Kind,
    pub port: u16,
}

pub const SITES: [ContainerSite; 3] = [
    ContainerSite { name: "web", kind: Kind::Container, port: 8001 },
    ContainerSite { name: "api", kind: Kind::Deployment, port: 8002 },
    ContainerSite { name: "shop", kind: Kind::Compose, port: 8003 },
];

/// Runs `work` on all items concurrently. Waits for all threads before it propagates the first panic.
pub fn side_by_side<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let ended: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(thread::ScopedJoinHandle::join).collect()
    });
    ended.into_iter().map(|result| result.unwrap_or_else(|panic| resume_unwind(panic))).collect()
}

impl ContainerSite {
    /// Runs `workload VERB NAME FLAGS`.
    pub fn cli(self, env: &EngineEnv, verb: &str, flags: &str) -> CommandOutput {
        let mut output = env.hosts.cli(FRONT, &format!("workload {verb} {} {flags}", self.name));
        assert!(!output.text.contains(PASSWORD), "{verb} shows a password: {}", output.text);
        if output.exit != 0 {
            output.text += &env.logs();
        }
        output
    }

    /// The flags for `add` and `adopt` that set where the workload runs and how it is reached.
    pub fn placement(self) -> String {
        let kind = match self.kind {
            Kind::Container => "",
            Kind::Deployment => "--kind deployment",
            Kind::Compose => "--service web",
        };
        format!("--on fra-1 --on par-1 --port 80 --from ams-1=127.0.0.1:{} --prove-after 1 {kind}", self.port)
    }

    /// The flag that makes the workload run `image`. A Compose project also gets a second service, a fixed container
    /// name and a published port.
    pub fn source(self, env: &EngineEnv, image: &str) -> String {
        if self.kind != Kind::Compose {
            return format!("--image {image}");
        }
        let path = env.hosts.path(&format!("{}/compose.yaml", self.name));
        let Self { name, port, .. } = self;
        let text = format!(
            "services:
  web:
    image: {image}
    container_name: {name}-web
    restart: always
    ports: ['{port}:80']
    environment: {{PASSWORD: {PASSWORD}}}
  cache:
    image: web:1
    restart: always
"
        );
        fs::create_dir_all(env.hosts.path(name)).unwrap();
        fs::write(&path, text).unwrap();
        format!("--compose {}", path.display())
    }

    /// Starts the server from `web:1` on the primary, the way a user would without Postroad.
    pub fn run_original(self, env: &EngineEnv) {
        env.engine(PRIMARY).run(&match self.source(env, "web:1").strip_prefix("--compose ") {
            Some(file) => format!("docker-compose --file {file} up --detach --pull never"),
            None => format!("docker run --detach --pull never --restart always --name {} web:1", self.name),
        });
    }

    /// Inspects the original web server container on the primary.
    pub fn original(self, env: &EngineEnv) -> Value {
        let suffix = if self.kind == Kind::Compose { "-web" } else { "" };
        env.engine(PRIMARY).inspect(&format!("{}{suffix}", self.name))
    }

    /// The containers that Postroad has created for the workload, in any state.
    pub fn containers(self, engine: &Engine) -> Vec<Value> {
        engine
            .containers()
            .into_iter()
            .filter(|container| container["Labels"]["postroad.workload"] == self.name)
            .collect()
    }

    pub fn get(self, env: &EngineEnv, path: &'static str) -> Result<String, String> {
        env.hosts.networks().on(FRONT, move || get(self.port, path))
    }

    /// The epoch of the replica that responds. An original container has no epoch.
    pub fn epoch(self, env: &EngineEnv) -> Option<u64> {
        self.get(env, "/epoch").ok()?.trim().parse().ok()
    }

    #[track_caller]
    pub fn serves(self, env: &EngineEnv, page: &str) {
        env.eventually(&format!("{} answers {page}", self.name), || self.get(env, "/").as_deref() == Ok(page));
    }

    /// Waits until the workload's status satisfies `holds`, and returns the status.
    #[track_caller]
    pub fn until(self, env: &EngineEnv, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let mut status = Value::Null;
        env.eventually(&format!("{} {what}", self.name), || {
            let now = env.hosts.cli(FRONT, &format!("workload show {}", self.name)).json["data"]["status"].take();
            if now["reason"] != status["reason"] || now["candidates"] != status["candidates"] {
                eprintln!("{}: {} {} {}", self.name, now["state"], now["reason"], now["candidates"]);
            }
            status = now;
            thread::sleep(Duration::from_millis(200));
            holds(&status)
        });
        status
    }

    /// Waits until the workload is running, every relay votes and the other host could take over. Returns the host that
    /// runs the workload.
    #[track_caller]
    pub fn settled(self, env: &EngineEnv) -> usize {
        let status = self.until(env, "runs and has a standby", |status| {
            let are_ready = |list: &str| {
                status[list].as_array().is_some_and(|all| all.iter().all(|entry| entry["obstacle"].is_null()))
            };
            status["state"] == "running" && status["next"].is_string() && are_ready("candidates") && are_ready("voters")
        });
        env.host_of(status["copies"][0]["node"].as_str().unwrap())
    }

    /// Runs `work` while a client sends ten requests per second. Returns the request count and the failed requests.
    pub fn under_load(self, env: &EngineEnv, work: impl FnOnce()) -> (usize, Vec<String>) {
        let client = Client::start(env.hosts.networks(), FRONT, self.port);
        work();
        let responses = client.stop();
        (
            responses.len(),
            responses.into_iter().filter_map(|(path, response)| Some(format!("{path}: {}", response.err()?))).collect(),
        )
    }
}
