//! Recovers the details that Compose takes from its environment but omits from its canonical form: which paths were
//! relative, and the `docker` command's proxy settings.

use std::{
    env,
    path::{self, Path, PathBuf},
};

use postroad_actors::ports::original::Description;
use postroad_host::input::read_text;
use serde_json::{Value, json};

use super::files::Source;
use crate::workload::docker::{
    definition::contents::{members, object_at},
    inspect::{items, text},
    mounts::described::{RELATIVE, cleaned_path},
};

/// An alias for the root directory, which is used to detect relative paths. If the project directory is passed with
/// this prefix, the paths that were relative have the prefix in the tool's output, and absolute paths do not. The
/// tool's `--no-path-resolution` cannot be used instead, because the tool then fails to find `env_file` files.
const ROOT_ALIAS: &str = "/proc/self/root";

/// The proxy keys in the `docker` command's configuration, and the corresponding environment variables.
const PROXIES: [(&str, &str); 5] = [
    ("allProxy", "all_proxy"),
    ("ftpProxy", "ftp_proxy"),
    ("httpProxy", "http_proxy"),
    ("httpsProxy", "https_proxy"),
    ("noProxy", "no_proxy"),
];

/// The `docker` configuration file contains only credentials and a few settings.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

impl Source<'_> {
    /// Adds the proxy settings, `create_host_path` and relative paths to a model. If the tool fails, records an
    /// obstacle and returns `None`.
    pub(super) async fn complete(&self, found: &mut Description, options: &[&str], model: &mut Value) -> Option<()> {
        if self.running.is_none() && !self.tool.is_remote {
            add_proxies(model, &own_proxies());
        }
        if binds(model).next().is_none() {
            return Some(());
        }
        self.add_create_host_path(model).await.map_err(|error| self.add_tool_error(found, error)).ok()?;
        let default_directory =
            || Path::new(".").join(self.files.first().and_then(|file| file.parent()).unwrap_or(Path::new("")));
        let directory = self.running.as_ref().map_or_else(default_directory, |(_, directory)| directory.clone());
        let directory = cleaned_path(&path::absolute(&directory).unwrap_or(directory).to_string_lossy());
        let aliased = format!("{ROOT_ALIAS}{directory}");
        let option = format!("--project-directory={ROOT_ALIAS}{directory}");
        let running = self.running.as_ref().map(|(name, _)| (*name, PathBuf::from(&aliased)));
        let again = Source { tool: self.tool, files: self.files.clone(), running };
        let other = again.model(found, &[options, &[option.as_str()]].concat()).await?;
        for (service, volume) in binds(&other) {
            if let Some(path) = text(&volume["source"]).strip_prefix(ROOT_ALIAS) {
                model[RELATIVE][service][text(&volume["target"])] = json!(relative(&directory, path));
            }
        }
        Some(())
    }
}

fn binds(model: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let services = members(&model["services"]);
    let all = services.flat_map(|(name, service)| items(&service["volumes"]).iter().map(move |volume| (name, volume)));
    all.filter(|(_, volume)| volume["type"] == "bind")
}

/// Returns `path` relative to `directory`, such as `./data` or `../shared`.
pub(super) fn relative(directory: &str, path: &str) -> String {
    let [from, to] = [directory, path].map(|path| path.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>());
    let common = from.iter().zip(&to).take_while(|(one, other)| one == other).count();
    let start = if common == from.len() { vec!["."] } else { vec![".."; from.len() - common] };
    [&start[..], &to[common..]].concat().join("/")
}

/// Returns the proxy settings that `docker compose up` would pass to containers in this environment.
fn own_proxies() -> Value {
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    let directory = variable("DOCKER_CONFIG").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".docker")));
    let config = directory.and_then(|directory| read_text(&directory.join("config.json"), CONFIG_BYTES_MAX).ok());
    let config: Value = config.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    let engine = variable("DOCKER_HOST").unwrap_or_else(|| "unix:///var/run/docker.sock".to_owned());
    config["proxies"].get(&engine).unwrap_or(&config["proxies"]["default"]).clone()
}

pub(super) fn add_proxies(model: &mut Value, proxies: &Value) {
    let Some(Value::Object(services)) = model.get_mut("services") else { return };
    for (key, name) in PROXIES.into_iter().filter(|(key, _)| !text(&proxies[*key]).is_empty()) {
        for service in services.values_mut().filter_map(Value::as_object_mut) {
            for name in [name.to_owned(), name.to_uppercase()] {
                object_at(service, "environment").entry(name).or_insert_with(|| proxies[key].clone());
            }
        }
    }
}

/// Copies a running container's proxy variables into the model, if they come from neither its files nor its image.
pub(super) fn keep_proxies(model: &mut Value, service: &str, container: &Value, image: &Value) {
    let Some(Value::Object(service)) = model["services"].get_mut(service) else { return };
    let own = items(&container["Config"]["Env"]).iter().filter(|line| !items(&image["Env"]).contains(line));
    for (name, value) in own.filter_map(|line| text(line).split_once('=')) {
        if PROXIES.iter().any(|(_, known)| known.eq_ignore_ascii_case(name)) {
            object_at(service, "environment").entry(name).or_insert_with(|| json!(value));
        }
    }
}
