//! A process that ends the running commands if their worker dies, so that none runs beside its job's next attempt.
//!
//! ```text
//!   worker ── "add 4711\n" ... "remove 4711\n" ... end of file ──► reaper ── SIGTERM, SIGKILL ──► the other sessions
//! ```
//!
//! A worker has one reaper. A command that drives hardware has a watchdog instead, which also acts if the worker freezes.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{LazyLock, Once};

use super::process_group::GROUP_VARIABLE;

/// Its second argument says whether `/proc` exists. The set of sessions is kept in variable names.
/// The grace period ends before the shortest lease can expire.
const SCRIPT: &str = r#"
trap '' HUP INT TERM
while read -r action id; do
    if [ "$action" = add ]; then eval "arqon_session_$id=1"; else unset "arqon_session_$id"; fi
done
for id in $(set | sed -nE 's/^arqon_session_([0-9]+)=.*/\1/p'); do ids=${ids:+$ids|}$id; leaders="$leaders -$id"; done
[ "$ids" ] || exit 0
if [ "$2" = false ]; then
    for _ in 1 2 3; do
        leaders=$(ps -A -o pid= -o ppid= -o pgid= | awk -v known="$(echo $leaders)" '
            { parent[$1] = $2; group[$1] = $3 }
            END { print known; for (id in group) if (index(" " known " ", " -" group[parent[id]] " ")) print -group[id] }')
    done
    kill -TERM $leaders; sleep 0.25; kill -KILL $leaders; exit
fi
read -r _ _ _ _ _ session _ </proc/$$/stat
marked() {
    files=$(cat /proc/[0-9]*/stat | sed -nE "s,^([0-9]+) .*\) . [0-9]+ [0-9]+ $session [-0-9 ]+\$,/proc/\1/environ,p")
    cat $(grep -lzxE "$1=($ids)" /dev/null $files | sed s/environ/stat/) | sed -nE 's/^.*\) . [0-9]+ ([0-9]+) [-0-9 ]{30,}$/|\1/p'
}
for group in $(marked "$1"); do ids=$ids$group; done
groups() {
    cat /proc/[0-9]*/stat | sed -nE "s/^.*\) . [0-9]+ (($ids) [0-9]+|([0-9]+) ($ids)) [-0-9 ]{30,}\$/-\2\3/p" | sort -u
}
kill -TERM $(groups)
sleep 0.25
kill -KILL $(groups)
"#;

/// Its input closes when this process exits, however that happens.
static REAPER: LazyLock<Option<Child>> = LazyLock::new(|| {
    Command::new("sh")
        .args(["-c", SCRIPT, "arqon-reaper", GROUP_VARIABLE, &arqon_proto::platform::is_linux().to_string()])
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .ok()
});

/// Starts the reaper ahead of the first command.
pub fn start() {
    LazyLock::force(&REAPER);
}

/// A command that the reaper knows of until this is dropped.
pub struct Watched(u32);

impl Watched {
    /// Watches the session or process group that the process `leader` leads.
    pub fn new(leader: u32) -> Self {
        send("add", leader);
        Self(leader)
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        send("remove", self.0);
    }
}

fn send(action: &str, leader: u32) {
    static WARNING: Once = Once::new();
    let input = REAPER.as_ref().and_then(|reaper| reaper.stdin.as_ref());
    // A short write to a pipe is atomic.
    if input.is_none_or(|mut input| input.write_all(format!("{action} {leader}\n").as_bytes()).is_err()) {
        WARNING.call_once(|| {
            tracing::warn!("arqon-reaper is not running, so commands would survive a crash of this worker; restart it");
        });
    }
}
