"""What all clients of a process share: connections, exits, signals, waiting, and the context of the running job."""
