//! Implements `IngressHost`, through which the ingress actor uses the host's ports and certificates.

use std::{convert::Infallible, future::pending, sync::Arc};

use postroad_actors::workload::routing::listeners::{IngressHost, Task};
use postroad_cluster::workload::listeners::{Port, Served};
use postroad_host::system::signals;

use super::listener::HttpListener;
use crate::tls::certificates::CertificateWatcher;

/// The listeners and certificates, which survive restarts of the actor.
pub(crate) struct HttpPorts {
    pub(crate) listeners: Vec<Arc<HttpListener>>,
    pub(crate) certificates: Arc<CertificateWatcher>,
}

impl IngressHost for HttpPorts {
    fn open(&self, port: Port) -> Result<Task<Infallible>, String> {
        let listener = self.listeners.iter().find(|listener| listener.port == port);
        let listener = listener.expect("the actor only uses these listeners' ports");
        Ok(Box::pin(Arc::clone(listener).accept(listener.open()?)))
    }

    fn read_files(&self) -> Task<()> {
        Box::pin(Arc::clone(&self.certificates).read_files())
    }

    fn serve_certificates(&self) -> Served {
        self.certificates.serve()
    }

    fn next_reload(&self) -> Task<()> {
        let mut reloads = signals::reloads();
        Box::pin(async move {
            if reloads.changed().await.is_err() {
                pending::<()>().await;
            }
        })
    }
}
