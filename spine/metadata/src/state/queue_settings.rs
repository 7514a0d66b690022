//! Changes to the limits and other delivery settings of a queue.

use arqon_proto::{
    limits,
    wire::{QueueSettings, QueueSettingsChange, Rate},
};
use arqon_spine_core::error::{Error, invalid};

/// The settings after `change`, for a queue with `partition_count` partitions.
pub(super) fn changed(
    known: QueueSettings,
    change: QueueSettingsChange,
    partition_count: u32,
) -> Result<QueueSettings, Error> {
    let settings = QueueSettings {
        concurrency: change.concurrency.unwrap_or(known.concurrency),
        rate: checked_rate("rate", change.rate.or(known.rate))?,
        key_concurrency: change.key_concurrency.unwrap_or(known.key_concurrency),
        key_rate: checked_rate("key_rate", change.key_rate.or(known.key_rate))?,
        fair: change.fair.unwrap_or(known.fair),
        large_payloads: change.large_payloads.unwrap_or(known.large_payloads),
        require_silence: change.require_silence.unwrap_or(known.require_silence),
        require_idempotence: change.require_idempotence.unwrap_or(known.require_idempotence),
        job_ids: change.job_ids.unwrap_or(known.job_ids),
    };
    let allowed = limits::RECENT_JOB_ID_COUNT..=limits::JOB_IDS_SETTING_MAX;
    if let Some(count) = change.job_ids.filter(|count| !allowed.contains(&(*count as usize))) {
        let problem = format!("job_ids is {count}; it must be from {} to {}", allowed.start(), allowed.end());
        return Err(invalid("job_ids", problem));
    }
    if (1..partition_count).contains(&settings.concurrency) {
        let problem = format!(
            "concurrency is {}, but it is divided among {partition_count} partitions and each needs at least 1; \
             use a queue with fewer partitions",
            settings.concurrency
        );
        return Err(invalid("concurrency", problem));
    }
    Ok(settings)
}

fn checked_rate(field: &'static str, rate: Option<Rate>) -> Result<Option<Rate>, Error> {
    match rate.filter(|rate| rate.count > 0) {
        Some(Rate { period_ms, .. }) if !(1..=limits::RATE_PERIOD_MS_MAX).contains(&period_ms) => {
            Err(invalid(field, format!("the period of {field} is {period_ms} ms; it must be from 1 ms to 1 day")))
        }
        rate => Ok(rate),
    }
}
