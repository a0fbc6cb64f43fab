//! Reads registry credentials from wherever `docker login` stored them. The engine does not store credentials, so the
//! client must send them with each pull.

use std::{
    env,
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use data_encoding::{BASE64, BASE64URL};
use postroad_host::input::{SECRET_BYTES_MAX, expand_home, read_text};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::Command,
    task::spawn_blocking,
    time::timeout,
};

use super::reference::{DOCKER_HUB, registry_of};

/// The name under which `docker login` stores the credentials for Docker Hub.
const DOCKER_HUB_SERVER: &str = "https://index.docker.io/v1/";

/// The size limit for `config.json`. A file with a hundred registries is a few tens of KiB.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// The timeout for a credential helper. Cloud providers' helpers fetch a token, and others may wait forever for a
/// passphrase.
const HELPER_TIMEOUT: Duration = Duration::from_secs(20);

/// The message that every helper prints for an unknown registry.
const CREDENTIALS_NOT_FOUND: &str = "credentials not found";

/// Why credentials could not be read. No variant quotes the file or a helper's output, because both contain passwords.
#[derive(Debug, thiserror::Error)]
pub(super) enum CredentialsError {
    #[error("{} cannot be read: {error}", .file.display())]
    Read { file: PathBuf, error: io::Error },
    #[error("{} has invalid JSON on line {line}", .file.display())]
    InvalidJson { file: PathBuf, line: usize },
    #[error("the entry for {registry} in {} is not Base64-encoded USER:PASSWORD", .file.display())]
    InvalidAuth { registry: String, file: PathBuf },
    #[error("the credential helper {helper} {error}")]
    Helper { helper: String, error: HelperError },
}

/// Why a credential helper failed. The text follows the helper's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum HelperError {
    #[error("is not in the node's PATH")]
    NotFound,
    #[error("cannot be run: {0}")]
    Io(io::Error),
    #[error("did not respond within {} s", HELPER_TIMEOUT.as_secs())]
    TimedOut,
    #[error("failed ({0})")]
    Failed(ExitStatus),
    #[error("did not return a Username and a Secret")]
    InvalidOutput,
}

/// The `auth` field of an `auths` entry is not Base64-encoded `USER:PASSWORD`.
struct InvalidAuth;

/// Where to look for credentials. They are read for each pull, so a new login takes effect without a restart.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The directory of `config.json`.
    pub directory: PathBuf,
    /// The `PATH` that is searched for `docker-credential-NAME` helpers.
    pub search_path: OsString,
}

impl Credentials {
    /// Returns the locations that the `docker` command would use in this process's environment.
    pub fn of_this_user() -> Self {
        let usual = Path::new("~/.docker");
        let named = env::var_os("DOCKER_CONFIG").filter(|directory| !directory.is_empty()).map(PathBuf::from);
        Self {
            directory: named.unwrap_or_else(|| expand_home(usual).unwrap_or_else(|_| usual.to_owned())),
            search_path: env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into()),
        }
    }

    pub(super) fn file(&self) -> PathBuf {
        self.directory.join("config.json")
    }

    /// Returns the `X-Registry-Auth` header value if the user is logged in to this registry.
    pub(super) async fn header(&self, registry: &str) -> Result<Option<String>, CredentialsError> {
        let config = self.read().await?;
        let server = if registry == DOCKER_HUB { DOCKER_HUB_SERVER } else { registry };
        let helper = entry(&config["credHelpers"], registry).unwrap_or(&config["credsStore"]);
        let from_helper = match helper.as_str().filter(|name| !name.is_empty()) {
            Some(name) => self.run_helper(&format!("docker-credential-{name}"), server).await?,
            None => None,
        };
        let login = match (from_helper, entry(&config["auths"], registry)) {
            (Some(login), _) => Some(login),
            (None, Some(stored)) => stored_login(stored).map_err(|InvalidAuth| CredentialsError::InvalidAuth {
                registry: registry.to_owned(),
                file: self.file(),
            })?,
            (None, None) => None,
        };
        Ok(login.map(|mut login| {
            login["serveraddress"] = server.into();
            BASE64URL.encode(login.to_string().as_bytes())
        }))
    }

    async fn read(&self) -> Result<Value, CredentialsError> {
        let file = self.file();
        match spawn_blocking(move || read_text(&file, CONFIG_BYTES_MAX)).await.unwrap_or_else(|lost| Err(lost.into())) {
            Ok(text) if text.trim().is_empty() => Ok(Value::Null),
            Ok(text) => serde_json::from_str(&text)
                .map_err(|error| CredentialsError::InvalidJson { file: self.file(), line: error.line() }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Value::Null),
            Err(error) => Err(CredentialsError::Read { file: self.file(), error }),
        }
    }

    async fn run_helper(&self, helper: &str, server: &str) -> Result<Option<Value>, CredentialsError> {
        let failed = |error| CredentialsError::Helper { helper: helper.to_owned(), error };
        let run = async {
            let mut child = Command::new(helper)
                .arg("get")
                .env("PATH", &self.search_path)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .kill_on_drop(true)
                .spawn()?;
            if let Some(mut input) = child.stdin.take() {
                // A helper may exit without reading its input. Its exit status shows whether it failed.
                let _ = input.write_all(server.as_bytes()).await;
            }
            let mut response = Vec::new();
            if let Some(output) = child.stdout.take() {
                output.take(SECRET_BYTES_MAX).read_to_end(&mut response).await?;
            }
            io::Result::Ok((child.wait().await?, response))
        };
        let (status, response) = match timeout(HELPER_TIMEOUT, run).await {
            Ok(Ok(ended)) => ended,
            Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => {
                return Err(failed(HelperError::NotFound));
            }
            Ok(Err(error)) => return Err(failed(HelperError::Io(error))),
            Err(_) => return Err(failed(HelperError::TimedOut)),
        };
        if !status.success() {
            let has_none = String::from_utf8_lossy(&response).contains(CREDENTIALS_NOT_FOUND);
            return if has_none { Ok(None) } else { Err(failed(HelperError::Failed(status))) };
        }
        let response: Value = serde_json::from_slice(&response).unwrap_or_default();
        match (response["Username"].as_str(), response["Secret"].as_str()) {
            (_, Some("")) => Ok(None),
            (Some("<token>"), Some(token)) => Ok(Some(json!({ "identitytoken": token }))),
            (Some(user), Some(password)) => Ok(Some(json!({ "username": user, "password": password }))),
            _ => Err(failed(HelperError::InvalidOutput)),
        }
    }
}

/// Looks up a registry in a table whose keys are hostnames or URLs.
fn entry<'a>(table: &'a Value, registry: &str) -> Option<&'a Value> {
    let matches_registry = |key: &str| {
        let address = key.split_once("://").map_or(key, |(_, rest)| rest);
        registry_of(address.split('/').next().unwrap_or(address)) == registry
    };
    table
        .get(registry)
        .or_else(|| table.as_object()?.iter().find(|(key, _)| matches_registry(key)).map(|(_, value)| value))
}

/// Parses an `auths` entry. Returns `None` for the empty entry that `docker login` leaves when a helper stores the
/// password.
fn stored_login(stored: &Value) -> Result<Option<Value>, InvalidAuth> {
    let text = |key: &str| stored[key].as_str().filter(|value| !value.is_empty());
    let mut login = serde_json::Map::new();
    for key in ["username", "password", "identitytoken", "registrytoken"] {
        login.extend(text(key).map(|value| (key.to_owned(), value.into())));
    }
    if let Some(auth) = text("auth") {
        let pair = BASE64.decode(auth.trim().as_bytes()).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let (user, password) = pair.as_deref().and_then(|pair| pair.split_once(':')).ok_or(InvalidAuth)?;
        login.insert("username".to_owned(), user.into());
        login.insert("password".to_owned(), password.into());
    }
    Ok((!login.is_empty()).then_some(Value::Object(login)))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use tempfile::TempDir;

    use super::*;

    fn with_config(config: &str) -> (TempDir, Credentials) {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("config.json"), config).unwrap();
        let credentials = Credentials { directory: directory.path().into(), search_path: directory.path().into() };
        (directory, credentials)
    }

    async fn login(credentials: &Credentials, registry: &str) -> Result<Value, CredentialsError> {
        let decode = |header: String| serde_json::from_slice(&BASE64URL.decode(header.as_bytes()).unwrap()).unwrap();
        Ok(credentials.header(registry).await?.map_or(Value::Null, decode))
    }

    #[tokio::test]
    async fn each_registry_gets_only_its_own_stored_login() {
        let auths = json!({ "auths": {
            "https://index.docker.io/v1/": { "auth": BASE64.encode(b"ann:a:b") },
            "registry.invalid:5000": { "identitytoken": "token" },
            "empty.invalid": {},
        }});
        let (_directory, credentials) = with_config(&format!("\u{feff}{auths}\r\n"));
        assert_eq!(
            login(&credentials, DOCKER_HUB).await.unwrap(),
            json!({ "username": "ann", "password": "a:b", "serveraddress": DOCKER_HUB_SERVER })
        );
        assert_eq!(login(&credentials, "registry.invalid:5000").await.unwrap()["identitytoken"], "token");
        for other in ["registry.invalid", "empty.invalid", "docker.io.invalid"] {
            assert_eq!(login(&credentials, other).await.unwrap(), Value::Null, "{other}");
        }
        fs::remove_file(credentials.file()).unwrap();
        assert_eq!(login(&credentials, DOCKER_HUB).await.unwrap(), Value::Null);
    }

    #[tokio::test]
    async fn errors_give_the_location_without_leaking_passwords() {
        for (config, expected) in [
            ("{\"auths\":\n hunter2}", "has invalid JSON on line 2"),
            (r#"{"auths":{"a.invalid":{"auth":"hunter2"}}}"#, "is not Base64-encoded USER:PASSWORD"),
            (r#"{"credsStore":"absent"}"#, "docker-credential-absent is not in the node's PATH"),
            (r#"{"credsStore":"absent","credHelpers":{"a.invalid":"false"}}"#, "docker-credential-false failed"),
            (r#"{"credsStore":"echo"}"#, "did not return a Username and a Secret"),
        ] {
            let (directory, credentials) = with_config(config);
            for program in ["false", "echo"] {
                symlink(format!("/bin/{program}"), directory.path().join(format!("docker-credential-{program}")))
                    .unwrap();
            }
            let error = login(&credentials, "a.invalid").await.unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}
