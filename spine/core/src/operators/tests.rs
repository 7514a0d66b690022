use arqon_proto::{BatchBuilder, Compression, Permission, Record};

use super::*;

fn session(tenant: &str, permission: &str) -> Session {
    Session {
        tenant: tenant.into(),
        subject: "ada".into(),
        expires_at: u64::MAX,
        admin: false,
        permissions: Permission::parse(permission).into_iter().collect(),
        ..Session::default()
    }
}

fn batch(schema: &str, payload: Vec<u8>) -> Batch {
    let mut builder = BatchBuilder::new();
    // A key that claims another tenant.
    let record =
        Record { schema: schema.into(), key: "other/g1".into(), payload: payload.into(), ..Default::default() };
    builder.push(&record).unwrap();
    builder.build(Compression::None, None)
}

fn key(instance: &str) -> OperatorKey {
    OperatorKey { tenant: "acme".into(), operator_id: "g1".into(), instance: instance.into() }
}

fn registration(operator_type: &str) -> Batch {
    registration_of(operator_type, "")
}

fn registration_of(operator_type: &str, instance: &str) -> Batch {
    let message = wire::OperatorRegistration {
        instance: instance.into(),
        operator_id: "g1".into(),
        operator_type: operator_type.into(),
        version: "1".into(),
        ..Default::default()
    };
    batch(REGISTRATION_SCHEMA, message.encode_to_vec())
}

fn heartbeat(leaving: bool) -> Batch {
    heartbeat_of(leaving, "")
}

fn heartbeat_of(leaving: bool, instance: &str) -> Batch {
    let instance = instance.to_owned();
    let message = wire::OperatorHeartbeat { operator_id: "g1".into(), leaving, instance, ..Default::default() };
    batch(HEARTBEAT_SCHEMA, message.encode_to_vec())
}

fn seen(at: Instant) -> Observation {
    Observation { at, is_fresh: true, time_ms: 1 }
}

#[test]
fn an_operator_is_live_while_it_sends_heartbeats_and_its_expiry_is_reported() {
    let operators = Operators::default();
    let start = Instant::now();
    let ada = session("acme", "execute:genesis");
    let admitted = |id: &str| operators.admit(&ada, id, "w").map_err(|error| error.kind);
    assert_eq!(admitted("g1"), Err(ErrorKind::NotFound));
    operators.follow(&operators.rewrite(&ada, &registration("genesis")).unwrap(), seen(start));
    assert_eq!(admitted("g1").unwrap().version, "1");
    operators.follow(&operators.rewrite(&ada, &heartbeat(false)).unwrap(), seen(start + EXPIRY / 2));
    assert!(operators.expire(start + EXPIRY).is_empty());
    let dead = DeadInstance { key: key(""), others: Vec::new() };
    assert_eq!(operators.expire(start + EXPIRY * 2), std::slice::from_ref(&dead));
    assert!(operators.expire(start + EXPIRY * 2).is_empty(), "an expiry is reported once");
    let expired = operators.admit(&ada, "g1", "w").unwrap_err();
    assert!(expired.kind == ErrorKind::NotFound && expired.message.contains("g1"));
    operators.follow(&operators.rewrite(&ada, &heartbeat(false)).unwrap(), seen(start + EXPIRY * 3));
    assert!(admitted("g1").is_ok(), "a heartbeat brings it back");
    let left = operators.follow(&operators.rewrite(&ada, &heartbeat(true)).unwrap(), seen(start + EXPIRY * 3));
    assert_eq!(left, [dead]);
    assert!(admitted("g1").is_err());
}

#[test]
fn instances_of_one_operator_expire_independently() {
    let operators = Operators::default();
    let start = Instant::now();
    let ada = session("acme", "execute:genesis");
    let publish = |batch: Batch, at| operators.follow(&operators.rewrite(&ada, &batch).unwrap(), seen(at));
    for instance in ["one", "two", ""] {
        assert!(publish(registration_of("genesis", instance), start).is_empty());
    }
    let left = publish(heartbeat_of(true, "one"), start);
    assert_eq!((left[0].key.clone(), left[0].others.len()), (key("one"), 2));
    assert_eq!(operators.list("acme").len(), 2, "an instance that has left is not listed while others are live");
    // An instance is killed and restarted before it expires.
    publish(heartbeat_of(false, ""), start + EXPIRY / 2);
    publish(registration_of("genesis", "two-again"), start + EXPIRY / 2);
    let expired = operators.expire(start + EXPIRY);
    assert_eq!(expired.iter().map(|dead| &dead.key).collect::<Vec<_>>(), [&key("two")]);
    assert!(expired[0].others.contains(&"two-again".to_owned()) && expired[0].others.contains(&String::new()));
    assert!(operators.admit(&ada, "g1", "two-again").is_ok());
    assert_eq!(operators.expire(start + EXPIRY * 2).len(), 2);
    assert!(operators.admit(&ada, "g1", "two-again").unwrap_err().message.contains("expired"));
    let unknown = operators.rewrite(&ada, &heartbeat_of(false, "two")).unwrap_err();
    assert_eq!(unknown.kind, ErrorKind::NotFound, "the instance must register again");
}

#[test]
fn a_late_heartbeat_restores_an_instance_that_expired_beside_a_live_one() {
    let operators = Operators::default();
    let ada = session("acme", "execute:genesis");
    let stored = |batch: Batch| operators.rewrite(&ada, &batch).unwrap();
    let start = Instant::now();
    operators.follow(&stored(registration_of("genesis", "g1-00000000000a")), seen(start));
    operators.follow(&stored(registration_of("genesis", "g1-00000000000b")), seen(start + EXPIRY));
    let late = stored(heartbeat_of(false, "g1-00000000000a"));
    assert_eq!(operators.expire(start + EXPIRY).len(), 1);
    assert_eq!(operators.admit(&ada, "g1", "g1-00000000000a").unwrap_err().kind, ErrorKind::NotFound);
    operators.follow(&late, seen(start + EXPIRY));
    assert_eq!(operators.admit(&ada, "g1", "g1-00000000000a").unwrap().instance, "g1-00000000000a");
}

#[test]
fn a_process_whose_registration_is_late_does_not_act_as_another_version() {
    let operators = Operators::default();
    let ada = session("acme", "execute:genesis");
    let first = operators.rewrite(&ada, &registration_of("genesis", "g1-00000000000a")).unwrap();
    operators.follow(&first, seen(Instant::now()));
    assert_eq!(operators.admit(&ada, "g1", "g1-00000000000b").unwrap_err().kind, ErrorKind::NotFound);
    assert!(operators.admit(&ada, "g1", "named-by-hand").is_ok());
    // A name of that form may also have been chosen by hand, for example after a container.
    let backdate = |asked: &mut Instant| *asked -= REGISTRATION_LAG_MAX;
    operators.lock().siblings_mut(&key("")).flat_map(|(_, entry)| entry.unmatched.values_mut()).for_each(backdate);
    operators.follow(&first, seen(Instant::now()));
    assert!(operators.admit(&ada, "g1", "g1-00000000000b").is_ok());
    operators.lock().siblings_mut(&key("")).for_each(|(_, entry)| entry.registration.app = "search".into());
    assert_eq!(operators.admit(&ada, "g1", "g1-00000000000b").unwrap_err().kind, ErrorKind::Overloaded);
}

#[test]
fn a_token_for_one_version_cannot_act_as_another_that_shares_its_operator_id() {
    let operators = Operators::default();
    let old = session("acme", "execute:genesis@1");
    let new = session("acme", "execute:genesis@2");
    let first = registration_of("genesis", "one");
    operators.follow(&operators.rewrite(&old, &first).unwrap(), seen(Instant::now()));
    assert_eq!(operators.admit(&old, "g1", "one").unwrap().version, "1");
    assert_eq!(operators.confirm_stop(&old, "g1", "one", 7, &[]).unwrap(), "genesis");
    assert_eq!(operators.admit(&new, "g1", "one").unwrap_err().kind, ErrorKind::Denied);
    // Its own registration may still be on its way to this node, so it must get an error that it retries.
    assert_eq!(operators.admit(&new, "g1", "two").unwrap_err().kind, ErrorKind::NotFound);
    assert_eq!(operators.confirm_stop(&new, "g1", "one", 7, &[]).unwrap_err().kind, ErrorKind::NotFound);
    let known = operators.list("acme").remove(0).registration.unwrap();
    let replacement = wire::OperatorRegistration { version: "2".into(), ..known }.encode_to_vec();
    for batch in [first, heartbeat_of(true, "one"), batch(REGISTRATION_SCHEMA, replacement)] {
        assert_eq!(operators.rewrite(&new, &batch).unwrap_err().kind, ErrorKind::Denied);
    }
}

#[test]
fn tenant_and_type_come_from_the_token_alone() {
    let operators = Operators::default();
    let ada = session("acme", "execute:genesis");
    operators.follow(&operators.rewrite(&ada, &registration("genesis")).unwrap(), seen(Instant::now()));
    assert_eq!((operators.list("acme").len(), operators.list("other").len()), (1, 0));
    let denied = operators.rewrite(&ada, &registration("nvm")).unwrap_err();
    assert_eq!((denied.kind, denied.field.as_str()), (ErrorKind::Denied, "nvm"));
    let eve = session("other", "execute:*");
    assert_eq!(operators.rewrite(&eve, &heartbeat(true)).unwrap_err().kind, ErrorKind::NotFound);
    assert_eq!(operators.admit(&eve, "g1", "w").unwrap_err().kind, ErrorKind::NotFound);
    let bob = session("acme", "execute:nvm");
    assert_eq!(operators.admit(&bob, "g1", "w").unwrap_err().kind, ErrorKind::Denied);
    assert_eq!(operators.rewrite(&bob, &heartbeat(true)).unwrap_err().kind, ErrorKind::Denied);
}

#[test]
fn invalid_registrations_are_rejected() {
    let operators = Operators::default();
    let ada = session("acme", "execute:*");
    let nameless =
        wire::OperatorRegistration { operator_type: "nvm".into(), version: "1".into(), ..Default::default() };
    for (batch, field) in [
        (batch("arqonbus.nvm.job.v1", vec![]), "schema"),
        (batch(REGISTRATION_SCHEMA, vec![0xff]), "payload"),
        (batch(REGISTRATION_SCHEMA, nameless.encode_to_vec()), "operator_id"),
        (batch(REGISTRATION_SCHEMA, vec![]), "operator_id"),
    ] {
        assert_eq!(operators.rewrite(&ada, &batch).unwrap_err().field, field);
    }
}

#[test]
fn an_old_registration_does_not_make_an_operator_live() {
    let operators = Operators::default();
    let ada = session("acme", "execute:genesis");
    let old = Observation { is_fresh: false, ..seen(Instant::now()) };
    operators.follow(&operators.rewrite(&ada, &registration("genesis")).unwrap(), old);
    assert!(operators.admit(&ada, "g1", "w").unwrap_err().message.contains("expired"));
    assert!(operators.expire(Instant::now()).is_empty());
}

#[test]
fn a_pause_of_the_node_does_not_expire_operators() {
    let operators = Operators::default();
    let start = Instant::now();
    let ada = session("acme", "execute:genesis");
    operators.follow(&operators.rewrite(&ada, &registration("genesis")).unwrap(), seen(start));
    operators.extend_deadlines(EXPIRY * 4);
    assert!(operators.expire(start + EXPIRY * 4).is_empty());
    assert_eq!(operators.expire(start + EXPIRY * 5).len(), 1);
}

fn in_roster(roster: &str, schema: &str, payloads: impl IntoIterator<Item = Vec<u8>>) -> Batch {
    let mut builder = BatchBuilder::new();
    for payload in payloads {
        let headers = vec![(ROSTER_HEADER.to_owned(), roster.to_owned())];
        builder
            .push(&Record { schema: schema.into(), headers, payload: payload.into(), ..Default::default() })
            .unwrap();
    }
    builder.build(Compression::None, None)
}

/// Registers the operators `g0`, `g1` and so on, each with a type of the same name.
fn tasks(roster: &str, numbers: std::ops::Range<usize>) -> Batch {
    let task = |number: usize| wire::OperatorRegistration {
        operator_id: format!("g{number}"),
        operator_type: format!("g{number}"),
        version: "1".into(),
        ..Default::default()
    };
    in_roster(roster, REGISTRATION_SCHEMA, numbers.map(|number| task(number).encode_to_vec()))
}

fn renewal(roster: &str, count: usize) -> Batch {
    in_roster(roster, ROSTER_SCHEMA, [count.to_string().into_bytes()])
}

fn write(operators: &Operators, tenant: &str, batch: &Batch, at: Instant) -> Result<(), Error> {
    operators.follow(&operators.rewrite(&session(tenant, "execute:*"), batch)?, seen(at));
    Ok(())
}

#[test]
fn a_roster_keeps_exactly_its_current_members_alive() {
    let operators = Operators::default();
    let start = Instant::now();
    write(&operators, "acme", &tasks("a", 0..200), start).unwrap();
    write(&operators, "other", &tasks("a", 0..5), start).unwrap();
    let in_flight = operators.rewrite(&session("acme", "execute:*"), &renewal("a", 200)).unwrap();
    write(&operators, "acme", &heartbeat(true), start).unwrap();
    operators.follow(&in_flight, seen(start + EXPIRY / 2));
    assert_eq!(operators.expire(start + EXPIRY).len(), 5);
    assert_eq!(operators.live_count(), 199);
    // The process drops g0 without a departure.
    assert_eq!(write(&operators, "acme", &renewal("a", 198), start).unwrap_err().kind, ErrorKind::NotFound);
    write(&operators, "acme", &tasks("b", 2..200), start + EXPIRY).unwrap();
    write(&operators, "acme", &renewal("b", 198), start + EXPIRY * 2).unwrap();
    assert_eq!(operators.expire(start + EXPIRY * 2).len(), 1);
    assert_eq!(operators.expire(start + EXPIRY * 3).len(), 198);
    write(&operators, "acme", &renewal("b", 198), start + EXPIRY * 3).unwrap();
    assert_eq!(operators.live_count(), 198);
}

#[test]
fn a_roster_needs_permission_for_every_member() {
    let operators = Operators::default();
    write(&operators, "acme", &tasks("a", 0..2), Instant::now()).unwrap();
    for (tenant, permission, batch, kind) in [
        ("acme", "execute:g0", renewal("a", 2), ErrorKind::Denied),
        ("other", "execute:*", renewal("a", 2), ErrorKind::NotFound),
        ("acme", "execute:*", in_roster("a", ROSTER_SCHEMA, [b"two".to_vec()]), ErrorKind::Invalid),
        ("acme", "execute:*", in_roster("a", ROSTER_SCHEMA, vec![b"2".to_vec(); 2]), ErrorKind::Invalid),
    ] {
        assert_eq!(operators.rewrite(&session(tenant, permission), &batch).unwrap_err().kind, kind);
    }
}

#[test]
fn a_tenant_at_its_limit_is_refused_and_no_live_instance_is_evicted() {
    let operators = Operators::default();
    let start = Instant::now();
    let limit = limits::OPERATOR_INSTANCE_COUNT_MAX;
    let one_more = tasks("b", limit..limit + 1);
    write(&operators, "acme", &tasks("a", 0..limit), start).unwrap();
    let refusal = write(&operators, "acme", &one_more, start).unwrap_err();
    assert!(refusal.message.contains("limit of 10000 live operator instances"), "{refusal:?}");
    write(&operators, "acme", &tasks("a", 0..5), start).unwrap();
    write(&operators, "other", &one_more, start).unwrap();
    assert!(operators.expire(start).is_empty());
    assert_eq!(operators.live_count(), limit + 1);
    write(&operators, "acme", &heartbeat(true), start).unwrap();
    write(&operators, "acme", &one_more, start).unwrap();
    assert_eq!(write(&operators, "acme", &heartbeat(false), start).unwrap_err().kind, ErrorKind::Invalid);
    assert_eq!(operators.expire(start + EXPIRY).len(), limit + 1);
    assert_eq!(operators.lock().iter().count(), registry::DEAD_COUNT_MAX);
}
