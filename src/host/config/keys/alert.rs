//! The keys of `[alert]`, which configure notifications about problems.

use super::{key::Key, kind::Kind};

/// The section name. Only control nodes read these keys.
const SECTION: &str = "alert";

pub(super) const WEBHOOK: Key = Key {
    section: SECTION,
    name: "webhook",
    kind: Kind::Url(&["https", "http"]),
    default: None,
    example: "https://hooks.example.com/postroad",
    summary: "The URL that receives a JSON message when a problem starts or is resolved. Only the leader sends alerts, \
              so put the same [alert] section on every control node.",
    reason: "without alerts, your users find a problem before you do; use http:// only on this host or a private \
             network",
};

pub(super) const FORMAT: Key = Key {
    section: SECTION,
    name: "format",
    kind: Kind::Choice(&["postroad", "alertmanager", "slack", "discord", "teams", "ntfy"]),
    default: Some("postroad"),
    example: "alertmanager",
    summary: "The format of the webhook's messages. postroad is described in the manual, alertmanager is for \
              Alertmanager's /api/v2/alerts, and the others are for the webhooks of those services.",
    reason: "each receiver accepts only its own format",
};

pub(super) const MORE_ALERTMANAGERS: Key = Key {
    section: SECTION,
    name: "more_alertmanagers",
    kind: Kind::Secret,
    default: None,
    example: "http://am-2:9093/api/v2/alerts, http://am-3:9093/api/v2/alerts",
    summary: "The other instances of an Alertmanager cluster, separated by commas. Each gets the same messages as \
              alert.webhook.",
    reason: "Alertmanager expects every alert at every instance, without a load balancer in front",
};

pub(super) const SECRET_FILE: Key = Key {
    section: SECTION,
    name: "secret_file",
    kind: Kind::Path,
    default: None,
    example: "/etc/postroad/alert.secret",
    summary: "A file with the secret that signs the webhook's messages. It is read for each message, and other users \
              must not be able to read it. If unset, messages are not signed.",
    reason: "the signature lets a receiver on the internet reject forged messages",
};

pub(super) const COMMAND: Key = Key {
    section: SECTION,
    name: "command",
    kind: Kind::Path,
    default: None,
    example: "/usr/local/bin/notify-us",
    summary: "A program to run for each message, without arguments. It receives the JSON on standard input, and the \
              main fields in POSTROAD_EVENT, POSTROAD_SEVERITY, POSTROAD_TITLE, POSTROAD_TEXT and POSTROAD_ID.",
    reason: "a program can reach services that have no built-in integration, and its 15 s timeout keeps runs from \
             piling up",
};

pub(super) const MAIL_TO: Key = Key {
    section: SECTION,
    name: "mail_to",
    kind: Kind::MailAddresses,
    default: None,
    example: "ops@example.com, kim@example.com",
    summary: "The comma-separated recipients of alert emails. Requires alert.mail_from and alert.mail_server.",
    reason: "email works without a chat or paging service",
};

pub(super) const MAIL_FROM: Key = Key {
    section: SECTION,
    name: "mail_from",
    kind: Kind::Mailbox,
    default: None,
    example: "postroad@example.com",
    summary: "The sender of alert emails: an address, or a name and an address, such as Postroad \
              <postroad@example.com>.",
    reason: "mail servers reject senders that they do not recognize",
};

pub(super) const MAIL_SERVER: Key = Key {
    section: SECTION,
    name: "mail_server",
    kind: Kind::Url(&["smtps", "smtp"]),
    default: None,
    example: "smtps://postroad:PASSWORD@mail.example.com",
    summary: "The mail server's URL. smtps://HOST uses TLS, and smtp://HOST?tls=required uses STARTTLS. Plain \
              smtp://HOST requires STARTTLS if it has a password and HOST is not loopback, and is otherwise \
              unencrypted. ?tls=off never encrypts. A path, as in smtps://HOST/ams-1.example.com, sets the name that \
              this host sends in EHLO. Without a path, a host that has no fully qualified name sends [127.0.0.1], and \
              tries the domain of alert.mail_from if the server rejects that.",
    reason: "the URL can hold a user name and a password, in which @ and : are written as %40 and %3A",
};

pub(super) const HEARTBEAT: Key = Key {
    section: SECTION,
    name: "heartbeat",
    kind: Kind::Url(&["https", "http"]),
    default: None,
    example: "https://hc-ping.com/UUID",
    summary: "A URL that is called every minute while this node is the leader and has a quorum. Use a service that \
              alerts you when the calls stop.",
    reason: "a cluster that is down cannot send an alert itself",
};

pub(super) const SEVERITY: Key = Key {
    section: SECTION,
    name: "severity",
    kind: Kind::Choice(&["at-risk", "degraded", "failing"]),
    default: Some("at-risk"),
    example: "degraded",
    summary: "The lowest severity that is sent as an alert.",
    reason: "a cluster that is only at risk still works, so the fix can usually wait for working hours",
};

pub(super) const BEGINS_AFTER_SECONDS: Key = Key {
    section: SECTION,
    name: "begins_after_seconds",
    kind: Kind::Number { min: 1, max: 3_600 },
    default: Some("30"),
    example: "30",
    summary: "How long a problem must have lasted in total before an alert is sent, in seconds.",
    reason: "a brief failure should not wake anyone up, and an alert that is over an hour late is useless",
};

pub(super) const ENDS_AFTER_SECONDS: Key = Key {
    section: SECTION,
    name: "ends_after_seconds",
    kind: Kind::Number { min: 1, max: 86_400 },
    default: Some("300"),
    example: "300",
    summary: "How long a problem must be gone before its alert is resolved, in seconds.",
    reason: "a problem that comes and goes then causes one alert instead of many",
};
