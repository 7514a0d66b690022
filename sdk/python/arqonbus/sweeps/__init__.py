"""Many jobs as one table: parameter sweeps, and the history of a queue."""
