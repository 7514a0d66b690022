"""Throwaway machines for package tests: namespaces with a copy-on-write view of this system, on a private network.

Nothing that runs on one can change the real /etc, /opt, /usr or /var, or reach the real network. Needs root.
"""

import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Self

BOOT = """
hostname $1
mount -t tmpfs scratch $2
for directory in etc opt usr var; do
    mkdir $2/$directory $2/$directory.work
    mount -t overlay overlay -o lowerdir=/$directory,upperdir=$2/$directory,workdir=$2/$directory.work /$directory
done
mount -t tmpfs run /run
rm -f /var/lib/man-db/auto-update # indexing man pages would slow each installation
ip link set lo up
echo booted
exec sleep infinity
"""

# These machines have no sshd and no systemd. `systemctl enable --now` runs each unit's command as the unit's user.
STAND_INS = {
    "sudo": 'exec "$@"',
    "ssh": 'pid=$(cat "/etc/machines/$1"); shift; exec nsenter --target "$pid" --net --mount --uts sh -c "$*"',
    "systemctl": """
        [ "$1 $2" = "enable --now" ] || exit 1
        shift 2
        start() (
            unit=$1
            file=/usr/lib/systemd/system/$(echo "$unit" | sed 's/@.*/@/').service
            value() { sed -n "s/%i/${unit#*@}/g; s/^$1=//p" "$file"; }
            for required in $(value Requires); do start "${required%.service}" || exit; done
            if [ "$(value Type)" = oneshot ]; then $(value ExecStart); exit; fi
            user=$(value User)
            [ -z "$(value DynamicUser)" ] || user=61184
            group=$(value Group)
            group=${group:-$user}
            groups=$(echo $group $(value SupplementaryGroups) | tr ' ' ,)
            as_user="setpriv --reuid $user --regid $group --groups $groups --no-new-privs env -i PATH=$PATH"
            for name in $(value RuntimeDirectory); do install -d -m 700 -o "$user" "/run/$name"; done
            [ -z "$(value ExecStartPre)" ] || $as_user $(value ExecStartPre)
            bind=$(value BindReadOnlyPaths | grep -v ^- | tr : ' ') # without optional paths
            unshare --mount sh -c "${bind:+mount --bind $bind &&} exec $as_user $(value ExecStart)" \\
                </dev/null >"/var/log/$unit.log" 2>&1 &
            echo $! >"/run/$unit.pid"
        )
        for unit; do start "$unit"; done""",
}

ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"}


class Machines(ExitStack):
    """Machines that reach each other by name."""

    def __init__(self, names: list[str], scratch: Path) -> None:
        super().__init__()
        self.names, self.scratch = names, scratch
        self.pids: dict[str, str] = {}

    def __enter__(self) -> Self:
        with ExitStack() as on_error:
            on_error.push(self)
            self._boot()
            on_error.pop_all()
        return self

    def _boot(self) -> None:
        # All machines share a PID namespace, which ends their processes when the input of this one is closed.
        command = [
            "unshare",
            "--net",
            "--pid",
            "--mount-proc",
            "--kill-child",
            "bash",
            "-c",
            "trap '' CHLD; echo; exec cat",
        ]
        switch = self.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        switch.stdout.readline()
        namespaces = f"/proc/{switch.pid}/ns"
        self._enter = ["nsenter", f"--pid={namespaces}/pid_for_children", f"--net={namespaces}/net"]
        self._enter.append(f"--mount={namespaces}/mnt")
        self._shell([], "ip link add name switch up type bridge")
        for number, name in enumerate(self.names, 1):
            (self.scratch / name).mkdir()
            boot = ["unshare", "--net", "--mount", "--uts", "sh", "-ec", f"echo $$; {BOOT}", "boot", name]
            machine = subprocess.Popen([*self._enter, *boot, self.scratch / name], stdout=subprocess.PIPE, text=True)
            self.enter_context(machine)
            self.callback(switch.stdin.close)
            self.pids[name] = pid = machine.stdout.readline().strip()
            assert machine.stdout.readline() == "booted\n"
            self._shell([], f"ip link add name port{number} up master switch type veth peer name eth0 netns {pid}")
            self.run(name, f"ip address add 192.0.2.{number}/24 dev eth0; ip link set eth0 up")
        script = "mkdir /etc/machines; echo 127.0.0.1 localhost >/etc/hosts\n"
        for number, (name, pid) in enumerate(self.pids.items(), 1):
            script += f"echo 192.0.2.{number} {name} >>/etc/hosts; echo {pid} >/etc/machines/{name}\n"
        for tool, text in STAND_INS.items():
            script += f"install -m 755 /dev/stdin /usr/local/bin/{tool} <<'END'\n#!/bin/sh\n{text}\nEND\n"
        for name in self.names:
            self.run(name, script)

    def _shell(self, prefix: list[str], script: str) -> str:
        command = [*self._enter, *prefix, "bash", "-euo", "pipefail", "-c", script]
        done = subprocess.run(
            command, check=False, env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180
        )
        assert done.returncode == 0, f"{script}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def run(self, name: str, script: str) -> str:
        """Runs a Bash script as root in /var/tmp of a machine, and returns its output. It must succeed."""
        return self._shell(
            ["nsenter", "--target", self.pids[name], "--net", "--mount", "--uts"], f"cd /var/tmp\n{script}"
        )

    def record_systemd(self, name: str) -> None:
        """From now on, maintainer scripts see a running systemd, whose commands are recorded in /run/calls."""
        record = """mkdir -p /run/systemd/system
            for tool in systemctl deb-systemd-invoke; do
                printf '#!/bin/sh\\necho "$*" >>/run/calls\\n' | install -m 755 /dev/stdin /usr/local/bin/$tool
            done"""
        self.run(name, record)
