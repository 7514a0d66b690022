"""Runs `qml-operator` without installing it."""

from arqonbus_qml.handler import main

if __name__ == "__main__":
    main()
