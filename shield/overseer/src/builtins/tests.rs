//! Compares the builtins with results recorded from OPA (see `tests/builtins/README.md`), and tests their limits.

use super::{Value, find};
use crate::{Event, Input, Policy, Settings, Verdict};

#[test]
fn results_match_opa() {
    let path = std::env::var("BUILTIN_CALLS").unwrap_or("tests/builtins/calls.jsonl".to_owned());
    let calls = std::fs::read_to_string(path).unwrap();
    let mut count = 0;
    let mut mismatches = Vec::new();
    for line in calls.lines() {
        let (name, operands, expected): (String, Vec<String>, Option<String>) = serde_json::from_str(line).unwrap();
        let operands: Vec<_> = operands.iter().map(|text| Value::parse(text).expect(text)).collect();
        let expected = expected.map(|text| Value::parse(&text).expect(&text));
        let result = find(&name).map(|builtin| builtin(&operands));
        count += 1;
        // Compare as text: `1` and `1.0` are equal values, but a policy that prints them sees the difference.
        let texts = |result: &Option<Value>| result.as_ref().map(ToString::to_string);
        if result.as_ref().map(texts) != Some(texts(&expected)) {
            mismatches.push(format!("{line}\n    {:?}", result.as_ref().map(texts)));
        }
    }
    assert!(mismatches.is_empty(), "{} of {count} differ:\n{}", mismatches.len(), mismatches.join("\n"));
}

#[test]
fn calls_that_exceed_a_limit_are_undefined() {
    let long = "a".repeat(1 << 20);
    let copies = r#"{"op": "copy", "from": "/a", "path": "/a/-"}"#;
    let copies = format!("[{}]", vec![copies; 64].join(","));
    let aliases: String = (1..64).map(|i| format!("{i}: &a{i} [*a{0}, *a{0}]\\n", i - 1)).collect();
    let ones = format!(r#"{{"a": [{}]}}"#, vec!["1"; 1000].join(","));
    for (name, operands) in [
        ("sprintf", [format!("{:?}", "%999999d".repeat(99)).as_str(), &format!("{:?}", [1; 99])].as_slice()),
        ("numbers.range_step", &["0", "1000000000000", "1"]),
        ("regex.replace", &[r#""aaaa""#, r#""(((a{900}){900}){900})""#, r#""b""#]),
        ("regex.find_n", &[&format!("{long:?}"), r#""(a|aa|a?a?a?a?a?a?a?a?a?a?a?a?a?a?a?a?){90}b""#, "-1"]),
        ("regex.replace", &[&format!("{long:?}"), r#""a""#, &format!("{long:?}")]),
        ("json.patch", &[r#"{"a": [1]}"#, &copies]),
        ("yaml.unmarshal", &[&format!("\"0: &a0 [x]\\n{aliases}\"")]),
        ("strings.render_template", &[r#""{{range .a}}{{range $.a}}{{range $.a}}x{{end}}{{end}}{{end}}""#, &ones]),
        ("net.cidr_expand", &[r#""10.0.0.0/4""#]),
        ("units.parse", &[r#""1e1000000000""#]),
    ] {
        let operands: Vec<_> = operands.iter().map(|text| Value::parse(text).expect(text)).collect();
        assert!(find(name).unwrap()(&operands).is_none(), "{name}");
    }
}

fn call(name: &str, operands: &[&str]) -> Option<Value> {
    let operands: Vec<_> = operands.iter().map(|text| Value::from(*text)).collect();
    find(name).unwrap()(&operands)
}

/// A schema with a chain of `length` definitions, each of which refers to the next one `fan_out` times.
fn reference_chain(length: usize, fan_out: usize) -> String {
    let definitions = (0..length).map(|index| {
        let next = format!(r##"{{"$ref": "#/definitions/{}"}}"##, index + 1);
        format!(r#""{index}": {{"allOf": [{}]}}"#, vec![next; fan_out].join(","))
    });
    let definitions = definitions.collect::<Vec<_>>().join(",");
    format!(r##"{{"$ref": "#/definitions/0", "definitions": {{{definitions}, "{length}": {{}}}}}}"##)
}

#[test]
fn schemas_that_exceed_a_limit_are_undefined() {
    let nested = |depth| format!("{}{{}}{}", r#"{"not": "#.repeat(depth), "}".repeat(depth));
    let pattern = r#"{"pattern": "(a|aa|a?a?a?a?a?a?a?a?){90}b"}"#;
    let name_pattern = r#"{"patternProperties": {"(a|aa|a?a?a?a?a?a?a?a?){90}b": {}}}"#;
    let long_errors = format!(r#"{{"items": {{"const": {:?}}}}}"#, "a".repeat(1 << 20));
    let many_branches = format!(r#"{{"anyOf": {:?}}}"#, [false; 1_000]);
    for schema in [reference_chain(4, 2).as_str(), &nested(10), pattern] {
        assert!(call("json.match_schema", &[r#""a""#, schema]).is_some(), "{schema}");
    }
    for (case, document, schema) in [
        ("exponential references", "1", reference_chain(40, 2).as_str()),
        ("long reference chain", "1", &reference_chain(1_000, 1)),
        ("reference loop", "1", r##"{"$ref": "#"}"##),
        ("deep schema", "1", &nested(10_000)),
        ("deep document", &format!("{}{}", "[".repeat(10_000), "]".repeat(10_000)), "{}"),
        ("large pattern", r#""a""#, r#"{"pattern": "((a{900}){900}){900}"}"#),
        ("long search", &format!("{:?}", "a".repeat(1 << 20)), pattern),
        ("long search in a name", &format!("{{{:?}: 1}}", "a".repeat(1 << 20)), name_pattern),
        ("loop through not", "1", r##"{"not": {"$ref": "#"}}"##),
        ("loop through anyOf", "1", r##"{"anyOf": [{"$ref": "#"}, {"$ref": "#"}]}"##),
        ("many errors", &format!("{:?}", vec![1; 600_000]), r#"{"items": false}"#),
        ("long errors", &format!("{:?}", vec![1; 1_000]), &long_errors),
        ("many copies of the document", &format!("{:?}", "a".repeat(1 << 20)), &many_branches),
    ] {
        assert_eq!(call("json.match_schema", &[document, schema]), None, "{case}");
    }
}

#[test]
fn schema_patterns_use_go_syntax() {
    let schema = r#"{"pattern": "^[[:alpha:]]\\Q.\\E",
        "patternProperties": {"\\d": {"minimum": 1}, "[0-9]": {"maximum": 2}}}"#;
    for (document, expected) in
        [(r#""a.""#, true), (r#""ab""#, false), (r#"{"1": 0}"#, false), (r#"{"1": 3}"#, false), (r#"{"٣": 0}"#, true)]
    {
        let result = call("json.match_schema", &[document, schema]).unwrap();
        assert_eq!(result.array().unwrap()[0], expected.into(), "{document}");
    }
}

#[test]
fn schemas_compare_numbers_exactly() {
    for (number, keywords, expected) in [
        ("100000000000000000001", r#"{"maximum": 100000000000000000000}"#, false),
        ("100000000000000000001", r#"{"exclusiveMinimum": 100000000000000000000}"#, true),
        ("0.30000000000000000001", r#"{"maximum": 0.3}"#, false),
        ("0.30000000000000000001", r#"{"not": {"maximum": 0.3}}"#, true),
        ("1.00000000000000000001", r#"{"type": "integer"}"#, false),
        ("1.0", r#"{"type": "integer"}"#, true),
        ("19.99", r#"{"multipleOf": 0.01}"#, true),
        ("300000000000000000001", r#"{"multipleOf": 3}"#, false),
    ] {
        let nested =
            (format!(r#"{{"a": [{number}]}}"#), format!(r#"{{"properties": {{"a": {{"items": {keywords}}}}}}}"#));
        for operands in [[number, keywords], [&nested.0, &nested.1]] {
            let result = call("json.match_schema", &operands).unwrap();
            assert_eq!(result.array().unwrap()[0], expected.into(), "{operands:?}");
        }
    }
}

#[test]
fn equal_subschemas_count_once_towards_the_limit() {
    let properties: Vec<_> = (0..60_000).map(|index| format!(r#""{index}": {{"type": "string"}}"#)).collect();
    let schema = format!(r#"{{"properties": {{{}}}}}"#, properties.join(","));
    let result = call("json.match_schema", &[r#"{"59999": 1}"#, &schema]).unwrap();
    assert_eq!(result.array().unwrap()[0], false.into());
}

#[test]
fn deepest_schema_validation_fits_a_small_stack() {
    let validate = || {
        let schema = r##"{"type": "array", "items": {"$ref": "#"}}"##;
        let document = format!("{}1{}", "[".repeat(99), "]".repeat(99));
        let result = call("json.match_schema", &[&document, schema]).unwrap();
        assert_eq!(result.array().unwrap()[1].array().unwrap().len(), 1);
        assert!(call("json.match_schema", &["1", &reference_chain(99, 1)]).is_some());
        let nested = format!("{}false{}", r#"{"not": "#.repeat(198), "}".repeat(198));
        assert!(call("json.match_schema", &["1", &nested]).is_some());
    };
    // Half of the default size. The rest is left to the module.
    std::thread::Builder::new().stack_size(1 << 20).spawn(validate).unwrap().join().unwrap();
}

#[test]
fn schema_references_are_not_fetched() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}/schema.json", listener.local_addr().unwrap());
    // The file holds a JSON object that would be a valid schema.
    let file = concat!("file://", env!("CARGO_MANIFEST_DIR"), "/tests/policies/storage.json");
    for reference in [url.as_str(), file] {
        let schema = serde_json::json!({ "$ref": reference }).to_string();
        assert_eq!(call("json.verify_schema", &[&schema]), None, "{reference}");
        assert_eq!(call("json.match_schema", &["1", &schema]), None, "{reference}");
    }
    assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

const CERTIFICATE: &str = include_str!("../../tests/builtins/extensions.crt");

#[test]
fn certificate_with_unusual_fields_is_parsed() {
    let certificates = call("crypto.x509.parse_certificates", &[CERTIFICATE]).unwrap();
    for (field, expected) in [
        ("NotBefore", r#""1960-01-02T03:04:05Z""#),
        ("MaxPathLen", "300"),
        ("KeyUsage", "289"),
        ("ExtKeyUsage", "[2, 1]"),
        ("Policies", r#"["2.999.1"]"#),
        ("IPAddresses", r#"["192.0.2.1", "2001:db8::1"]"#),
        ("URIStrings", r#"["spiffe://example.com/a"]"#),
        ("PermittedDNSDomains", r#"[".example.com"]"#),
        ("ExcludedIPRanges", r#"[{"IP": "10.0.0.0", "Mask": "/wAAAA=="}]"#),
        ("CRLDistributionPoints", r#"["http://example.com/crl"]"#),
        ("OCSPServer", r#"["http://example.com/ocsp"]"#),
        ("InhibitPolicyMapping", "2"),
        ("UnhandledCriticalExtensions", "[[1, 2, 3, 5]]"),
    ] {
        assert_eq!(certificates.array().unwrap()[0].member(field).unwrap().to_string(), expected, "{field}");
    }
}

#[test]
fn certificate_with_malformed_name_constraints_is_undefined() {
    let mut bytes = pem::parse(CERTIFICATE).unwrap().into_contents();
    let name = bytes.windows(14).position(|window| window == b"\x82\x0c.example.com").unwrap();
    // Make the name longer than the sequence that holds it.
    bytes[name + 1] += 1;
    assert_eq!(call("crypto.x509.parse_certificates", &[&super::encoding::encode_standard(&bytes)]), None);
}

#[test]
fn corrupting_a_tag_never_drops_a_field_of_a_certificate() {
    let bytes = pem::parse(CERTIFICATE).unwrap().into_contents();
    let parse = |bytes: &[u8]| call("crypto.x509.parse_certificates", &[&super::encoding::encode_standard(bytes)]);
    let original = parse(&bytes).unwrap();
    let original = original.array().unwrap()[0].object().unwrap();
    // The tags of sequences, booleans, integers and optional parts.
    for index in (0..bytes.len()).filter(|index| matches!(bytes[*index], 0x01 | 0x02 | 0x30 | 0x80 | 0xa0..=0xa3)) {
        // The bit for the class of a tag, which leaves it well-formed.
        let mut corrupted = bytes.clone();
        corrupted[index] ^= 0x40;
        let Some(parsed) = parse(&corrupted) else { continue };
        let parsed = &parsed.array().unwrap()[0];
        let ids = |certificate: &Value| -> Vec<Value> {
            let extensions = certificate.member("Extensions").and_then(Value::array).unwrap_or_default();
            extensions.iter().filter_map(|extension| extension.member("Id").cloned()).collect()
        };
        let expected_ids = ids(&Value::Object(original.clone()));
        assert_eq!(ids(parsed).len(), expected_ids.len(), "byte {index}");
        // The byte may be part of an OID instead, which makes it another extension.
        if ids(parsed) == expected_ids {
            for name in ["PermittedDNSDomains", "ExcludedIPRanges", "CRLDistributionPoints", "DNSNames", "Policies"] {
                assert_ne!(parsed.member(name), Some(&Value::Null), "{name}, byte {index}");
            }
        }
    }
}

#[test]
fn unterminated_pem_blocks_are_skipped_in_linear_time() {
    let text = "-----BEGIN CERTIFICATE-----\n".repeat(100_000) + CERTIFICATE;
    assert_eq!(call("crypto.x509.parse_certificates", &[&text]).unwrap().array().unwrap().len(), 1);
}

#[test]
fn merging_ipv4_with_the_adjacent_ipv6_range_gives_few_networks() {
    let networks = Value::parse(r#"["255.255.255.0/24", "0:0:0:0:1::/80"]"#).unwrap();
    let merged = find("net.cidr_merge").unwrap()(&[networks]).unwrap();
    assert_eq!(merged.to_string(), r#"{"255.255.255.0/24", "::1:0:0:0/80"}"#);
}

#[test]
#[ignore = "needs the modules generated by tests/builtins"]
fn opa_conformance_cases_pass() {
    let directory = std::env::var("CONFORMANCE_CASES").expect("CONFORMANCE_CASES names the directory of the modules");
    let cases = std::fs::read_to_string(format!("{directory}/cases.jsonl")).unwrap();
    let settings = Settings { input: Input::Payload, fuel: u64::MAX, time_ms: 60_000, ..Settings::default() };
    let mut count = 0;
    let mut mismatches = Vec::new();
    let mut policy = None;
    for line in cases.lines() {
        let (module, case, fails): (String, String, bool) = serde_json::from_str(line).unwrap();
        let policy = match &mut policy {
            Some((of, policy)) if *of == module => policy,
            other => {
                let bytes = std::fs::read(format!("{directory}/{module}")).unwrap();
                &mut other.insert((module, Policy::new(&bytes, &settings).unwrap())).1
            }
        };
        let payload = serde_json::json!({ "case": case }).to_string();
        let evaluation = policy.evaluate("acme", &Event { payload: payload.as_bytes(), ..Event::default() });
        count += 1;
        if (evaluation.verdict == Verdict::Allow) == fails {
            mismatches.push(format!("{case}: {:?}", evaluation.reasons));
        }
    }
    assert!(mismatches.is_empty(), "{} of {count} differ:\n{}", mismatches.len(), mismatches.join("\n"));
}
