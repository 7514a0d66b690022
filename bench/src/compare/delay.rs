//! A private network whose loopback has latency. Its packets are routed through a TUN device and handed back later,
//! which works for any server and needs no netem in the kernel.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::fd::AsRawFd,
    process::Command,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use super::text;

const DEVICE: &str = "delay";
const PACKET_SIZE_MAX: usize = 65_535;
const PACKET_COUNT_MAX: usize = 10_000;

/// Delays packets until it is dropped, which must happen on the thread that created it.
pub struct Delay(());

/// Whether this process may create such a network.
pub fn check() -> Result<(), String> {
    let probe = thread::spawn(|| Delay::enter(Duration::ZERO).map(drop));
    probe.join().map_err(|_| "the network probe panicked")?
}

impl Delay {
    /// Moves this thread into a new network namespace. The threads and processes that it starts inherit that.
    ///
    /// # Errors
    /// The process is not root, or `ip` or `/dev/net/tun` is missing.
    pub fn enter(round_trip: Duration) -> Result<Self, String> {
        let mut input = private_device().map_err(|error| format!("a delay needs root and /dev/net/tun: {error}"))?;
        let mut output = input.try_clone().map_err(text)?;
        for (setting, value) in [("route_localnet", "1"), ("accept_local", "1"), ("rp_filter", "0")] {
            for device in ["all", DEVICE] {
                let path = format!("/proc/sys/net/ipv4/conf/{device}/{setting}");
                std::fs::write(&path, value).map_err(|error| format!("{path}: {error}"))?;
            }
        }
        ip("link set lo up")?;
        ip(&format!("link set {DEVICE} mtu {PACKET_SIZE_MAX} txqueuelen {PACKET_COUNT_MAX} up"))?;
        ip(&format!("route add 127.0.0.1 dev {DEVICE} src 127.0.0.1 table 100"))?;
        // Outgoing packets take that route. Those that come back from the device are delivered.
        ip("rule add pref 1 iif lo lookup 100")?;
        ip("rule add pref 2 lookup local")?;
        ip("rule del pref 0")?;
        let (sender, packets) = mpsc::sync_channel::<(Instant, Vec<u8>)>(PACKET_COUNT_MAX);
        thread::spawn(move || {
            let mut buffer = vec![0; PACKET_SIZE_MAX];
            while let Ok(size) = input.read(&mut buffer) {
                // The receiver outlives this thread.
                let _ = sender.send((Instant::now() + round_trip / 2, buffer[..size].to_vec()));
            }
        });
        thread::spawn(move || {
            for (due, packet) in packets {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                // TCP resends a lost packet.
                let _ = output.write_all(&packet);
            }
        });
        Ok(Self(()))
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        // This ends both threads. If it fails, they stay idle.
        let _ = ip(&format!("link del {DEVICE}"));
    }
}

fn private_device() -> io::Result<File> {
    let checked = |status: libc::c_int| if status < 0 { Err(io::Error::last_os_error()) } else { Ok(()) };
    // SAFETY: the call takes no pointer, and this flag affects neither memory nor descriptors.
    checked(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    let mut request = [0u8; size_of::<libc::ifreq>()];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as u16).to_ne_bytes());
    // SAFETY: the descriptor is open, and the kernel reads and writes one `ifreq`: a name, and then the flags.
    checked(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) })?;
    Ok(device)
}

fn ip(arguments: &str) -> Result<(), String> {
    match Command::new("ip").args(arguments.split(' ')).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("ip {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(format!("cannot run ip: {error}; install iproute2")),
    }
}
