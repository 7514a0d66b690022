"""The admin port of a worker process, and the metrics of a daemon."""
