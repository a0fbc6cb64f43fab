//! Reads the settings for `alert set`. URLs are secrets, so they are never arguments, and errors never quote them.

use std::{
    io::{self, IsTerminal as _, Read as _, Write as _},
    path::Path,
};

use postroad_cluster::limits::CONFIG_BYTES_MAX;
use postroad_host::{input, output::errors::Failure};
use postroad_services::alert::check_mail_server;
use toml_edit::DocumentMut;

use crate::cli::{passphrase, setup::configuration::Configuration};

const EXAMPLE_HINT: &str = "For the keys of [alert], run: postroad config example";

/// Reads an `[alert]` section from the file, or else from standard input. On a terminal, prompts for the usual keys.
pub(super) fn read(file: Option<&Path>) -> Result<Configuration, Failure> {
    if file.is_none() && io::stdin().is_terminal() {
        return parse(Path::new("your input"), &prompt()?);
    }
    let file = file.filter(|file| *file != Path::new("-"));
    let source = file.unwrap_or(Path::new("standard input"));
    let text = match file {
        Some(file) => input::read_text(file, CONFIG_BYTES_MAX),
        None => read_standard_input(),
    };
    let text = text.map_err(|error| Failure::usage(format!("could not read {}: {error}", source.display())))?;
    parse(source, &text)
}

fn read_standard_input() -> io::Result<String> {
    let mut bytes = Vec::new();
    io::stdin().take(CONFIG_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > CONFIG_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    input::decode(&bytes)
}

fn parse(source: &Path, text: &str) -> Result<Configuration, Failure> {
    let settings = Configuration::parse_file(source, text)
        .map_err(|error| Failure::failed("CONFIG_INVALID", error.to_string()).hint(EXAMPLE_HINT))?;
    let source = source.display();
    if let Some(section) = settings.sections().find(|section| *section != "alert") {
        let message = format!("{source} has a [{section}] section, but this command only sets [alert]");
        return Err(Failure::usage(message).hint("Pass a file that contains only the [alert] section"));
    }
    if settings.keys().is_empty() {
        return Err(Failure::usage(format!("{source} contains no alert settings")).hint(EXAMPLE_HINT));
    }
    if let Some(url) = settings.get("alert.mail_server") {
        check_mail_server(&url)?;
    }
    Ok(settings)
}

/// Prompts for a webhook and a heartbeat, and returns them as TOML.
fn prompt() -> Result<String, Failure> {
    if !passphrase::is_interactive() {
        return Err(Failure::usage("cannot prompt for the settings, because standard error is not a terminal")
            .hint("Pass them with --file FILE"));
    }
    let mut document = DocumentMut::new();
    let webhook = passphrase::read_for("Webhook URL (hidden; Enter to skip): ", None)?;
    if !webhook.trim().is_empty() {
        document["alert"]["webhook"] = toml_edit::value(webhook.trim());
        document["alert"]["format"] = toml_edit::value(prompt_for_format()?);
    }
    let heartbeat = passphrase::read_for("Heartbeat URL, called every minute (hidden; Enter to skip): ", None)?;
    if !heartbeat.trim().is_empty() {
        document["alert"]["heartbeat"] = toml_edit::value(heartbeat.trim());
    }
    Ok(document.to_string())
}

fn prompt_for_format() -> Result<String, Failure> {
    let mut line = String::new();
    write!(io::stderr(), "Format (slack, discord, teams, ntfy, alertmanager or postroad) [postroad]: ")
        .and_then(|()| io::stdin().read_line(&mut line))
        .map_err(|error| Failure::failed("NO_TERMINAL", format!("could not prompt on the terminal: {error}")))?;
    Ok(if line.trim().is_empty() { "postroad" } else { line.trim() }.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_rejected_without_showing_a_secret() {
        for (text, code) in [
            ("", "USAGE"),
            ("[alert]\n", "USAGE"),
            ("[alert]\nwebhook = 'https://a.test/hush'\n[update]\n", "USAGE"),
            ("https://a.test/hush", "CONFIG_INVALID"),
            ("webhook = 'https://a.test/hush'", "CONFIG_INVALID"),
            ("[alert]\nwebhook = https://a.test/hush", "CONFIG_INVALID"),
            ("[alert]\nwebhook = 'a.test/hush'", "CONFIG_INVALID"),
            ("[alert]\nwebhok = 'https://a.test/hush'", "CONFIG_INVALID"),
            ("alert = { webhook = 'https://a.test/hush', format = 'slak' }", "CONFIG_INVALID"),
            ("[alert]\nmail_server = 'smtps://kim:12/hush@a.test'", "ALERT_INVALID"),
        ] {
            let failure = parse(Path::new("alerts.toml"), text).err().unwrap();
            assert_eq!(failure.code, code, "{text}");
            assert!(!failure.to_string().contains("hush"), "{failure}");
        }
    }

    #[test]
    fn only_the_given_keys_change() {
        let settings = parse(Path::new("alerts.toml"), "[alert]\nwebhook = \"https://b.test\" # mine\n").unwrap();
        let file = |url: &str| format!("# ams-1\n[alert]\nwebhook = \"{url}\" # ops\nseverity = 'failing'\n\n[log]\n");
        let before = Configuration::parse(file("https://a.test").as_bytes()).unwrap();
        assert_eq!(before.with_keys_from(&settings, &settings.keys()), file("https://b.test"));
    }
}
