//! Administrative operations that run on the client: tracing, replay comparison and promotion, and topic backups.
