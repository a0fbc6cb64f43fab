//! Formats alerts for chat services. Problems quote text from servers and nodes, so that text must not be able to
//! inject formatting, links or mentions.

use data_encoding::BASE64;
use postroad_actors::ports::alert::OutgoingAlert;
use postroad_cluster::alert::message::{AlertKind, Severity};
use serde_json::{Value, json};

use super::{endpoint::Payload, render};

// Limits are enforced in bytes. Services count characters in different ways, but a text never has more characters than
// bytes.

/// Slack splits longer messages.
const SLACK_BYTES_MAX: usize = 4_000;

/// Discord rejects longer messages.
const DISCORD_BYTES_MAX: usize = 2_000;

/// Teams accepts 28 KB for the entire card, and each line adds its own markup.
const TEAMS_BYTES_MAX: usize = 6_000;

/// ntfy turns a message of 4,096 bytes or more into an attachment.
const NTFY_BYTES_MAX: usize = 4_000;

/// ntfy accepts a title of 1 KB, but a phone displays far less.
const NTFY_TITLE_CHARACTERS_MAX: usize = 160;

/// The Discord message flag that disables link previews.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// The suffix of a truncated text.
const TRUNCATION_MARK: &str = "…\nFull list: postroad alert list";

pub(super) fn json(body: &Value) -> Payload {
    Payload { headers: vec![("content-type", "application/json".to_owned())], body: body.to_string() }
}

pub(super) fn slack(outgoing: &OutgoingAlert) -> Payload {
    let text = escape_and_truncate(&render::text(outgoing), SLACK_BYTES_MAX, |ch| match ch {
        '&' => "&amp;".to_owned(),
        '<' => "&lt;".to_owned(),
        '>' => "&gt;".to_owned(),
        ch => ch.to_string(),
    });
    json(&json!({ "text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false }))
}

pub(super) fn discord(outgoing: &OutgoingAlert) -> Payload {
    let escaped = |ch| if r"\*_~`|[]<>#".contains(ch) { format!("\\{ch}") } else { String::from(ch) };
    let content = escape_and_truncate(&render::text(outgoing), DISCORD_BYTES_MAX, escaped);
    json(&json!({ "content": content, "allowed_mentions": { "parse": [] }, "flags": SUPPRESS_EMBEDS }))
}

/// Builds an Adaptive Card. It uses `TextRun` because that is the only element whose text is not parsed as Markdown.
pub(super) fn teams(outgoing: &OutgoingAlert) -> Payload {
    let text = escape_and_truncate(&render::text(outgoing), TEAMS_BYTES_MAX, String::from);
    let block = |(number, line): (usize, &str)| {
        let run = json!({ "type": "TextRun", "text": line, "weight": if number == 0 { "Bolder" } else { "Default" } });
        json!({ "type": "RichTextBlock", "inlines": [run] })
    };
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": text.lines().filter(|line| !line.is_empty()).enumerate().map(block).collect::<Vec<_>>(),
    });
    let attachment =
        json!({ "contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card });
    json(&json!({ "type": "message", "attachments": [attachment] }))
}

/// Builds a plain-text message for an ntfy topic URL.
pub(super) fn ntfy(outgoing: &OutgoingAlert) -> Payload {
    let (priority, tag) = match (outgoing.message.kind, outgoing.message.severity()) {
        (AlertKind::Begin, Some(Severity::Failing)) => ("5", "rotating_light"),
        (AlertKind::Begin, Some(Severity::Degraded)) => ("4", "warning"),
        (AlertKind::Begin, _) => ("3", "warning"),
        (AlertKind::End | AlertKind::Test, _) => ("3", "white_check_mark"),
    };
    let title: String = render::title(outgoing).chars().take(NTFY_TITLE_CHARACTERS_MAX).collect();
    // Encode the title according to RFC 2047, which ntfy decodes in every header.
    let is_plain = title.is_ascii() && !title.contains("=?");
    let title = if is_plain { title } else { format!("=?UTF-8?B?{}?=", BASE64.encode(title.as_bytes())) };
    let headers = vec![
        ("content-type", "text/plain; charset=utf-8".to_owned()),
        ("title", title),
        ("priority", priority.to_owned()),
        ("tags", tag.to_owned()),
    ];
    Payload { headers, body: escape_and_truncate(&render::details(outgoing), NTFY_BYTES_MAX, String::from) }
}

/// Escapes `text` and truncates it to `bytes_max`. Truncation never splits a character or an escape sequence.
fn escape_and_truncate(text: &str, bytes_max: usize, escape: impl Fn(char) -> String) -> String {
    let mut escaped = String::new();
    let mut fitting = 0;
    for ch in text.chars() {
        escaped.push_str(&escape(ch));
        if escaped.len() + TRUNCATION_MARK.len() <= bytes_max {
            fitting = escaped.len();
        } else if escaped.len() > bytes_max {
            escaped.truncate(fitting);
            return escaped + TRUNCATION_MARK;
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::render::tests::outgoing;

    /// Builds a message with ten problems that all have this text.
    fn saying(text: &str) -> OutgoingAlert {
        let mut outgoing = outgoing(AlertKind::Begin, &[(Severity::Failing, None); 10]);
        for item in &mut outgoing.message.items {
            item.problem.message = text.to_owned();
        }
        outgoing
    }

    fn read(payload: &Payload) -> Value {
        serde_json::from_str(&payload.body).unwrap()
    }

    #[test]
    fn escapes_mentions_and_links_in_server_text() {
        let outgoing = saying("<!channel> & @everyone [é](x)");
        let text = read(&slack(&outgoing))["text"].to_string();
        assert!(text.contains("&lt;!channel&gt; &amp; @everyone") && !text.contains('<'), "{text}");
        let message = read(&discord(&outgoing));
        assert!(message["content"].as_str().unwrap().contains(r"\<!channel\> & @everyone \[é\](x)"), "{message}");
        assert_eq!(message["allowed_mentions"], json!({ "parse": [] }));
        let run = &read(&teams(&outgoing))["attachments"][0]["content"]["body"][0]["inlines"][0];
        assert_eq!((&run["type"], &run["text"]), (&"TextRun".into(), &render::title(&outgoing).into()));
        let headers = ntfy(&outgoing).headers;
        assert!(headers[1].1.starts_with("=?UTF-8?B?") && headers[2] == ("priority", "5".to_owned()), "{headers:?}");
    }

    #[test]
    fn long_message_is_truncated_and_marked_for_each_service() {
        for symbol in ["&", "_", "\"", "🔥"] {
            let outgoing = saying(&symbol.repeat(600));
            let text = |payload: Payload, field: &str| read(&payload)[field].as_str().unwrap().to_owned();
            let texts = [
                (text(slack(&outgoing), "text"), 4_000),
                (text(discord(&outgoing), "content"), 2_000),
                (ntfy(&outgoing).body, 4_095),
            ];
            for (text, limit) in texts {
                assert!(text.len() <= limit && text.ends_with(TRUNCATION_MARK), "{symbol}: {} of {limit}", text.len());
            }
            assert!(teams(&outgoing).body.len() < 28_000 && ntfy(&outgoing).headers[1].1.len() < 1_000);
        }
        assert_eq!(escape_and_truncate("a&", 6, |ch| if ch == '&' { "&amp;".into() } else { ch.into() }), "a&amp;");
    }
}
