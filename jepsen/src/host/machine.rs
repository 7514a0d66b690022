//! Probes which faults this machine supports.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::tool;

/// Where distributions install libfaketime.
const FAKETIME_PATHS: [&str; 6] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
    "/usr/local/lib/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketime.so.1",
];

/// Something that a fault requires of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Requirement {
    /// Network namespaces and a bridge, so that each node has its own address.
    Network,
    /// nftables rules that drop packets.
    Filter,
    /// Traffic shaping that delays packets.
    Shaper,
    /// Traffic classes and nftables rules that reorder and duplicate packets.
    Reorder,
    /// A loop device with ext4 on it.
    LoopDisk,
    /// A disk of either kind that can lose power and fill up.
    Power,
    /// A FUSE disk.
    FuseDisk,
    /// libfaketime.
    Clock,
    /// The binary of an earlier release.
    Previous,
    /// The binary with crash points.
    FailPoints,
}

/// For each capability, whether it is available and if not, why.
#[derive(Clone, Debug)]
pub struct Machine {
    network: Result<(), String>,
    filter: Result<(), String>,
    shaper: Result<(), String>,
    reorder: Result<(), String>,
    loop_disk: Result<(), String>,
    fuse_disk: Result<(), String>,
    clock: Result<PathBuf, String>,
    previous: bool,
    planted: Result<PathBuf, String>,
}

fn tools(names: &[&str]) -> Result<(), String> {
    match names.iter().find(|name| tool::find(name).is_none()) {
        Some(name) => Err(format!("{name} is not installed")),
        None => Ok(()),
    }
}

fn device(path: &str) -> Result<(), String> {
    fs::OpenOptions::new().read(true).write(true).open(path).map(|_| ()).map_err(|error| format!("{path}: {error}"))
}

/// Tests mounting inside a temporary mount namespace. Slave propagation lets unmounts elsewhere reach that namespace
/// too.
fn mount() -> Result<(), String> {
    let at = std::env::temp_dir().display().to_string();
    let args = ["--mount", "--propagation", "slave", "mount", "-t", "tmpfs", "arqon-jepsen", &at];
    tool::run_blocking("unshare", &args, "").map(|_| ()).map_err(|error| error.to_string())
}

/// Checks that a free loop device can be opened. In a container, its device node may not exist.
fn loop_device() -> Result<(), String> {
    device("/dev/loop-control")?;
    let free = tool::run_blocking("losetup", &["--find"], "").map_err(|error| error.to_string())?;
    device(free.trim())
}

impl Machine {
    /// Probes the machine. `previous` says whether an earlier release was given. `planted` is the path of the binary
    /// with crash points, or the reason that there is none.
    #[must_use]
    pub fn probe(previous: bool, planted: Result<PathBuf, String>) -> Self {
        let root = if rustix::process::geteuid().is_root() { Ok(()) } else { Err("needs root".to_owned()) };
        let probe = format!("aj{:x}-trial", std::process::id());
        let made = root
            .clone()
            .and_then(|()| tools(&["ip", "nsenter"]))
            .and_then(|()| tool::run_blocking("ip", &["netns", "add", &probe], "").map_err(|error| error.to_string()));
        let in_probe = |program: &str, args: &[&str]| {
            let mut all = vec!["netns", "exec", &probe, program];
            all.extend(args);
            tool::run_blocking("ip", &all, "").map(|_| ()).map_err(|error| error.to_string())
        };
        let made = made.map(|_| ());
        let network = made
            .clone()
            .and_then(|()| in_probe("ip", &["link", "add", "aj0", "type", "bridge"]))
            .and_then(|()| in_probe("ip", &["link", "add", "aj1", "type", "veth", "peer", "name", "aj2"]));
        let filter = network.clone().and_then(|()| tools(&["nft"])).and_then(|()| {
            in_probe(
                "nft",
                &["add table inet t; add chain inet t c; add rule inet t c numgen random mod 100 < 5 counter drop"],
            )
        });
        let shaper = network.clone().and_then(|()| tools(&["tc"])).and_then(|()| {
            in_probe(
                "tc",
                &["qdisc", "add", "dev", "lo", "root", "tbf", "rate", "1mbit", "burst", "16kb", "latency", "50ms"],
            )
        });
        let reorder = filter
            .clone()
            .and_then(|()| tools(&["tc", "nstat"]))
            .and_then(|()| in_probe("tc", &["qdisc", "add", "dev", "aj1", "root", "htb"]))
            .and_then(|()| in_probe("nft", &["add table ip u; add chain ip u c; add rule ip u c dup to ip daddr"]));
        if made.is_ok() {
            // Ignore a failure here: a real run reports the same failure for its own namespaces.
            let _ = tool::run_blocking("ip", &["netns", "delete", &probe], "");
        }
        let mounting = root.and_then(|()| tools(&["mount", "unshare"])).and_then(|()| mount());
        Self {
            network,
            filter,
            shaper,
            reorder,
            loop_disk: mounting.clone().and_then(|()| tools(&["mkfs.ext4", "losetup"])).and_then(|()| loop_device()),
            fuse_disk: mounting.and_then(|()| device("/dev/fuse")),
            clock: FAKETIME_PATHS
                .iter()
                .map(PathBuf::from)
                .find(|path| path.is_file())
                .ok_or_else(|| "libfaketime is not installed".to_owned()),
            previous,
            planted,
        }
    }

    /// Checks that `need` is available.
    ///
    /// # Errors
    /// A short reason why it is not.
    pub fn has(&self, need: Requirement) -> Result<(), String> {
        match need {
            Requirement::Network => self.network.clone(),
            Requirement::Filter => self.filter.clone(),
            Requirement::Shaper => self.shaper.clone(),
            Requirement::Reorder => self.reorder.clone(),
            Requirement::LoopDisk => self.loop_disk.clone(),
            Requirement::FuseDisk => self.fuse_disk.clone(),
            Requirement::Power => self.loop_disk.clone().or_else(|_| self.fuse_disk.clone()),
            Requirement::Clock => self.clock.clone().map(|_| ()),
            Requirement::Previous if self.previous => Ok(()),
            Requirement::Previous => Err("needs an earlier release; pass it with --arqon-before".to_owned()),
            Requirement::FailPoints => self.planted.clone().map(|_| ()),
        }
    }

    /// The binary with crash points.
    #[must_use]
    pub fn planted(&self) -> Option<&Path> {
        self.planted.as_deref().ok()
    }

    /// The path of libfaketime.
    #[must_use]
    pub fn faketime(&self) -> Option<&Path> {
        self.clock.as_deref().ok()
    }
}
