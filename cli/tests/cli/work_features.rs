//! `arqon work`: labels, progress, logs, batches and large payloads.
