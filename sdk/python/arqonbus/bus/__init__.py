"""`BusClient` and `AsyncBusClient`, which offer the features of the lower layers on one connection."""
