//! A network that delays and drops packets between the hosts of a benchmark. It runs in this process over a TUN device
//! on each host, because many virtual machine kernels do not have netem.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::networks::Networks;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::ioctl::{Updater, ioctl, opcode};

const PACKET_BYTES: usize = 1_500;

/// The maximum number of packets in flight from one host, enough for 10 ms at 10 Gbit/s. Additional packets wait in the
/// device's queue.
const PACKETS_IN_FLIGHT_MAX: usize = 8_192;

/// The address of a host in this network.
pub(crate) const fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 98, 0, 1 + host as u8)
}

/// The network. Its threads exit when the hosts' namespaces are removed or this process exits.
pub(crate) struct Wan {
    loss_ppm: Arc<AtomicU32>,
}

impl Wan {
    /// Connects `hosts` hosts, with a one-way delay of `delay`.
    pub(crate) fn connect(networks: Networks, hosts: usize, delay: Duration) -> Result<Self, String> {
        let devices: Result<Vec<File>, String> = (0..hosts).map(|host| device(networks, host)).collect();
        let devices = Arc::new(devices?);
        let loss_ppm = Arc::new(AtomicU32::new(0));
        for host in 0..hosts {
            let (send, under_way) = mpsc::sync_channel::<(Instant, Vec<u8>)>(PACKETS_IN_FLIGHT_MAX);
            let from = Arc::clone(&devices);
            let to = Arc::clone(&devices);
            let lost = Arc::clone(&loss_ppm);
            thread::spawn(move || {
                let mut buffer = [0; PACKET_BYTES];
                let mut random = StdRng::seed_from_u64(host as u64);
                while let Ok(length) = (&from[host]).read(&mut buffer) {
                    if random.random_range(0..1_000_000) >= lost.load(Ordering::Relaxed) {
                        let _ = send.send((Instant::now() + delay, buffer[..length].to_vec()));
                    }
                }
            });
            thread::spawn(move || {
                for (due, packet) in under_way {
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                    // The destination of an IPv4 packet.
                    let is_for = |host: &usize| packet.get(16..20) == Some(&address(*host).octets());
                    if let Some(host) = (0..hosts).find(is_for) {
                        let _ = (&to[host]).write(&packet);
                    }
                }
            });
        }
        Ok(Self { loss_ppm })
    }

    /// Sets the fraction of packets that are lost between any two hosts.
    pub(crate) fn lose(&self, share: f64) {
        self.loss_ppm.store((share * 1e6) as u32, Ordering::Relaxed);
    }
}

/// The kernel's `ifreq`, as `TUNSETIFF` reads it.
#[repr(C)]
struct InterfaceRequest {
    name: [u8; 16],
    flags: u16,
    rest: [u8; 22],
}

/// Creates the device `wan` on a host, and returns the file from which the host's packets are read.
fn device(networks: Networks, host: usize) -> Result<File, String> {
    /// `IFF_TUN | IFF_NO_PI`: bare IP packets.
    const FLAGS: u16 = 0x1001;
    const TUNSETIFF: rustix::ioctl::Opcode = opcode::write::<i32>(b'T', 202);
    let opened = networks.on(host, || {
        let file = File::options().read(true).write(true).open("/dev/net/tun")?;
        let mut request = InterfaceRequest { name: [0; 16], flags: FLAGS, rest: [0; 22] };
        request.name[..3].copy_from_slice(b"wan");
        #[allow(unsafe_code, reason = "there is no safe API for creating a TUN device")]
        // SAFETY: `TUNSETIFF` reads and writes one `ifreq`, which has at most 40 bytes. `request` has 40, each of them
        // initialized and valid with any value, and it is borrowed for the whole call.
        unsafe { ioctl(&file, Updater::<TUNSETIFF, _>::new(&mut request)) }?;
        std::io::Result::Ok(file)
    });
    let file = opened.map_err(|error| format!("cannot open the TUN device: {error}"))?;
    for line in [format!("addr add {}/24 dev wan", address(host)), "link set wan txqueuelen 4096 up".to_owned()] {
        let status = networks.command(host, "ip").args(line.split(' ')).status();
        status.ok().filter(std::process::ExitStatus::success).ok_or_else(|| format!("ip {line} failed"))?;
    }
    Ok(file)
}
