"""A box with Debian 13 machines that boot systemd, under systemd-nspawn."""

from namespaces import eventually

from .box import ROOTS, Box

# The machines have no sshd.
SSH = """#!/bin/sh
init=$(pgrep --parent "$(cat "/run/machines/$1.pid")" --exact systemd) && shift
exec nsenter --target "$init" --all env -i PATH=/usr/sbin:/usr/bin LC_ALL=C.UTF-8 sh -c "cd /var/tmp; $*"
"""
BOOT = """
machine=/run/machines/$1 group=$2
echo $$ >$machine.pid
# systemd needs cgroup v2, which may be only one of the hierarchies.
mkdir $group
echo $$ >$group/cgroup.procs
mount -t cgroup2 cgroup2 /sys/fs/cgroup
exec systemd-nspawn --quiet --boot --directory=$machine --machine=$1 --register=no --keep-unit --console=pipe \\
    --network-namespace-path=/run/netns/$1 --resolv-conf=off --link-journal=no
"""


class SystemdMachines(Box):
    """The box itself is the administrator's workstation."""

    def start(self, names):
        self.write("bin/ssh", SSH).chmod(0o755)
        self.shell("ip link add name switch up type bridge; ip address add 192.0.2.254/24 dev switch")
        for number, name in enumerate(names, 1):
            self.shell(f"echo 192.0.2.{number} {name} >>/etc/hosts")
        for number, name in enumerate(names, 1):
            layers = self.directory / "var-lib" / name
            self.shell(f"""
                mkdir -p {layers}/{{upper,work}} /run/machines/{name}
                mount -t overlay overlay -o lowerdir={ROOTS}/guest,upperdir={layers}/upper,workdir={layers}/work \\
                    /run/machines/{name}
                cp /etc/hosts /run/machines/{name}/etc
                echo {name} >/run/machines/{name}/etc/hostname
                ip netns add {name}
                ip link add name port{number} up master switch type veth peer name eth0 netns {name}
                ip -netns {name} address add 192.0.2.{number}/24 dev eth0
                ip -netns {name} link set lo up
                ip -netns {name} link set eth0 up""")
            self.boot(name)

    def boot(self, name):
        unified = self.shell("findmnt --types cgroup2 --first-only --noheadings --output TARGET").strip()
        group = f"{unified}/{name}-{len(self.children)}"
        machine = self.spawn(name, "unshare", "--mount", "sh", "-ec", BOOT, "boot", name, group)
        eventually(lambda: self.succeeds("ssh", name, "systemctl is-active multi-user.target"))
        return machine

    def on(self, name, script, **options):
        """Runs a shell script as root, in /var/tmp of a machine."""
        return self.run("ssh", name, f"set -e; {script}", **options)
