"""Runs `optical-operator` without installing it."""

from arqonbus_optical.handler import main

if __name__ == "__main__":
    main()
