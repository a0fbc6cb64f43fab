//! Handlers for `/api/certificates`, which list and renew ingress certificates and turn automatic issuance on or off.

use data_encoding::BASE64;
use postroad_api::{
    endpoint,
    types::{CertificateEnable, CertificatePage},
};
use postroad_cluster::{
    certificate::{CertificateAction, record::Authority, schedule::Obstacle, view::Source},
    command::Action,
};
use postroad_host::output::errors::Failure;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, Route, serve},
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::CERTIFICATE_PAGE.pattern, &ApiState::certificate_page),
    serve(endpoint::CERTIFICATE_ENABLE.pattern, &ApiState::certificate_enable),
    serve(endpoint::CERTIFICATE_DISABLE.pattern, &ApiState::certificate_disable),
    serve(endpoint::CERTIFICATE_RENEW.pattern, &ApiState::certificate_renew),
];

impl ApiState {
    /// Lists the certificates for all names. Works on any node.
    async fn certificate_page(&self, call: &ApiRequest) -> ApiResult {
        if self.consensus().is_ok() {
            return self.certificates().await;
        }
        let page = if call.forwarded { None } else { self.forward_to_control(&call.path).await };
        page.unwrap_or_else(|| {
            Err(Failure::unreachable("cannot list all certificates, because no control node is reachable")
                .hint("Ingress nodes keep using their current certificates. Check this node: postroad status"))
        })
    }

    async fn certificates(&self) -> ApiResult {
        let (state, mut warnings) = self.state().await?;
        let directory = state.certificates.enabled().map(|authority| authority.directory.clone());
        let status = self.status().await.into_inner();
        let files = status.problems.iter().filter(|problem| problem.code == "HTTPS_FILE_UNUSABLE");
        warnings.extend(files.map(|problem| format!("{}. {}", problem.message, problem.hint)));
        Ok(endpoint::CERTIFICATE_PAGE
            .answer(&CertificatePage { now: status.now, directory, certificates: status.certificates })
            .warn(warnings))
    }

    async fn change_certificates(&self, action: CertificateAction) -> ApiResult {
        self.propose(Action::Capability(action.into())).await?;
        self.certificates().await
    }

    async fn certificate_enable(&self, call: &ApiRequest) -> ApiResult {
        let CertificateEnable { directory, roots_base64, agree_terms } = call.read(endpoint::CERTIFICATE_ENABLE)?;
        if !agree_terms {
            return Err(Failure::usage("the certificate authority requires you to accept its terms of service")
                .hint("Read its terms of service, and then add --agree-terms"));
        }
        let roots = roots_base64.iter().map(|root| BASE64.decode(root.as_bytes())).collect::<Result<_, _>>();
        let roots = roots.map_err(|_| Failure::usage("roots_base64 is not valid Base64"))?;
        self.change_certificates(CertificateAction::Enable(Authority { directory, roots })).await
    }

    async fn certificate_disable(&self, _: &ApiRequest) -> ApiResult {
        self.change_certificates(CertificateAction::Disable).await
    }

    async fn certificate_renew(&self, call: &ApiRequest) -> ApiResult {
        let host = call.read(endpoint::CERTIFICATE_RENEW)?.name.trim_end_matches('.').to_ascii_lowercase();
        let (state, _) = self.state().await?;
        let status = self.status().await.into_inner();
        // The state machine does not know about certificate files, and would accept a request that has no effect.
        let is_unneeded = status.certificates.iter().any(|known| {
            let is_idle = known.next_attempt.is_none() && known.ordered_by.is_none();
            let needs_none = |source| matches!(source, Some(Source::File | Source::Proxy | Source::NoListener));
            known.name == host && is_idle && known.nodes.iter().all(|node| needs_none(node.source))
        });
        if is_unneeded && state.certificates.is_enabled {
            return Err(Obstacle::of_name(&host).unwrap_or(Obstacle::Unneeded).refusal(&host).into());
        }
        self.change_certificates(CertificateAction::Renew { host }).await
    }
}
