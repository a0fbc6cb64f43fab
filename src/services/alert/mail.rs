//! Sends alerts by email. Each recipient gets each message once, even if delivery to other recipients fails.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::Mutex,
};

use lettre::{
    Address, Message,
    message::{Mailbox, header::ContentType},
};
use postroad_actors::ports::alert::OutgoingAlert;
use postroad_cluster::alert::{
    limits::{OUTBOX_MAX, RECIPIENTS_MAX},
    message::DeliveryError,
};
use postroad_host::{
    config::alert::{Alert, split_mailbox},
    output::errors::Failure,
};
use postroad_runtime::locks::lock;

use super::{
    errors::{failed, invalid},
    render,
    smtp::Server,
};

/// The latest delivery results of one message, keyed by recipient index.
type Results = BTreeMap<usize, Result<(), DeliveryError>>;

/// Sends email through one mail server.
pub(super) struct Mailer {
    to: Vec<Mailbox>,
    from: Mailbox,
    server: Server,
    /// The IDs and results of messages that must be retried for some recipients, oldest first.
    unfinished: Mutex<VecDeque<(String, Results)>>,
}

impl fmt::Debug for Mailer {
    /// Omits the server, because its address may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailer").field("to", &self.to).finish_non_exhaustive()
    }
}

fn is_final_result(result: &Result<(), DeliveryError>) -> bool {
    result.as_ref().err().is_none_or(|error| error.is_final)
}

impl Mailer {
    /// Creates the mailer, or returns `None` if email is not configured.
    ///
    /// # Errors
    /// Fails if only some of the mail keys are set, or if a key is invalid.
    pub(super) fn new(config: &Alert) -> Result<Option<Self>, Failure> {
        let (addresses, from, server) = match (&config.mail_to, &config.mail_from, &config.mail_server) {
            (None, None, None) => return Ok(None),
            (Some(to), Some(from), Some(server)) => (to, from, server),
            _ => {
                let message = "only some of alert.mail_to, alert.mail_from and alert.mail_server are set";
                return Err(Failure::refused("ALERT_INCOMPLETE", message).hint("Set all of them, or none"));
            }
        };
        let count = addresses.split(',').count();
        if count > RECIPIENTS_MAX {
            let reason = format!("it has {count} addresses, and the limit is {RECIPIENTS_MAX}");
            return Err(invalid("mail_to", reason).hint("Use the address of a mailing list"));
        }
        let mut to: Vec<Mailbox> = Vec::new();
        for address in addresses.split(',').map(str::trim) {
            let mailbox = address.parse().map_err(|error| invalid("mail_to", format_args!("{address:?}: {error}")))?;
            if !to.contains(&mailbox) {
                to.push(mailbox);
            }
        }
        let (name, address) = split_mailbox(from).unwrap_or(("", from));
        let address = address.parse().map_err(|error| invalid("mail_from", error))?;
        let from = Mailbox::new((!name.is_empty()).then(|| name.to_owned()), address);
        Ok(Some(Self { to, from, server: Server::new(server)?, unfinished: Mutex::default() }))
    }

    /// Sends a message to the recipients that have not received it yet and were not permanently rejected.
    pub(super) async fn send(&self, outgoing: &OutgoingAlert) -> Result<(), DeliveryError> {
        let known = lock(&self.unfinished).iter().find(|(id, _)| *id == outgoing.id).map(|(_, known)| known.clone());
        let mut results = known.unwrap_or_default();
        let indices: Vec<usize> =
            (0..self.to.len()).filter(|at| !results.get(at).is_some_and(is_final_result)).collect();
        let to: Vec<&Address> = indices.iter().map(|at| &self.to[*at].email).collect();
        let sent = self.server.send(&self.from.email, &to, &self.mail(outgoing)?.formatted()).await;
        results.extend(indices.into_iter().zip(sent.unwrap_or_else(|error| vec![Err(error); to.len()])));
        let summary = summary(&results);
        let mut unfinished = lock(&self.unfinished);
        unfinished.retain(|(id, _)| *id != outgoing.id);
        if !results.values().all(is_final_result) {
            unfinished.push_back((outgoing.id.clone(), results));
        }
        // Entries for test messages and abandoned messages are never retried, so they would stay forever. Evict the
        // oldest entry. Twice the outbox size is enough for every message that is still pending.
        if unfinished.len() > 2 * OUTBOX_MAX {
            unfinished.pop_front();
        }
        summary
    }

    fn mail(&self, outgoing: &OutgoingAlert) -> Result<Message, DeliveryError> {
        // Mail clients deduplicate messages that have the same Message-ID.
        let number = format!("<{}@{}.postroad>", outgoing.id, outgoing.cluster);
        let mail = Message::builder().from(self.from.clone()).subject(render::title(outgoing)).message_id(Some(number));
        let mail = self.to.iter().fold(mail, |mail, to| mail.to(to.clone())).header(ContentType::TEXT_PLAIN);
        mail.body(render::text(outgoing)).map_err(|error| failed(format!("could not build the email: {error}")))
    }
}

/// Combines the results of all recipients into a single result.
fn summary(results: &Results) -> Result<(), DeliveryError> {
    let mut reasons: Vec<&str> =
        results.values().filter_map(|result| Some(result.as_ref().err()?.reason.as_str())).collect();
    if reasons.is_empty() {
        return Ok(());
    }
    let taken = results.len() - reasons.len();
    reasons.dedup();
    let some =
        if taken == 0 { String::new() } else { format!("{taken} of {} recipients accepted it; ", results.len()) };
    let is_final = results.values().all(is_final_result);
    Err(DeliveryError { is_final, is_partial: taken > 0, ..failed(some + &reasons.join("; ")) })
}
