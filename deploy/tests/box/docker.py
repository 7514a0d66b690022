"""A box with a Docker engine, and the images that it builds."""

from namespaces import eventually
from package_builds import REPOSITORY, previous_release

from .box import ROOTS, Box

PATH = "ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Docker(Box):
    def start(self):
        """No registry is reachable, so a minimal Debian 13 takes the name of the image's base."""
        self.spawn("dockerd", "dockerd", "--exec-opt=native.cgroupdriver=cgroupfs")
        eventually(lambda: self.succeeds("docker", "info"))
        self.shell(f"tar -C {ROOTS}/base -c . | docker import --change '{PATH}' - debian:13-slim")

    def build(self, tag, *, is_previous=False):
        """Builds the image of this checkout, or of the last release with that release's own script."""
        tree, program = previous_release() if is_previous else (REPOSITORY, self.directory / "bin/arqon")
        env = {"CONTAINER_ENGINE": "docker", "ARQON_PROGRAM": str(program), "SOURCE_DATE_EPOCH": "1790000000"}
        archive = self.run(tree / "deploy/packages/build", "--development", "--out", ".", "image", env=env).strip()
        self.run("rm", archive)
        self.run("docker", "tag", "arqonbus:" + archive.split("-")[-2], tag)

    def derive(self, tag, entry_point):
        """An image of the base that only runs a shell script."""
        file = f'FROM debian:13-slim\nENTRYPOINT ["sh", "-c", "{entry_point}"]\n'
        self.run("docker", "build", "--quiet", "--tag", tag, "-", input=file)
