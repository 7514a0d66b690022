//! What differs between operating systems.

/// The name of this machine; empty if it is unknown.
#[must_use]
pub fn host_name() -> String {
    #[cfg(unix)]
    return rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    return std::env::var("COMPUTERNAME").unwrap_or_default();
}

/// The signals that terminate a process by default, beyond those that all Unix systems have.
#[cfg(unix)]
pub(crate) fn extra_exit_signals() -> Vec<libc::c_int> {
    #[cfg(target_os = "linux")]
    return (libc::SIGRTMIN()..=libc::SIGRTMAX()).chain([libc::SIGIO, libc::SIGPWR, libc::SIGSTKFLT]).collect();
    #[cfg(not(target_os = "linux"))]
    return Vec::new();
}

#[cfg(unix)]
pub(crate) fn is_ignored(signal: libc::c_int) -> bool {
    let mut action = std::mem::MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: Without a new action, the call only writes the current one to `action`, for which zeros are valid too.
    unsafe {
        libc::sigaction(signal, std::ptr::null(), action.as_mut_ptr());
        action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}

/// Without `/proc`: the running process groups of the command that leads the group `leader`, and of its descendants. A group
/// is found only while its parent runs.
#[cfg(unix)]
pub(crate) fn descendant_groups(leader: rustix::process::Pid) -> std::collections::HashSet<rustix::process::Pid> {
    use rustix::process::{Pid, getsid, test_kill_process_group};

    let listing = std::process::Command::new("ps").args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="]).output();
    let listing = String::from_utf8_lossy(&listing.map(|it| it.stdout).unwrap_or_default()).into_owned();
    let parse = |line: &str| {
        let mut ids = line.split_whitespace().map(|id| Pid::from_raw(id.parse().ok()?));
        Some((ids.next()??, ids.next()??, ids.next()??))
    };
    let processes = Vec::from_iter(listing.lines().filter_map(parse));
    let group_of = std::collections::HashMap::<_, _>::from_iter(processes.iter().map(|(id, _, group)| (*id, *group)));
    let mut groups = std::collections::HashSet::from_iter(test_kill_process_group(leader).map(|()| leader));
    while let Some((_, _, group)) = processes.iter().find(|(id, parent, group)| {
        !groups.contains(group)
            && group_of.get(parent).is_some_and(|group| groups.contains(group))
            && getsid(Some(*id)) == getsid(None)
    }) {
        groups.insert(*group);
    }
    groups
}
