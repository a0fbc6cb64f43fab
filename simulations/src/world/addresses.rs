//! Special host settings for a simulation: a second address, protection, resource limits, DNS, and disabled lanes.

use std::{net::Ipv4Addr, sync::Arc};

use postroad_actors::ports::{dns::DnsHost, resources::ResourceMeter};

use super::{PORT, World};

impl World {
    /// Disables lanes on all hosts, so that flows stay on their circuits. Takes effect at the next start.
    #[doc(hidden)]
    pub fn forbid_lanes(&mut self) {
        for host in &mut self.hosts {
            host.settings.lane_after_bytes = 1 << 40;
        }
    }

    /// Makes a host a protected relay. Takes effect at the next start.
    pub fn protect(&mut self, index: usize) {
        self.hosts[index].settings.is_protected = true;
    }

    /// Sets the meter from which a host's relay reads its resources. Takes effect at the next start.
    pub fn meter(&mut self, index: usize, meter: Arc<dyn ResourceMeter>) {
        self.hosts[index].settings.resources = Some(meter);
    }

    /// Sets a host's `DnsHost` implementation. Takes effect at the next start.
    #[doc(hidden)]
    pub fn configure_dns(&mut self, index: usize, dns: Arc<dyn DnsHost>) {
        self.hosts[index].settings.dns = Some(dns);
    }

    /// Sets the address that a host advertises. Takes effect at the next start.
    #[doc(hidden)]
    pub fn advertise(&mut self, index: usize, address: String) {
        self.hosts[index].settings.advertised = Some(address);
    }

    /// Makes a host's name resolve to its second address, and its relay listen on all addresses from the next start.
    pub fn advertise_second_address(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.settings.listen = (Ipv4Addr::UNSPECIFIED, PORT).into();
        self.fabric.name_addresses(host.name.as_str(), &[host.host.second_ip()]);
    }
}
