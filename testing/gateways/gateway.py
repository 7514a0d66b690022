"""The Python gateway for the device in device.py."""

import sys
from contextlib import closing
from http.client import HTTPConnection

from arqonbus import BusClient, PulseInterrupted

operator_type, port, name, lease, *hook = sys.argv[1:]


def call(action, body=b""):
    with closing(HTTPConnection("127.0.0.1", int(port))) as device:
        device.request("POST", f"/{action}", body, {"gateway": name})
        if (status := device.getresponse().status) != 200:
            raise OSError(f"the device answered {status}")


def handle(_, job):
    with job.fire():
        try:
            call("pulse", job.event.payload)
        except OSError as error:
            # Any other exception would be an ordinary failed result, not EFFECT_UNKNOWN.
            raise PulseInterrupted(str(error)) from error
    return {}


with BusClient.connect() as bus:
    bus.register_operator(operator_type, operator_type)
    options = {"silence": lambda: call("off")} if hook else {}
    bus.subscribe(f"{operator_type}.jobs", handle, group=operator_type, lease=int(lease), **options)
    bus.run_forever(drain=1)
