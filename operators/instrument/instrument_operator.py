"""Runs `instrument-operator` without installing it."""

from arqonbus_instrument.handler import main

if __name__ == "__main__":
    main()
