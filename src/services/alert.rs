//! Alert integrations, which notify people of problems through a webhook, an operator's command, or email.
//!
//! - `render`: renders an alert message as text and as JSON, for all integrations
//! - `webhook`: webhook payload formats and their signature
//! - `chat`: the payload formats for Slack, Discord, Teams and ntfy
//! - `endpoint`: sends HTTP requests and interprets the responses
//! - `errors`: error constructors shared by all integrations
//! - `command`, `mail`: the command and email integrations
//! - `smtp`: a session with a mail server

mod chat;
mod command;
mod endpoint;
mod errors;
mod mail;
mod render;
mod smtp;
mod webhook;

use std::{collections::BTreeSet, sync::Arc};

use postroad_actors::ports::alert::{AlertSender, DeliveryFuture, OutgoingAlert};
use postroad_cluster::alert::message::Integration;
use postroad_core::collect::Collect;
use postroad_host::{config::alert::Alert, output::errors::Failure};

#[doc(hidden)]
pub use self::smtp::check_mail_server;
use self::{endpoint::Endpoint, errors::not_configured, mail::Mailer, webhook::Webhook};

/// Delivers alerts through the integrations that are configured on this host.
#[derive(Debug)]
pub struct SystemAlertSender {
    config: Arc<Alert>,
    webhook: Option<Arc<Webhook>>,
    mailer: Option<Arc<Mailer>>,
    heartbeat: Option<Arc<Endpoint>>,
}

impl SystemAlertSender {
    /// Validates the `[alert]` section and sets up its integrations.
    ///
    /// # Errors
    /// Fails if an integration is only partly configured, or if an address is invalid.
    pub fn new(config: &Alert) -> Result<Self, Failure> {
        if config.secret_file.is_some() && config.webhook.is_none() {
            return Err(Failure::refused("ALERT_INCOMPLETE", "alert.secret_file has no effect without alert.webhook")
                .hint("Set alert.webhook, or remove alert.secret_file"));
        }
        let heartbeat = config.heartbeat.as_deref().map(|address| Endpoint::new("heartbeat", address)).transpose()?;
        Ok(Self {
            config: Arc::new(config.clone()),
            webhook: Webhook::new(config)?.map(Arc::new),
            mailer: Mailer::new(config)?.map(Arc::new),
            heartbeat: heartbeat.map(Arc::new),
        })
    }
}

impl AlertSender for SystemAlertSender {
    fn integrations(&self) -> BTreeSet<Integration> {
        let Alert { webhook, command, heartbeat, .. } = &*self.config;
        let integrations = [
            (Integration::Webhook, webhook.is_some()),
            (Integration::Command, command.is_some()),
            (Integration::Mail, self.mailer.is_some()),
            (Integration::Heartbeat, heartbeat.is_some()),
        ];
        integrations
            .into_iter()
            .filter_map(|(integration, is_configured)| is_configured.then_some(integration))
            .collect_set()
    }

    fn send(&self, integration: Integration, outgoing: OutgoingAlert) -> DeliveryFuture {
        let config = Arc::clone(&self.config);
        let webhook = self.webhook.clone();
        let mailer = self.mailer.clone();
        let heartbeat = self.heartbeat.clone();
        Box::pin(async move {
            let missing = || not_configured(integration);
            match integration {
                Integration::Webhook => webhook.ok_or_else(missing)?.post(&outgoing).await,
                Integration::Command => command::run(&config, &outgoing).await,
                Integration::Mail => mailer.ok_or_else(missing)?.send(&outgoing).await,
                Integration::Heartbeat => heartbeat.ok_or_else(missing)?.ping().await,
            }
        })
    }

    fn remind(&self, outgoing: OutgoingAlert) -> Option<DeliveryFuture> {
        let keeps_states = self.webhook.as_ref().is_some_and(|webhook| webhook.keeps_states());
        keeps_states.then(|| self.send(Integration::Webhook, outgoing))
    }
}
