"""What producers, consumers and callers do: one module per feature. `bus` combines them."""
