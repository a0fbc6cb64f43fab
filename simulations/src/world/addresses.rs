//! Relays that are configured in a special way: by their address, as protected, or with few resources.

use std::{net::Ipv4Addr, sync::Arc};

use postroad_actors::ports::{dns::DnsHost, resources::ResourceMeter};

use super::{PORT, World};

impl World {
    /// Keeps the flows of all hosts on their circuits, from their next start on.
    #[doc(hidden)]
    pub fn forbid_lanes(&mut self) {
        for host in &mut self.hosts {
            host.settings.lane_after_bytes = 1 << 40;
        }
    }

    /// Has a host refuse the cluster everything that touches it; in force from its next start on.
    pub fn protect(&mut self, index: usize) {
        self.hosts[index].settings.is_protected = true;
    }

    /// Has a host's relay learn its resources from this meter; in force from its next start on.
    pub fn meter(&mut self, index: usize, meter: Arc<dyn ResourceMeter>) {
        self.hosts[index].settings.resources = Some(meter);
    }

    /// Gives a host a part in DNS; in force from its next start on.
    #[doc(hidden)]
    pub fn configure_dns(&mut self, index: usize, dns: Arc<dyn DnsHost>) {
        self.hosts[index].settings.dns = Some(dns);
    }

    /// Has a host's name stand for its second address, and its relay listen on all of them from its next start on.
    pub fn advertise_second_address(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.settings.listen = (Ipv4Addr::UNSPECIFIED, PORT).into();
        self.fabric.name_addresses(host.name.as_str(), &[host.host.second_ip()]);
    }
}
