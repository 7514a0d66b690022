from itertools import count

import pytest

from arqonbus import App

_numbers = count()


@pytest.fixture
def app(bus):
    """An app whose tasks have new names in each test."""

    class Numbered(App):
        def task(self, function=None, /, **options):
            def decorate(function):
                return App.task(self, function, **{"name": f"{function.__name__}-{number}"} | options)

            return decorate(function) if function else decorate

    number, app = next(_numbers), Numbered()
    app.bus = bus
    yield app
    app.stop()
