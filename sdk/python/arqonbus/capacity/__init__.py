"""Limits that the tasks of a worker, and the workers of a machine, share (ADR 64)."""
