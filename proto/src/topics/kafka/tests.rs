use super::*;

fn changed(mut config: TopicConfig, changes: &[(&str, &str)]) -> TopicConfig {
    let mut settings = Settings::of(&config);
    for (name, value) in changes {
        settings.change(name, Change::Set(Some(value))).unwrap();
    }
    settings.write(&mut config).unwrap();
    config
}

fn created(settings: &[(&str, &str)]) -> TopicConfig {
    let retention_ms = limits::RETENTION_MS_DEFAULT;
    changed(TopicConfig { class: "events".into(), replication: 1, retention_ms, ..Default::default() }, settings)
}

#[test]
fn every_valid_value_reads_back_under_every_policy() {
    let numbers = ["-2", "-1", "0", "1", "14", "0.25", "86400000", "604800000", "9223372036854775807"];
    let words = ["true", "snappy", "zstd", "LogAppendTime", "jobs", "murmur2", "0:1,1:2", "*", ""];
    for policy in ["delete", "compact", "delete,compact", ""] {
        for Definition { name, values, default, .. } in &DEFINITIONS[1..] {
            let valid = numbers.into_iter().chain(words).filter(|it| values.parse(it).is_ok());
            for value in valid.filter(|_| *name != DECOMPRESSED_SIZE).chain(*default) {
                let wanted = [(CLEANUP_POLICY, policy), (*name, value)];
                let config = created(&wanted);
                assert_eq!(BTreeMap::from_iter(Settings::of(&config).iter()), BTreeMap::from(wanted));
                assert_eq!(changed(config.clone(), &[]), config);
            }
        }
    }
}

#[test]
fn a_native_change_replaces_the_stored_value() {
    let config = created(&[(CLEANUP_POLICY, ""), (RETENTION_MS, "5"), ("compression.type", "gzip"), ("flush.ms", "1")]);
    assert_eq!(config.retention_ms, FOREVER_MS);
    let config = TopicConfig { retention_ms: 9, compression: 1, ..config };
    assert_eq!(Settings::of(&config).to_stored(), ["compression.type=lz4", "flush.ms=1", "retention.ms=9"]);
    assert_eq!(beyond_native(&config), [("flush.ms".to_owned(), "1".to_owned())]);
}

#[test]
fn adding_delete_activates_only_a_retention_that_reads_back() {
    let with_delete = |config| changed(config, &[(CLEANUP_POLICY, "compact,delete")]).retention_ms;
    let table = created(&[(CLEANUP_POLICY, "compact"), (RETENTION_MS, "5")]);
    assert_eq!(table.retention_ms, 0);
    assert_eq!(with_delete(table.clone()), 5);
    assert_eq!(with_delete(TopicConfig { kafka_settings: Vec::new(), ..table }), FOREVER_MS);
}

#[test]
fn the_old_timestamp_limit_applies_where_no_newer_one_is_set() {
    let timestamps = created(&[(TIMESTAMP_DIFFERENCE, "5"), (TIMESTAMP_AFTER, "7")]).kafka_timestamps();
    assert_eq!(timestamps, Timestamps { is_append_time: false, before_ms_max: 5, after_ms_max: 7 });
}
