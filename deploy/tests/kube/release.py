"""The release `arqonbus` in one namespace of a sandbox, with the keys that its administrator holds."""

import json
import shlex

from .sandbox import SCRIPTS

NEW_KEY = shlex.split("openssl req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1")
USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


class Release:
    def __init__(self, sandbox, namespace):
        self.sandbox, self.namespace = sandbox, namespace
        self.directory = sandbox.directory / namespace
        self.directory.mkdir()
        self.key, self.ca = self.directory / "token.pem", self.directory / "ca.crt"
        self.domain = f"{namespace}.svc.cluster.local"
        sandbox.run(*NEW_KEY, "-subj", f"/CN={namespace}", "-keyout", "ca.key", "-out", self.ca, cwd=self.directory)
        sandbox.run("arqon", "token", "--new-key", self.key)
        sandbox.run(SCRIPTS / "create-secrets", namespace, "arqonbus", self.key)
        self.admin_token = self.token("deploy", "admin:cluster", role="admin")
        self.environment = {
            "ARQON_SERVER": f"arqonbus-node.{self.domain}:7700",
            "ARQON_CA": str(self.ca),
            "ARQON_TOKEN": self.admin_token,
        }

    def kubectl(self, *arguments, **options):
        return self.sandbox.run("kubectl", "--namespace", self.namespace, *arguments, **options)

    def get(self, *what):
        return json.loads(self.kubectl("get", *what, "--output=json"))

    def arqon(self, *arguments, env=None, **options):
        return self.sandbox.run("arqon", *arguments, env=self.environment | (env or {}), **options)

    def script(self, name, timeout=None, **options):
        env = {"ARQON_TOKEN": self.admin_token} | ({"TIMEOUT": str(timeout)} if timeout is not None else {})
        return self.sandbox.run(SCRIPTS / name, self.namespace, "arqonbus", env=env, **options)

    def token(self, subject, *permissions, role="client"):
        flags = [f"--permission={permission}" for permission in permissions]
        who = ["--tenant=default", f"--subject={subject}", f"--role={role}"]
        return self.sandbox.run("arqon", "token", "--key", self.key, *who, *flags).strip()

    def operator_token(self, name, version):
        topics = [f"subscribe:{name}.jobs", f"publish:{name}.results", f"publish:{name}.artifacts", f"read:{name}.*"]
        return self.token(name, *topics, f"execute:{name}@{version}")

    def create_operator_secret(self, name, version):
        token = self.operator_token(name, version)
        files = [f"--from-literal=token={token}", f"--from-literal=admin.token={self.namespace}-{name}-metrics-token"]
        self.kubectl("create", "secret", "generic", f"arqonbus-operator-{name}-{version}", *files)

    def issue_certificates(self, manifests):
        """Does the work of cert-manager's CA issuer."""
        for spec in (manifest["spec"] for manifest in manifests if manifest["kind"] == "Certificate"):
            extensions = [
                "basicConstraints=CA:FALSE",
                "subjectAltName=" + ",".join(f"DNS:{name}" for name in spec["dnsNames"]),
                "extendedKeyUsage=" + ",".join(USAGES[usage] for usage in spec["usages"] if usage in USAGES),
            ]
            request = shlex.split("-subj /CN=test -CA ca.crt -CAkey ca.key -keyout tls.key -out tls.crt")
            request += [word for extension in extensions for word in ("-addext", extension)]
            self.sandbox.run(*NEW_KEY, *request, cwd=self.directory)
            files = [f"--from-file={name}" for name in ("tls.crt", "tls.key", "ca.crt")]
            self.kubectl("create", "secret", "generic", spec["secretName"], *files, cwd=self.directory)

    def pods(self, component):
        pods = self.get("pods", f"--selector=app.kubernetes.io/component={component}")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def uids(self, component="node"):
        return {name: pod["metadata"]["uid"] for name, pod in self.pods(component).items()}

    def ready(self, component="node"):
        return {name for name, pod in self.pods(component).items() if is_ready(pod)}


def is_ready(pod):
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]
