"""The display: an OpenCV window, owned by a child process.

Qt aborts its process if the X server is missing or goes away, and wants the main thread. A process of its own also
blanks the display when the operator hangs, and closes it when the operator dies.

The gateways of a rig have one window between them, so that none can cover another. Its process listens on an abstract
Unix socket, and exits when another gateway connects. A free address is evidence that no window is left on this host.
"""

from __future__ import annotations

import hashlib
import os
import re
import socket
import struct
import subprocess
import sys
import threading
import time
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe, wait
from typing import TYPE_CHECKING

import cv2
import numpy as np
from arqonbus import DeviceUnavailable

# The child runs this file as a script, outside its package.
if TYPE_CHECKING:
    from .frames import Picture

TITLE = "ArqonBus optical NVM"
START_TIMEOUT = 30.0
TAKEOVER_TIMEOUT = 3.0
REPLY_TIMEOUT = 1.0
"""A window that does not confirm a picture within this many seconds is closed."""


class DisplayError(DeviceUnavailable):
    """The window cannot be opened, has closed, or was blanked."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason, retry_in=5.0)


def check_environment() -> None:
    """Raises `DisplayError` if this process can never open a window."""
    if not cv2.currentUIFramework():
        raise DisplayError("this OpenCV build is headless; replace opencv-python-headless with opencv-python")
    if not (os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")):
        raise DisplayError('there is no display: DISPLAY is not set; set it, or use camera = "simulated"')


class Display:
    """A square window that is black unless it shows a picture. `blank` and `silence` may be called from any thread."""

    def __init__(self, side: int, rig: str) -> None:
        server = re.sub(r"\.\d+$", "", os.environ.get("DISPLAY", ""))
        self._address = "\0arqonbus-optical-" + hashlib.sha256(f"{server} {rig}".encode()).hexdigest()
        self.side = side
        self.was_lit = False
        """Whether a picture may have been shown since the last `arm`."""
        self._lock = threading.Lock()
        self._child: tuple[subprocess.Popen[bytes], Connection] | None = None
        self._is_armed = False

    def open(self) -> None:
        """Opens the window if necessary. Raises `DisplayError`."""
        with self._lock:
            with suppress(DisplayError):
                self._request(None, REPLY_TIMEOUT)
            if self._child is None:
                ours, theirs = Pipe()
                with theirs, self._take_over() as listener:
                    files = theirs.fileno(), listener.fileno()
                    command = [sys.executable, __file__, *map(str, files), str(self.side)]
                    # In its own session, so that Ctrl-C lets the running job finish.
                    self._child = subprocess.Popen(command, pass_fds=files, start_new_session=True), ours
                self._request(None, START_TIMEOUT)

    def arm(self) -> None:
        """Allows pictures until the next `blank`."""
        with self._lock:
            self._is_armed, self.was_lit = True, False

    def show(self, picture: Picture, seconds: float) -> None:
        """Shows `picture` for at most `seconds`. Raises `DisplayError`, also if the display was blanked."""
        with self._lock:
            if not self._is_armed:
                raise DisplayError("the display was blanked during the transmission")
            self.was_lit = True
            self._request((picture, seconds), REPLY_TIMEOUT)

    def blank(self) -> None:
        """Returns once the window is black or closed."""
        with self._lock, suppress(DisplayError):
            self._is_armed = False
            self._request(None, REPLY_TIMEOUT)

    def silence(self) -> None:
        """Blanks this gateway's window, or closes that of another. Raises `DisplayError` if a window may be lit."""
        self.blank()
        with self._lock:
            if self._child is None:
                self._take_over().close()

    def _take_over(self) -> socket.socket:
        """Closes the window of any other gateway, and binds its address."""
        deadline = time.monotonic() + TAKEOVER_TIMEOUT
        while time.monotonic() < deadline:
            with suppress(OSError):
                return socket.create_server(self._address, family=socket.AF_UNIX)
            with suppress(OSError), socket.socket(socket.AF_UNIX) as other:
                other.setblocking(False)
                other.connect(self._address)
            time.sleep(0.05)
        raise DisplayError("the window of another gateway does not close; end that gateway and its child process")

    def close(self) -> None:
        """Closes the window."""
        if (child := self._child) is not None:
            self._child = None
            process, connection = child
            process.kill()
            process.wait()
            connection.close()

    def _request(self, request: tuple[Picture, float] | None, timeout: float) -> None:
        if self._child is not None:
            _, connection = self._child
            # A picture does not fit in the socket's buffer, so sending to a frozen window would block.
            watchdog = threading.Timer(timeout, self._child[0].kill)
            watchdog.start()
            try:
                connection.send(request)
                connection.recv()
                return
            except (OSError, EOFError):
                self.close()
            finally:
                watchdog.cancel()
        raise DisplayError(f"the display {os.environ.get('DISPLAY', '')} does not respond; check its X server")


def _accepts_takeover(listener: socket.socket) -> bool:
    """Abstract sockets have no permissions, so the caller's user is checked here."""
    credentials = struct.Struct("iII")
    with listener.accept()[0] as caller:
        _, user, _ = credentials.unpack(caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size))
    return user in (0, os.geteuid())


def _serve(connection: Connection, listener: socket.socket, side: int) -> None:
    """Shows the requested pictures, and confirms each once it is drawn."""
    black: Picture = np.zeros((side, side), np.uint8)

    def draw(picture: Picture) -> None:
        # Also reopens a window that was closed by hand.
        cv2.namedWindow(TITLE, cv2.WINDOW_AUTOSIZE | cv2.WINDOW_GUI_NORMAL)
        cv2.imshow(TITLE, picture)
        cv2.waitKey(1)

    expiry = np.inf
    while True:
        ready = wait([connection, listener], 0.02)
        if listener in ready and _accepts_takeover(listener):
            return
        if connection in ready:
            picture, seconds = connection.recv() or (black, np.inf)
            expiry = time.monotonic() + seconds
            draw(picture)
            connection.send(None)
        elif time.monotonic() > expiry:
            expiry = np.inf
            draw(black)
        else:
            cv2.pollKey()


if __name__ == "__main__":
    with suppress(EOFError, ConnectionError):
        # The inherited descriptor stays open, so the address is taken until the process and its window are gone.
        _serve(Connection(int(sys.argv[1])), socket.socket(fileno=os.dup(int(sys.argv[2]))), int(sys.argv[3]))
