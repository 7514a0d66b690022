"""Python values as payloads: JSON, arrays, tables, typed decoding, and building events."""
