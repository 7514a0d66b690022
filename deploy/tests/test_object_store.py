"""Archives and backups through a proxy that misbehaves."""

import base64
import itertools
import json
import os
import random
import ssl
import subprocess
import time
import zlib
from contextlib import ExitStack

import pytest
from faulty_store import FaultyStore
from local_nodes import PROGRAM, LocalNodes, eventually

ARCHIVE = '\n[archive]\nurl = "s3://bus/a"\nbackup_interval_ms = 500\n'


@pytest.fixture
def store(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with FaultyStore() as store:
        # Not even a fallback may reach a real service.
        for name in "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_STS", "AWS_METADATA_ENDPOINT":
            monkeypatch.setenv(name, store.url)
        for name in "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY":
            monkeypatch.setenv(name, "test")
        yield store


@pytest.fixture
def start(store, tmp_path):
    with ExitStack() as stack:

        def start(settings=""):
            bus = stack.enter_context(LocalNodes(tmp_path / "bus", 1, settings))
            bus.start(1)
            return bus

        yield start


def run(bus, line, code=0):
    """The output of a command that must exit with `code`, unless that is None."""
    done = subprocess.run(
        [PROGRAM, *line.split()], env=bus.environment, capture_output=True, text=True, timeout=300, check=False
    )
    assert code in (None, done.returncode), done
    return done.stdout + done.stderr


def publish(bus, mebibytes):
    bus.run("topic", "create", "a.events", "--partitions", "1")
    lines = [base64.b85encode(os.urandom(1 << 17)).decode() for _ in range(8 * mebibytes)]
    bus.run("publish", "a.events", stdin="\n".join(lines))


def await_backups(store):
    """Waits for a backup that begins after this call."""
    for _ in range(2):
        known = store.backups()[-1:]
        eventually("there is a new backup", lambda known=known: store.backups()[-1:] != known)


def await_status(bus, text):
    eventually(f"the status has {text}", lambda: text in run(bus, "archive status --json", None))


def test_a_backup_survives_throttling_and_lost_responses_and_resumes_after_a_failure(store, start):
    bus = start()
    publish(bus, 9)
    store.proxy = lambda it: "/metadata/" in it.key and it.error(403, "AccessDenied")
    assert "AccessDenied" in run(bus, "cluster backup --to s3://bus/b", 1)
    stored = {("PUT", key) for key, (body, _) in store.objects.items() if len(body) >= 4 << 20}
    counter = itertools.count()

    def proxy(request):
        if (number := next(counter)) < 5 or number % 3 == 0:
            return request.error(503, "SlowDown", retry_after=1)
        if request.command == "PUT" and request.key not in store.objects:
            store.objects[request.key] = bytes(request.body), time.time()
            return request.reply(502)

    store.proxy, store.requests = proxy, []
    run(bus, "cluster backup --to s3://bus/b")
    assert len(stored) == 2 and stored.isdisjoint(store.requests)
    assert "already holds" in run(bus, "cluster backup --to s3://bus/b", 1)
    # No connection lasts for a whole object.
    store.response_size_max = 1 << 20
    run(bus, "archive verify s3://bus/b")


def test_a_stalled_upload_is_repeated_and_a_slow_one_finishes(store, start):
    bus, counter = start(), itertools.count()
    publish(bus, 4)

    def swallow_one(request):
        if len(request.body) >= 4 << 20 and next(counter) == 0:
            # The object now takes longer than the timeout of a stalled request.
            store.upload_rate = 120_000
            return True

    store.proxy = swallow_one
    run(bus, "cluster backup --to s3://bus/b")
    assert next(counter) >= 2
    run(bus, "archive verify s3://bus/b")


def test_a_checkpoint_may_take_longer_than_a_request_between_nodes(store, tmp_path):
    with LocalNodes(tmp_path / "bus", 3, ARCHIVE) as bus:
        bus.start(*bus.numbers)
        store.proxy = lambda it: it.command == "PUT" and it.key.endswith(".state") and time.sleep(16)
        bus.run("topic", "create", "a.events", "--partitions", "3")
        await_backups(store)
        await_status(bus, '"stale_partitions":[]')


def test_the_response_of_a_proxy_is_not_a_lost_object(store, start):
    bus = start(ARCHIVE)
    await_backups(store)
    for status in 404, 200:
        store.proxy = lambda it, status=status: it.reply(status, "<html></html>", content_type="text/html")
        await_status(bus, f"HTTP {status}")
        for output in run(bus, "archive status", 1), run(bus, "archive verify s3://bus/a", 1):
            assert "missing" not in output and "damaged" not in output.lower() and "proxy" in output


def test_deletions_need_no_delete_objects_and_are_reported_if_they_free_nothing(store, start):
    store.proxy = lambda it: it.command == "DELETE" and it.error(403, "AccessDenied")
    bus = start(ARCHIVE + "backup_retention_ms = 2000\n")
    await_status(bus, "cannot be deleted")
    eventually("the metric is set", lambda: "\narqon_archive_cleanup_failing 1\n" in bus.metrics(1))
    first, prefix, store.is_versioned = store.backups()[0], "other/", True
    expiry = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"
    rule = f"<Status>Enabled</Status>{expiry}"
    store.proxy = lambda it: "lifecycle" in it.query and it.reply(200, f"<Rule><Prefix>{prefix}</Prefix>{rule}</Rule>")
    await_status(bus, "add a lifecycle rule")
    assert first not in store.objects
    prefix = "a/"
    await_status(bus, '"problems":[]')


def test_virtual_hosted_addressing_and_sse_kms(store, start, monkeypatch):
    # With a proxy, the name needs no DNS.
    monkeypatch.setenv("HTTP_PROXY", store.url)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://localhost:{store.server_port}")
    names, seen = ["host", "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"], set()
    store.proxy = lambda it: it.command == "PUT" and seen.add(tuple(it.headers[name] for name in names))
    bus = start(ARCHIVE + 'virtual_hosted = true\nkms_key_id = "alias/bus"\n')
    await_backups(store)
    run(bus, "cluster backup --to s3://bus/b --virtual-hosted --kms-key-id alias/bus")
    assert seen == {(f"bus.localhost:{store.server_port}", "aws:kms", "alias/bus")}


def issue_credentials(request):
    """Acts as STS or the Pod Identity agent. The key's id is the token, and it is due for renewal at once."""
    token = request.query.get("WebIdentityToken") or request.headers["authorization"]
    expiry = time.strftime("%FT%TZ", time.gmtime(time.time() + 200))
    fields = {"AccessKeyId": token, "SecretAccessKey": "s", "Token": "t", "SessionToken": "t", "Expiration": expiry}
    xml = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
    for name in "Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse":
        xml = f"<{name}>{xml}</{name}>"
    return request.reply(200, xml if request.query else json.dumps(fields))


@pytest.mark.parametrize("source", ["file", "web identity", "pod identity"])
def test_credentials_rotate_without_a_restart(store, start, tmp_path, monkeypatch, source):
    file, pem, tls = tmp_path / "token", tmp_path / "sts.pem", ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=sts -keyout sts.key -out sts.pem"
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    subprocess.run(f"{request} {extensions}".split(), cwd=tmp_path, check=True)
    tls.load_cert_chain(pem, tmp_path / "sts.key")

    def rotate(key):
        file.write_text(f"aws_access_key_id = {key}\naws_secret_access_key = s" if source == "file" else key)
        store.proxy = lambda it: f"={key}/" not in it.headers["authorization"] and it.error(403, "InvalidAccessKeyId")

    with FaultyStore(tls if source == "web identity" else None) as issuer:
        issuer.proxy = issue_credentials
        variables = {
            "file": {},
            "web identity": {"ROLE_ARN": "role", "WEB_IDENTITY_TOKEN_FILE": file, "ENDPOINT_URL_STS": issuer.url},
            "pod identity": {"CONTAINER_CREDENTIALS_FULL_URI": issuer.url, "CONTAINER_AUTHORIZATION_TOKEN_FILE": file},
        }
        for name, value in variables[source].items():
            monkeypatch.setenv(f"AWS_{name}", str(value))
        for name in "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY":
            monkeypatch.delenv(name)
        rotate("first")
        role = f'cloud_credentials = true\nca_file = "{pem}"\n'
        start(ARCHIVE + (f'credentials_file = "{file}"\n' if source == "file" else role))
        await_backups(store)
        rotate("second")
        await_backups(store)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


@pytest.mark.parametrize("count", [120, 20_160])
def test_requests_do_not_grow_with_the_number_of_backups(store, start, tmp_path, count):
    bus = start(ARCHIVE + 'backup_retention_ms = "30d"\n')
    await_backups(store)
    bus.kill(1)
    manifest, first = store.objects[store.backups()[-1]][0][:-4], int(time.time()) - 30 * count
    jitter = random.Random(1)
    for number in range(1, count + 1):
        # A later field replaces an earlier one: the backup's number and time.
        at = first + 30 * number
        body = manifest + b"\x10" + varint(number) + b"\x28" + varint(1000 * at + jitter.randrange(5000))
        store.objects[f"a/backups/{number:020}"] = body + zlib.crc32(body).to_bytes(4, "little"), at
    # As in the archive of an earlier release.
    del store.objects["a/newest"]
    bus.start(1)
    await_backups(store)

    def only_short_listings(request):
        is_listing = request.query.get("prefix") == "a/backups/"
        is_long = is_listing and request.query.get("start-after", "") < f"a/backups/{count:020}"
        return is_long and request.error(403, "AccessDenied")

    store.proxy = only_short_listings
    await_backups(store)
    eventually("the status has the backup", lambda: '"number":' in run(bus, "archive status --json", None))
    bus.kill(1)

    store.proxy, store.requests, wanted = lambda _: False, [], count * 4 // 7
    new = LocalNodes(tmp_path / "new", 1, '\n[archive]\nurl = "s3://bus/new"\n')
    before = time.strftime("%FT%TZ", time.gmtime(first + 30 * wanted + 10))
    output = run(new, f"cluster restore --from s3://bus/a --config {new.data}/node-1.toml --before {before}")
    assert f"restored backup {wanted} " in output
    searches = [key for _, key in store.requests if key.startswith(("a/backups", "a/newest"))]
    print(f"{len(searches)} requests found a backup among {count}")
    assert len(searches) <= 12
