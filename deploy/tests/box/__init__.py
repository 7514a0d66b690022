"""Runs real Docker, Kubernetes and systemd inside namespaces, without changing this machine. It needs root."""
