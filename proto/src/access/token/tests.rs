//! Tests of tokens signed with configured keys.

mod providers;

use base64::Engine as _;
use jsonwebtoken::{EncodingKey, Header};

use super::*;
use crate::wire::{self, ErrorCode};

const NOW: u64 = 1_800_000_000;

fn claims() -> Claims {
    Claims {
        sub: "ada".into(),
        tenant_id: "acme".into(),
        aud: AUDIENCE_DEFAULT.into(),
        exp: NOW + 60,
        iat: NOW,
        role: String::new(),
        permissions: vec!["publish:nvm.jobs".into(), "subscribe:nvm.*".into(), "execute:nvm".into()],
    }
}

struct Issuer {
    pair: TokenKeyPair,
    verifier: Verifier,
}

impl Issuer {
    fn new() -> Self {
        let pair = TokenKeyPair::generate().unwrap();
        let verifier = Verifier::from_keys(&[key(&pair, None)], AUDIENCE_DEFAULT).unwrap();
        Self { pair, verifier }
    }

    fn mint(&self, claims: &Claims) -> String {
        signer(&self.pair, None).mint(claims).unwrap()
    }
}

fn key(pair: &TokenKeyPair, kid: Option<&str>) -> TokenKey {
    TokenKey {
        kid: kid.map(str::to_owned),
        algorithm: TokenAlgorithm::EdDSA,
        public_key_pem: pair.public_key_pem.clone().into_bytes(),
    }
}

fn signer(pair: &TokenKeyPair, kid: Option<&str>) -> TokenSigner {
    TokenSigner::from_pem(TokenAlgorithm::EdDSA, kid.map(str::to_owned), pair.private_key_pem.as_bytes()).unwrap()
}

fn base64url(text: &[u8]) -> String {
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(text)
}

#[test]
fn a_good_token_gives_its_tenant_and_exactly_its_permissions() {
    let issuer = Issuer::new();
    let session = issuer.verifier.verify(&issuer.mint(&claims()), NOW).unwrap();
    assert_eq!((session.tenant.as_str(), session.subject.as_str(), session.expires_at), ("acme", "ada", NOW + 60));
    assert!(session.allows(Verb::Publish, "nvm.jobs"));
    assert!(!session.allows(Verb::Publish, "nvm.jobs.dead"));
    assert!(!session.allows(Verb::Publish, "nvm.results"));
    assert!(session.allows(Verb::Subscribe, "nvm.results"));
    assert!(!session.allows(Verb::Subscribe, "nvmx"));
    assert!(session.allows(Verb::Execute, "nvm"));
    assert!(!session.allows(Verb::Execute, "genesis"));
    assert!(!session.allows(Verb::Admin, "nvm.jobs"));
}

#[test]
fn system_topics_allow_only_operator_registration() {
    let issuer = Issuer::new();
    let admin = Claims { role: "admin".into(), permissions: vec![], ..claims() };
    let admin = issuer.verifier.verify(&issuer.mint(&admin), NOW).unwrap();
    assert!(admin.allows(Verb::Admin, "any.topic") && admin.allows(Verb::Execute, "genesis"));
    assert!(admin.allows(Verb::Publish, OPERATOR_TOPIC));
    for verb in [Verb::Subscribe, Verb::Admin] {
        assert!(!admin.allows(verb, OPERATOR_TOPIC));
    }
    assert!(!admin.allows(Verb::Publish, "system.other"));
    let publisher = Claims { permissions: vec!["publish:*".into(), "subscribe:*".into()], ..claims() };
    let publisher = issuer.verifier.verify(&issuer.mint(&publisher), NOW).unwrap();
    assert!(publisher.allows(Verb::Publish, "a.b") && !publisher.allows(Verb::Publish, OPERATOR_TOPIC));
    assert!(!publisher.allows(Verb::Subscribe, OPERATOR_TOPIC));
}

#[test]
fn malformed_permission_grants_nothing() {
    for text in [
        "publish",
        "publish:",
        ":a",
        "write:a",
        "publish:*a",
        "publish:a*b*",
        "Publish:a",
        "publish :a",
        "",
        "read:a/g",
        "subscribe:a/",
        "subscribe:/g",
    ] {
        assert_eq!(Permission::parse(text), None, "{text:?}");
    }
}

#[test]
fn times_and_audience_are_checked() {
    let issuer = Issuer::new();
    let verify = |claims: &Claims, now| issuer.verifier.verify(&issuer.mint(claims), now);
    assert_eq!(verify(&claims(), NOW + 60), Err(TokenError::Expired));
    assert_eq!(verify(&Claims { exp: NOW - 1, ..claims() }, NOW), Err(TokenError::Expired));
    assert_eq!(verify(&Claims { aud: "other".into(), ..claims() }, NOW), Err(TokenError::Audience));
    assert!(verify(&claims(), NOW + 59).is_ok());
    // The issuer's clock may be slightly ahead.
    assert!(verify(&claims(), NOW - 60).is_ok());
    assert_eq!(verify(&claims(), NOW - 61), Err(TokenError::NotYetValid));
}

#[test]
fn expired_malformed_and_missing_tokens_have_codes_of_their_own() {
    let issuer = Issuer::new();
    let code = |token: &str, now| {
        let error = wire::Error::from(issuer.verifier.verify(token, now).unwrap_err());
        assert_eq!(error.code(), ErrorCode::AuthenticationFailed, "the general code, which every client knows");
        error.exact()
    };
    let good = issuer.mint(&claims());
    assert_eq!(code(&good, NOW + 60), ErrorCode::TokenExpired);
    assert_eq!(code("", NOW), ErrorCode::TokenMissing);
    assert_eq!(code("a.b.c", NOW), ErrorCode::TokenMalformed);
    assert_eq!(code(&issuer.mint(&Claims { sub: String::new(), ..claims() }), NOW), ErrorCode::TokenMalformed);
    assert_eq!(code(&Issuer::new().mint(&claims()), NOW), ErrorCode::Unspecified, "a token signed with another key");
}

#[test]
fn missing_or_invalid_claims_are_named() {
    let issuer = Issuer::new();
    let error = |claims: &Claims| issuer.verifier.verify(&issuer.mint(claims), NOW).unwrap_err().to_string();
    assert!(error(&Claims { tenant_id: "system".into(), ..claims() }).contains("tenant_id"));
    assert!(error(&Claims { tenant_id: "a/b".into(), ..claims() }).contains("tenant_id"));
    assert!(error(&Claims { sub: String::new(), ..claims() }).contains("sub"));
    for claim in ["sub", "tenant_id", "aud", "exp", "iat"] {
        let mut json = serde_json::to_value(claims()).unwrap();
        json.as_object_mut().unwrap().remove(claim);
        let key = EncodingKey::from_ed_pem(issuer.pair.private_key_pem.as_bytes()).unwrap();
        let token = jsonwebtoken::encode(&Header::new(jsonwebtoken::Algorithm::EdDSA), &json, &key).unwrap();
        assert_eq!(issuer.verifier.verify(&token, NOW), Err(TokenError::MissingClaim(claim.into())));
    }
}

#[test]
fn alg_none_and_a_mac_made_with_the_public_key_are_refused() {
    let issuer = Issuer::new();
    let body = base64url(&serde_json::to_vec(&claims()).unwrap());
    for alg in ["none", "None", "NONE"] {
        let header = base64url(format!(r#"{{"alg":"{alg}","typ":"JWT"}}"#).as_bytes());
        for signature in ["", "AAAA"] {
            let error = issuer.verifier.verify(&format!("{header}.{body}.{signature}"), NOW);
            assert_eq!(error, Err(TokenError::Algorithm), "{alg} {signature:?}");
        }
    }
    let secret = EncodingKey::from_secret(issuer.pair.public_key_pem.as_bytes());
    let forged = jsonwebtoken::encode(&Header::new(jsonwebtoken::Algorithm::HS256), &claims(), &secret).unwrap();
    assert_eq!(issuer.verifier.verify(&forged, NOW), Err(TokenError::Algorithm));
}

#[test]
fn garbage_and_forgeries_are_refused() {
    let issuer = Issuer::new();
    let good = issuer.mint(&claims());
    assert_eq!(issuer.verifier.verify("", NOW), Err(TokenError::Missing));
    let long = "a".repeat(TOKEN_SIZE_MAX + 1);
    for token in ["x", "..", "a.b.c", "\u{1f600}.\u{1f600}.x", &good[..good.len() - 8], &format!("{good}.x"), &long] {
        assert!(issuer.verifier.verify(token, NOW).is_err(), "{token}");
    }
    for at in (0..good.len()).step_by(7) {
        let mut bytes = good.clone().into_bytes();
        bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
        assert!(issuer.verifier.verify(std::str::from_utf8(&bytes).unwrap(), NOW).is_err(), "byte {at}");
    }
    assert_eq!(issuer.verifier.verify(&Issuer::new().mint(&claims()), NOW), Err(TokenError::Signature));
}

#[test]
fn a_key_id_chooses_the_key_and_rotation_keeps_both_valid() {
    let old = TokenKeyPair::generate().unwrap();
    let new = TokenKeyPair::generate().unwrap();
    let keys = [key(&old, Some("old")), key(&new, Some("new"))];
    let verifier = Verifier::from_keys(&keys, AUDIENCE_DEFAULT).unwrap();
    for (pair, kid, good) in
        [(&old, Some("old"), true), (&new, Some("new"), true), (&new, None, true), (&old, Some("new"), false)]
    {
        let token = signer(pair, kid).mint(&claims()).unwrap();
        assert_eq!(verifier.verify(&token, NOW).is_ok(), good, "{kid:?}");
    }
    let unknown = signer(&new, Some("newer")).mint(&claims()).unwrap();
    assert_eq!(verifier.verify(&unknown, NOW), Err(TokenError::UnknownKey));
}

#[test]
fn keys_that_cannot_be_used_are_named_at_start() {
    let pair = TokenKeyPair::generate().unwrap();
    let mut private = key(&pair, None);
    private.public_key_pem = pair.private_key_pem.clone().into_bytes();
    let mut wrong = key(&pair, None);
    wrong.algorithm = TokenAlgorithm::RS256;
    let text = TokenKey { public_key_pem: b"hello".to_vec(), ..key(&pair, None) };
    for keys in [vec![], vec![private], vec![text], vec![key(&pair, Some("a")), key(&pair, Some("a"))], vec![wrong]] {
        assert!(matches!(Verifier::from_keys(&keys, "x"), Err(TokenError::Key(_))), "{keys:?}");
    }
}
