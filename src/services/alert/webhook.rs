//! Delivers alerts to a webhook in the configured format, and signs them so that the receiver can verify them.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::future::join_all;
use postroad_actors::ports::alert::OutgoingAlert;
use postroad_cluster::alert::{
    limits::ALERTMANAGERS_MAX,
    message::{AlertItem, AlertKind, DeliveryError, Severity},
};
use postroad_core::time::WallTime;
use postroad_host::{
    config::alert::{Alert, WebhookFormat},
    input,
    output::{errors::Failure, format},
};
use postroad_trust::hmac_sha256;
use serde_json::{Value, json};

use super::{
    chat,
    endpoint::Endpoint,
    errors::{failed, invalid},
    render,
};

/// The signature header. Its value is `t=SECONDS,v1=HMAC`, where the HMAC-SHA256 covers `SECONDS.BODY`. The timestamp
/// lets a receiver reject replayed messages.
const SIGNATURE: &str = "postroad-signature";

/// How long Alertmanager keeps an alert that is not repeated before it marks the alert as resolved. This is long
/// because nothing is repeated while the control nodes have no quorum. Resolutions are sent explicitly, so the timeout
/// only clears alerts whose resolution was lost.
const ALERTMANAGER_EXPIRY: Duration = Duration::from_hours(24);

/// How long Alertmanager shows a test alert.
const TEST_ALERT_DURATION: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(super) struct Webhook {
    /// A single endpoint, or one for each instance of an Alertmanager cluster.
    endpoints: Vec<Endpoint>,
    format: WebhookFormat,
    secret_file: Option<PathBuf>,
}

impl Webhook {
    /// Creates the webhook, or returns `None` if none is configured.
    pub(super) fn new(config: &Alert) -> Result<Option<Self>, Failure> {
        const MORE_ALERTMANAGERS_KEY: &str = "more_alertmanagers";
        let more = config.more_alertmanagers.iter().flat_map(|addresses| addresses.split(','));
        let more: Vec<&str> = more.map(str::trim).filter(|address| !address.is_empty()).collect();
        if !more.is_empty() && (config.webhook.is_none() || config.format != WebhookFormat::Alertmanager) {
            return Err(invalid(
                MORE_ALERTMANAGERS_KEY,
                "it requires format = \"alertmanager\", and alert.webhook set to the first instance",
            ));
        }
        if more.len() >= ALERTMANAGERS_MAX {
            return Err(invalid(
                MORE_ALERTMANAGERS_KEY,
                format_args!("the limit is {ALERTMANAGERS_MAX} instances in total"),
            ));
        }
        let Some(first) = &config.webhook else { return Ok(None) };
        let more = more.into_iter().map(|address| Endpoint::new(MORE_ALERTMANAGERS_KEY, address));
        let endpoints = [Endpoint::new("webhook", first)].into_iter().chain(more).collect::<Result<_, _>>()?;
        Ok(Some(Self { endpoints, format: config.format, secret_file: config.secret_file.clone() }))
    }

    /// Returns whether the receiver tracks the state of each alert, and therefore needs reminders.
    pub(super) fn keeps_states(&self) -> bool {
        self.format == WebhookFormat::Alertmanager
    }

    pub(super) async fn post(&self, outgoing: &OutgoingAlert) -> Result<(), DeliveryError> {
        let now = format::now();
        let mut payload = match self.format {
            WebhookFormat::Postroad => chat::json(&render::json(outgoing)),
            WebhookFormat::Alertmanager => chat::json(&alertmanager(outgoing, now)),
            WebhookFormat::Slack => chat::slack(outgoing),
            WebhookFormat::Discord => chat::discord(outgoing),
            WebhookFormat::Teams => chat::teams(outgoing),
            WebhookFormat::Ntfy => chat::ntfy(outgoing),
        };
        if let Some(file) = &self.secret_file {
            payload.headers.push((SIGNATURE, signature(&secret(file)?, now.0 / 1_000, &payload.body)));
        }
        let results = join_all(self.endpoints.iter().map(|endpoint| endpoint.post(payload.clone()))).await;
        let is_partial = results.iter().any(Result::is_ok);
        let Some(mut error) = results.into_iter().filter_map(Result::err).min_by_key(|error| error.is_final) else {
            return Ok(());
        };
        if error.is_final && self.format == WebhookFormat::Postroad {
            error.reason.push_str("; for a chat service, set alert.format accordingly");
        }
        // Do not retry if any instance accepted the alert. An instance that was down catches up when it receives the
        // periodic reminders.
        Err(DeliveryError { is_final: error.is_final || is_partial, is_partial, ..error })
    }
}

fn signature(secret: &[u8], seconds: u64, body: &str) -> String {
    let seconds = seconds.to_string();
    format!("t={seconds},v1={}", hmac_sha256(secret, &[seconds.as_bytes(), b".", body.as_bytes()]))
}

/// Reads the secret, and strips a byte order mark and trailing whitespace.
fn secret(file: &Path) -> Result<Vec<u8>, DeliveryError> {
    let unusable = |what: String| failed(format!("could not use the secret in {}: {what}", file.display()));
    let mode = fs::metadata(file).map_err(|error| unusable(error.to_string()))?.permissions().mode();
    if mode & 0o077 != 0 {
        return Err(unusable("other users can read it; run chmod 600".to_owned()));
    }
    let bytes = input::read_bytes(file, input::SECRET_BYTES_MAX).map_err(|error| unusable(error.to_string()))?;
    // Use a binary secret unchanged, even if it happens to be valid UTF-16.
    let text = input::decode(&bytes).ok().filter(|text| text.is_ascii() || str::from_utf8(&bytes).is_ok());
    let secret = text.map_or(bytes, String::into_bytes);
    match secret.trim_ascii_end() {
        [] => Err(unusable("it is empty".to_owned())),
        secret => Ok(secret.to_vec()),
    }
}

/// How far the end time of a resolved alert is backdated. If Alertmanager's clock is behind, the end time would be in
/// its future, and it would then keep the later end time that it already has. The alert would keep firing for a day.
const CLOCK_MARGIN: Duration = Duration::from_mins(1);

/// Builds the request body for Alertmanager's `/api/v2/alerts`. Alertmanager identifies an alert by its labels, so a
/// problem that got worse becomes a new alert, and the alert with the old severity is resolved.
fn alertmanager(outgoing: &OutgoingAlert, now: WallTime) -> Value {
    let message = &outgoing.message;
    let alert = |item: &AlertItem, severity: Severity, ends: WallTime| {
        let problem = &item.problem;
        let description = [vec![problem.hint.clone()], render::consequences(problem)].concat().join("\n");
        json!({
            "labels": {
                "alertname": problem.code,
                "subject": problem.subject,
                "severity": severity,
                "cluster": outgoing.cluster,
                "job": "postroad",
            },
            "annotations": { "summary": problem.message, "description": description, "id": outgoing.id },
            "startsAt": render::timestamp(problem.since.min(now).min(ends)),
            "endsAt": render::timestamp(ends),
        })
    };
    let mut alerts = Vec::new();
    for item in &message.items {
        // The end must be after the start, or Alertmanager would treat this as a different alert.
        let ended = now.before(CLOCK_MARGIN).max(item.problem.since.after(Duration::from_secs(1))).min(now);
        let severity = item.problem.severity;
        let was = item.was.filter(|was| *was != item.problem.severity);
        alerts.extend(was.map(|was| alert(item, was, ended)));
        let ends = if message.kind == AlertKind::End { ended } else { now.after(ALERTMANAGER_EXPIRY) };
        alerts.push(alert(item, severity, ends));
    }
    if message.kind == AlertKind::Test {
        alerts.push(json!({
            "labels": { "alertname": "POSTROAD_TEST", "cluster": outgoing.cluster, "job": "postroad" },
            "annotations": { "summary": render::title(outgoing), "id": outgoing.id },
            "startsAt": render::timestamp(now),
            "endsAt": render::timestamp(now.after(TEST_ALERT_DURATION)),
        }));
    }
    Value::Array(alerts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::render::tests::outgoing;

    #[test]
    fn the_signature_covers_time_and_body() {
        // The output of `printf '1700000000.{}' | openssl dgst -sha256 -hmac secret`.
        let expected = "b8569b78799ff9e3cbff0fc2d63a33a2b57f3282abd07c37ae5e8e7d79a5f163";
        assert_eq!(signature(b"secret", 1_700_000_000, "{}"), format!("t=1700000000,v1={expected}"));
    }

    #[test]
    fn secret_is_independent_of_file_encoding_and_may_be_binary() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let cases: [(&[u8], &[u8]); 5] = [
            (b"key\n", b"key"),
            (b"\xef\xbb\xbfkey\r\n", b"key"),
            (b"\xff\xfek\0e\0y\0\r\0\n\0", b"key"),
            (b"\x80\0\xc3\x01", b"\x80\0\xc3\x01"),
            (b"\xff\xfe\x12\x34", b"\xff\xfe\x12\x34"),
        ];
        for (saved, expected) in cases {
            fs::write(file.path(), saved).unwrap();
            assert_eq!(secret(file.path()).unwrap(), expected);
        }
        fs::write(file.path(), vec![b'x'; 1 << 20]).unwrap();
        assert!(secret(file.path()).unwrap_err().reason.contains("64 KiB"));
    }

    #[test]
    fn alertmanager_alert_stays_open_for_a_day_without_refresh() {
        let alerts =
            alertmanager(&outgoing(AlertKind::Begin, &[(Severity::Failing, None)]), WallTime(1_700_000_100_000));
        assert_eq!(alerts[0]["endsAt"], "2023-11-15T22:15:00Z");
    }

    #[test]
    fn alertmanager_receives_firing_resolved_and_label_changes() {
        let now = WallTime(1_700_000_100_000);
        let ends = |kind, problems: &[(Severity, Option<Severity>)]| {
            let alerts = alertmanager(&outgoing(kind, problems), now);
            let summarize =
                |alert: &Value| (alert["labels"]["severity"].to_string(), alert["endsAt"] == "2023-11-14T22:14:00Z");
            alerts.as_array().unwrap().iter().map(summarize).collect::<Vec<(String, bool)>>()
        };
        let alert = |severity: Severity, is_over| (format!("\"{}\"", severity.as_str()), is_over);
        let mild = Severity::AtRisk;
        let bad = Severity::Failing;
        assert_eq!(ends(AlertKind::Begin, &[(mild, None)]), [alert(mild, false)]);
        assert_eq!(ends(AlertKind::Begin, &[(bad, Some(mild))]), [alert(mild, true), alert(bad, false)]);
        assert_eq!(ends(AlertKind::End, &[(bad, Some(bad))]), [alert(bad, true)]);
        assert_eq!(ends(AlertKind::Test, &[]).len(), 1);
    }
}
