"""Administrative operations, on which `replays` and `circuits` are built."""
