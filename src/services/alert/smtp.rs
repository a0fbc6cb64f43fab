//! Runs one SMTP session with a mail server. The mail library's own transport is not used, because it aborts the entire
//! email if any recipient is rejected.

use std::{net::IpAddr, time::Duration};

use lettre::{
    Address,
    transport::smtp::{
        self, SMTP_PORT, SUBMISSION_PORT, SUBMISSIONS_PORT,
        authentication::{Credentials, DEFAULT_MECHANISMS},
        client::{AsyncSmtpConnection, TlsParameters},
        commands::{Data, Mail, Rcpt},
        extension::{ClientId, Extension, MailBodyParameter, MailParameter},
    },
};
use percent_encoding::percent_decode_str;
use postroad_cluster::alert::{limits::DELIVERY_TIMEOUT, message::DeliveryError};
use postroad_host::{
    output::errors::Failure,
    system::{dial, web::Url},
};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    endpoint,
    errors::{failed, invalid},
};

/// The session timeout. It is shorter than the delivery timeout, so that the error can name the step that timed out.
const SESSION_TIMEOUT: Duration = DELIVERY_TIMEOUT.saturating_sub(Duration::from_secs(1));

/// How long to wait for the reply to `QUIT`. The reply does not affect the result.
const QUIT_TIMEOUT: Duration = Duration::from_millis(500);

const KEY: &str = "mail_server";

const UNESCAPED_LOGIN: &str =
    "its user name or password has an unescaped character; write / as %2F, ? as %3F and # as %23";

pub(super) struct Server {
    /// `host:port`.
    address: String,
    encryption: Encryption,
    greeting: ClientId,
    credentials: Option<Credentials>,
    /// If set, `address` and `greeting` contain parts of the login, so they must not be used or displayed.
    has_unescaped_login: bool,
}

enum Encryption {
    Off,
    Implicit(TlsParameters),
    StartTls { parameters: TlsParameters, is_required: bool },
}

/// Whether the server accepted the email for each recipient, in recipient order.
type Results = Vec<Result<(), DeliveryError>>;

/// Checks that the user name and the password in a mail server's URL cannot be mistaken for its host.
///
/// A node still starts with such a URL, because earlier releases accepted it. Only its emails fail.
///
/// # Errors
/// Fails if the URL is invalid, or if its login contains an unescaped `/`, `?` or `#`.
#[doc(hidden)]
pub fn check_mail_server(address: &str) -> Result<(), Failure> {
    if has_unescaped_login(&endpoint::parse(KEY, address)?) {
        return Err(invalid(KEY, UNESCAPED_LOGIN));
    }
    Ok(())
}

/// Detects a URL such as `smtps://kim:12/34@example.com`, which parses as the host `kim`, the port 12 and a path. An
/// `@` in a query value does not count, because URLs that were written for other tools have email addresses there.
fn has_unescaped_login(url: &Url) -> bool {
    url.path().contains('@')
        || url.query_pairs().any(|(key, _)| key.contains('@'))
        || url.fragment().is_some_and(|fragment| fragment.contains('@'))
}

/// Whether a connection to the host of a URL stays on this machine.
fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

impl Server {
    pub(super) fn new(address: &str) -> Result<Self, Failure> {
        let url = endpoint::parse(KEY, address)?;
        let host = url.host_str().ok_or_else(|| invalid(KEY, "it has no host"))?;
        let parameters =
            || TlsParameters::new(host.trim_matches(['[', ']']).to_owned()).map_err(|error| invalid(KEY, error));
        let tls = url.query_pairs().find(|(key, _)| key == "tls").map(|(_, value)| value);
        let (encryption, port) = match (url.scheme(), tls.as_deref()) {
            ("smtps", _) => (Encryption::Implicit(parameters()?), SUBMISSIONS_PORT),
            (_, None) if url.password().is_some() && !is_loopback(host) => {
                (Encryption::StartTls { parameters: parameters()?, is_required: true }, SMTP_PORT)
            }
            (_, None | Some("off")) => (Encryption::Off, SMTP_PORT),
            (_, Some(mode @ ("required" | "opportunistic"))) => {
                (Encryption::StartTls { parameters: parameters()?, is_required: mode == "required" }, SUBMISSION_PORT)
            }
            _ => return Err(invalid(KEY, "tls must be required, opportunistic or off")),
        };
        let decoded = |text: &str| {
            let text = percent_decode_str(text).decode_utf8();
            text.map(String::from).map_err(|_| invalid(KEY, "its user name or password is not UTF-8"))
        };
        let credentials = match url.password() {
            Some(password) => Some(Credentials::new(decoded(url.username())?, decoded(password)?)),
            None => None,
        };
        let greeting = match url.path().trim_matches('/') {
            "" => match ClientId::default() {
                // Strict servers require a fully qualified name or an IP address, and permanently reject a bare
                // hostname.
                ClientId::Domain(name) if !name.contains('.') => ClientId::Ipv4(std::net::Ipv4Addr::LOCALHOST),
                host => host,
            },
            name => ClientId::Domain(name.to_owned()),
        };
        let address = format!("{host}:{}", url.port().unwrap_or(port));
        Ok(Self { address, encryption, greeting, credentials, has_unescaped_login: has_unescaped_login(&url) })
    }

    /// Submits an email for the recipients that the server accepts.
    ///
    /// # Errors
    /// Fails if the entire session fails, in which case no recipient gets the email.
    pub(super) async fn send(&self, from: &Address, to: &[&Address], mail: &[u8]) -> Result<Results, DeliveryError> {
        if self.has_unescaped_login {
            return Err(failed(invalid(KEY, UNESCAPED_LOGIN).message));
        }
        let deadline = Instant::now() + SESSION_TIMEOUT;
        let connected = timeout_at(deadline, self.connect(from)).await;
        let (mut connection, greeting) = connected
            .unwrap_or_else(|_| Err(dial::NO_ANSWER.to_owned()))
            .map_err(|reason| failed(format!("the mail server {} sent no valid greeting: {reason}", self.address)))?;
        let results = self.transfer(&mut connection, &greeting, deadline, from, to, mail).await;
        let _ = timeout(QUIT_TIMEOUT, connection.abort()).await;
        results
    }

    /// Returns the connection, and the name that the server accepted in `EHLO`.
    async fn connect(&self, from: &Address) -> Result<(AsyncSmtpConnection, ClientId), String> {
        let addresses = dial::resolve(&self.address).await?;
        dial::first_of(&addresses, SESSION_TIMEOUT, |address| {
            let tls = if let Encryption::Implicit(tls) = &self.encryption { Some(tls.clone()) } else { None };
            let mut greeting = self.greeting.clone();
            async move {
                let mut result = AsyncSmtpConnection::connect_tokio1(address, None, &greeting, tls.clone(), None).await;
                // Google's relay rejects `[127.0.0.1]`. The sender's domain is only the second choice, because other
                // servers reject a client that greets them with their own domain.
                let is_rejected = result.as_ref().is_err_and(|error| error.status().is_some());
                if is_rejected && matches!(greeting, ClientId::Ipv4(_)) {
                    greeting = ClientId::Domain(from.domain().to_owned());
                    result = AsyncSmtpConnection::connect_tokio1(address, None, &greeting, tls, None).await;
                }
                result.map(|connection| (connection, greeting)).map_err(|error| error.to_string())
            }
        })
        .await
    }

    async fn transfer(
        &self,
        connection: &mut AsyncSmtpConnection,
        greeting: &ClientId,
        deadline: Instant,
        from: &Address,
        to: &[&Address],
        mail: &[u8],
    ) -> Result<Results, DeliveryError> {
        if let Encryption::StartTls { parameters, is_required } = &self.encryption
            && (*is_required || connection.can_starttls())
        {
            step("encryption", deadline, connection.starttls(parameters.clone(), greeting)).await?;
        }
        if let Some(credentials) = &self.credentials {
            step("the login", deadline, connection.auth(DEFAULT_MECHANISMS, credentials)).await?;
        }
        // Only the headers can contain non-ASCII characters, because they list all the addresses.
        let extensions = [
            (Extension::SmtpUtfEight, MailParameter::SmtpUtfEight),
            (Extension::EightBitMime, MailParameter::Body(MailBodyParameter::EightBitMime)),
        ];
        let needed = extensions
            .into_iter()
            .filter(|(extension, _)| !mail.is_ascii() && connection.server_info().supports_feature(*extension));
        let sender = Mail::new(Some(from.clone()), needed.map(|(_, parameter)| parameter).collect());
        step(&format!("the sender {from}"), deadline, connection.command(sender)).await?;
        let mut results = Vec::new();
        for recipient in to {
            let request = connection.command(Rcpt::new((*recipient).clone(), Vec::new()));
            results.push(step(&format!("the recipient {recipient}"), deadline, request).await);
        }
        if results.iter().any(Result::is_ok) {
            step("the mail", deadline, connection.command(Data)).await?;
            step("the mail", deadline, connection.message(mail)).await?;
        }
        Ok(results)
    }
}

/// Waits for the server to accept `what`. A 5xx reply is permanent, because a retry would get the same reply (RFC
/// 5321).
async fn step<T>(
    what: &str,
    deadline: Instant,
    request: impl Future<Output = Result<T, smtp::Error>>,
) -> Result<(), DeliveryError> {
    let refused = |reason: &str| failed(format!("the mail server rejected {what}: {reason}"));
    match timeout_at(deadline, request).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(DeliveryError { is_final: error.is_permanent(), ..refused(&error.to_string()) }),
        Err(_) => Err(refused(dial::NO_ANSWER)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_leaves_the_host_only_over_tls_by_default() {
        for (url, needs_tls) in [
            ("smtp://kim:hush@mail.example.com:2587", true),
            ("smtp://kim:hush@192.0.2.1", true),
            ("smtp://kim:hush@mail.example.com?tls=off", false),
            ("smtp://mail.example.com", false),
            ("smtp://kim:hush@localhost", false),
            ("smtp://kim:hush@[::1]:25", false),
        ] {
            let encryption = Server::new(url).unwrap().encryption;
            assert_eq!(matches!(encryption, Encryption::StartTls { is_required: true, .. }), needs_tls, "{url}");
        }
    }

    #[test]
    fn detects_a_login_that_passes_as_the_host() {
        for (url, is_valid) in [
            ("smtps://kim:12/34@mail.example.com", false),
            ("smtps://kim:12?34@mail.example.com", false),
            ("smtps://kim:12#34@mail.example.com", false),
            ("smtps://kim:a@b/c@mail.example.com", false),
            ("smtps://kim/ops:hush@mail.example.com", false),
            ("smtp://kim@example.com:12/34@mail.example.com?tls=required", false),
            ("smtps://kim:12%2F34@mail.example.com", true),
            ("smtps://kim@example.com:a@b@mail.example.com/ams-1.example.com", true),
            ("smtp://kim:hush@mail.example.com:587/?tls=required&from=kim@example.com", true),
        ] {
            assert_eq!(check_mail_server(url).is_ok(), is_valid, "{url}");
        }
    }
}
