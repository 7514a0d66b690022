//! Tokens of identity providers, with claims as their documentation shows them.

use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use serde_json::{Value, json};

use super::*;

const NOW_MS: u64 = NOW * 1_000;

/// An identity provider with one key, on P-256.
struct Provider {
    url: &'static str,
    key: EncodingKey,
    jwk: Value,
}

impl Provider {
    fn new(url: &'static str, kid: &str) -> Self {
        let random = SystemRandom::new();
        let private = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, private.as_ref(), &random).unwrap();
        let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
        let jwk = json!({"kty": "EC", "crv": "P-256", "use": "sig", "kid": kid, "x5c": ["AAAA"],
                         "x": base64url(x), "y": base64url(y)});
        Self { url, key: EncodingKey::from_ec_der(private.as_ref()), jwk }
    }

    fn issuer_keys(&self) -> wire::IssuerKeys {
        let keys = usable_keys(json!({ "keys": [self.jwk] }).to_string().as_bytes()).unwrap();
        wire::IssuerKeys { issuer: self.url.to_owned(), keys: keys.into(), heard_ms: NOW_MS }
    }

    /// Signs `claims` plus the usual default claims. A `null` value omits a claim.
    fn sign_with(&self, header: &Value, mut claims: Value) -> String {
        let defaults = json!({"iss": self.url, "aud": "arqonbus", "iat": NOW, "exp": NOW + 60});
        for (name, value) in defaults.as_object().unwrap() {
            claims.as_object_mut().unwrap().entry(name).or_insert(value.clone());
        }
        claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        let message =
            format!("{}.{}", base64url(header.to_string().as_bytes()), base64url(claims.to_string().as_bytes()));
        let signature = jsonwebtoken::crypto::sign(message.as_bytes(), &self.key, jsonwebtoken::Algorithm::ES256);
        format!("{message}.{}", signature.unwrap())
    }

    fn sign(&self, claims: Value) -> String {
        self.sign_with(&json!({"alg": "ES256", "kid": self.jwk["kid"], "typ": "JWT"}), claims)
    }
}

fn settings(text: Value) -> super::super::Issuer {
    let issuer: super::super::Issuer = serde_json::from_value(text).unwrap();
    issuer.check().unwrap();
    issuer
}

/// A verifier for tokens signed with its own key or by `provider`.
fn verifier(provider: &Provider, issuer: Value) -> (TokenKeyPair, Verifier) {
    let mut issuer = issuer;
    issuer["issuer"] = provider.url.into();
    let own = TokenKeyPair::generate().unwrap();
    let verifier = Verifier::new(&[key(&own, None)], AUDIENCE_DEFAULT, vec![settings(issuer)]).unwrap();
    (own, verifier.learn(&[provider.issuer_keys()], &[]))
}

#[test]
fn claims_of_providers_are_mapped() {
    let keycloak = json!({
        "tenant": "acme", "permission_claims": ["realm_access.roles"],
        "grants": {"bus-editor": ["publish:*", "subscribe:*"], "bus-admin": ["admin"]},
    });
    let keycloak_claims = json!({"sub": "1a", "typ": "Bearer", "azp": "app", "aud": ["arqonbus", "account"], "jti": "k1",
        "realm_access": {"roles": ["offline_access", "bus-editor"]}, "scope": "openid publish:other"});
    let entra = json!({"tenant_claim": "tid", "tenant_prefix": "entra-", "id_claim": "uti",
        "permission_claims": ["roles", "scp"], "grants": {"Bus.Edit": ["publish:*"], "Read": ["subscribe:*"]}});
    let entra_claims = json!({"sub": "2b", "tid": "f3a8-01", "uti": "e1", "ver": "2.0", "scp": "Read access_as_user",
        "roles": ["Bus.Edit"]});
    let auth0 = json!({"tenant_claim": "https://acme.example/tenant", "permission_claims": ["permissions"]});
    let auth0_claims = json!({"sub": "auth0|3c", "azp": "app", "scope": "openid", "https://acme.example/tenant": "acme",
        "aud": ["arqonbus", "https://acme.example/userinfo"], "permissions": ["publish:*", "subscribe:a.b", "read:x"]});
    let okta = json!({"tenant": "acme", "subject_claim": "uid", "permission_claims": ["scp", "groups"],
        "grants": {"Bus editors": ["publish:*"], "bus.read": ["subscribe:*"]}});
    let okta_claims = json!({"sub": "ada@acme.example", "uid": "4d", "cid": "app", "jti": "AT.4", "ver": 1,
        "scp": ["openid", "bus.read"], "groups": ["Everyone", "Bus editors"]});
    for (settings, claims, expected) in [
        (keycloak, keycloak_claims, ("acme", "1a", "k1")),
        (entra, entra_claims, ("entra-f3a8-01", "2b", "e1")),
        (auth0, auth0_claims, ("acme", "auth0|3c", "")),
        (okta, okta_claims, ("acme", "4d", "AT.4")),
    ] {
        let provider = Provider::new("https://id.example/realms/a", "k");
        let session = verifier(&provider, settings).1.verify(&provider.sign(claims), NOW).unwrap();
        assert_eq!((&*session.tenant, &*session.subject, &*session.id), expected);
        assert!(session.allows(Verb::Publish, "a.b") && session.allows(Verb::Subscribe, "a.b"), "{session:?}");
        assert!(!session.allows(Verb::Admin, "a.b") && !session.admin);
    }
}

/// The shapes follow each provider's claims reference, and for Dex `server/oauth2.go`. The values are made up.
#[test]
fn recorded_token_shapes_are_accepted_and_can_be_revoked() {
    let shapes: Vec<Value> = serde_json::from_str(include_str!("providers.json")).unwrap();
    let provider = Provider::new("https://id.example", "k");
    for mut shape in shapes {
        shape["settings"]["tenant"] = "acme".into();
        let name = &shape["provider"];
        let (_, verifier) = verifier(&provider, shape["settings"].clone());
        let token = provider.sign(shape["access_token"].clone());
        let session = verifier.verify(&token, NOW).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(shape["subject"] == session.subject && shape["id"] == session.id, "{name}: {session:?}");
        assert!(session.is_read_only() && session.allows(Verb::Read, "a.b"), "{name}");
        for claims in shape["refused"].as_array().unwrap() {
            assert!(verifier.verify(&provider.sign(claims.clone()), NOW).is_err(), "{name}: {claims}");
        }
        for subject in shape["revoked_by"].as_array().unwrap().iter().chain([&shape["subject"]]) {
            let after_revoking = |before| {
                let tenant = "acme".to_owned();
                let subject = subject.as_str().unwrap().to_owned();
                let revocation = wire::Revocation { tenant, subject, before, until: NOW + 50, ..Default::default() };
                verifier.learn(&[provider.issuer_keys()], &[revocation]).verify(&token, NOW).map(drop)
            };
            assert_eq!(after_revoking(NOW), Err(TokenError::Revoked), "{name}: {subject}");
            assert_eq!(after_revoking(NOW - 1), Ok(()), "{name}: a token issued after the revocation");
        }
    }
}

#[test]
fn rsa_keys_are_read_in_any_encoding_and_next_to_bad_keys() {
    let recorded: Value = serde_json::from_str(include_str!("rsa.json")).unwrap();
    let modulus =
        base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(recorded["modulus"].as_str().unwrap()).unwrap();
    let with_sign_byte = [&[0], &modulus[..]].concat();
    let rsa = |n: String, e: &str| json!({"kty": "RSA", "n": n, "e": e});
    let (_, verifier) = verifier(&Provider::new("https://a.example", "k"), json!({"tenant": "acme"}));
    for key in [
        rsa(base64url(&modulus), "AQAB"),
        rsa(base64url(&with_sign_byte), "AAEAAQ"),
        rsa(base64::engine::general_purpose::STANDARD.encode(&with_sign_byte), "AQAB"),
    ] {
        let short = rsa("AQAB".into(), "AQAB");
        let even = rsa(base64url(&[254; 256]), "AA");
        let set = json!({"keys": [null, "key", {"kty": "RSA", "n": 7}, rsa("!".into(), "AQAB"), short, even, key]});
        let raw = set.to_string().into_bytes();
        // Older versions stored keys without normalizing them.
        for keys in [usable_keys(&raw).unwrap(), raw] {
            let issuer_keys =
                wire::IssuerKeys { issuer: "https://a.example".into(), keys: keys.into(), heard_ms: NOW_MS };
            verifier.learn(&[issuer_keys], &[]).verify(recorded["token"].as_str().unwrap(), NOW).unwrap();
        }
    }
}

#[test]
fn an_issuer_is_bound_to_its_keys() {
    let provider = Provider::new("https://a.example", "k");
    let other = Provider::new("https://b.example", "k");
    let (own, verifier) = verifier(&provider, json!({"tenant": "acme"}));
    assert!(verifier.verify(&provider.sign(json!({"sub": "ada"})), NOW).is_ok());
    let foreign = other.sign(json!({"sub": "ada", "iss": provider.url}));
    assert_eq!(verifier.verify(&foreign, NOW), Err(TokenError::Signature));
    // A configured key cannot sign for the provider, nor the provider's key for other issuers.
    let signer = EncodingKey::from_ed_pem(own.private_key_pem.as_bytes()).unwrap();
    let mut claims = serde_json::to_value(claims()).unwrap();
    let mut signed = |issuer: &str| {
        claims["iss"] = issuer.into();
        jsonwebtoken::encode(&Header::new(jsonwebtoken::Algorithm::EdDSA), &claims, &signer).unwrap()
    };
    assert_eq!(verifier.verify(&signed(provider.url), NOW), Err(TokenError::Algorithm));
    assert!(verifier.verify(&signed("arqon"), NOW).is_ok());
    let own_claims = json!({"sub": "ada", "tenant_id": "acme", "iss": "arqon"});
    assert!(verifier.verify(&provider.sign(own_claims), NOW).is_err());
}

#[test]
fn only_the_configuration_grants_cluster_permissions() {
    let provider = Provider::new("https://a.example", "k");
    let token =
        provider.sign(json!({"sub": "eve", "permissions": ["admin:cluster", "shield:cluster", "ops", "admin"]}));
    let session = verifier(&provider, json!({"tenant": "acme"})).1.verify(&token, NOW).unwrap();
    assert!(!session.administers_cluster() && !session.is_shield() && !session.admin);
    let grants = json!({"tenant": "acme", "grants": {"ops": ["admin:cluster"]}});
    assert!(verifier(&provider, grants).1.verify(&token, NOW).unwrap().administers_cluster());
}

#[test]
fn a_group_or_scope_that_looks_like_a_permission_grants_nothing() {
    let provider = Provider::new("https://a.example", "k");
    let claims = json!({"sub": "eve", "groups": ["admin:*"], "scope": "publish:*", "bus": {"permissions": ["read:a"]}});
    let settings = json!({"tenant": "acme", "permission_claims": ["groups", "scope", "bus.permissions"]});
    let session = verifier(&provider, settings).1.verify(&provider.sign(claims), NOW).unwrap();
    assert!(session.is_read_only() && session.allows(Verb::Read, "a"), "{session:?}");
    assert!(session.denial_advice().contains("auth.issuers.grants"));
}

#[test]
fn keys_are_valid_for_a_day_after_being_fetched() {
    let provider = Provider::new("https://a.example", "old");
    let (_, verifier) = verifier(&provider, json!({"tenant": "acme"}));
    let day = 24 * 3_600;
    let late = provider.sign(json!({"sub": "ada", "exp": NOW + 2 * day}));
    assert!(verifier.verify(&late, NOW + day).is_ok());
    let stale = verifier.verify(&late, NOW + day + 1).unwrap_err();
    assert_eq!(stale, TokenError::IssuerKeysStale(provider.url.into()));
    assert_eq!(verifier.issuer_to_refresh(&late, &stale), Some(provider.url));
    let newer = Provider::new(provider.url, "new").sign(json!({"sub": "ada"}));
    let unknown = verifier.verify(&newer, NOW).unwrap_err();
    assert_eq!((&unknown, verifier.issuer_to_refresh(&newer, &unknown)), (&TokenError::UnknownKey, Some(provider.url)));
    let bad = provider.sign(json!({"sub": "ada", "exp": NOW}));
    let expired = verifier.verify(&bad, NOW).unwrap_err();
    assert_eq!((&expired, verifier.issuer_to_refresh(&bad, &expired)), (&TokenError::Expired, None));
}

#[test]
fn non_access_tokens_are_rejected() {
    let provider = Provider::new("https://a.example", "k");
    let (own, verifier) = verifier(&provider, json!({"tenant": "acme"}));
    let with = |header: Value| verifier.verify(&provider.sign_with(&header, json!({"sub": "ada"})), NOW);
    for typ in ["JWT", "jwt", "at+jwt", "application/at+jwt"] {
        assert!(with(json!({"alg": "ES256", "typ": typ})).is_ok(), "{typ}");
    }
    assert!(matches!(with(json!({"alg": "ES256", "typ": "logout+jwt"})), Err(TokenError::Kind(_))));
    assert!(matches!(with(json!({"alg": "ES256", "crit": ["b64"], "b64": false})), Err(TokenError::Kind(_))));
    for alg in ["none", "HS256", "ES384", "RS256"] {
        assert_eq!(with(json!({ "alg": alg })), Err(TokenError::Algorithm), "{alg}");
    }
    for claim in [json!({"sub": "ada", "typ": "ID"}), json!({"sub": "ada", "at_hash": "x"})] {
        assert!(matches!(verifier.verify(&provider.sign(claim), NOW), Err(TokenError::Kind(_))));
    }
    // The same for configured keys.
    let header = json!({"alg": "EdDSA", "crit": ["exp"]});
    let message =
        format!("{}.{}", base64url(header.to_string().as_bytes()), base64url(&serde_json::to_vec(&claims()).unwrap()));
    let signer = EncodingKey::from_ed_pem(own.private_key_pem.as_bytes()).unwrap();
    let signature = jsonwebtoken::crypto::sign(message.as_bytes(), &signer, jsonwebtoken::Algorithm::EdDSA).unwrap();
    assert!(matches!(verifier.verify(&format!("{message}.{signature}"), NOW), Err(TokenError::Kind(_))));
}

#[test]
fn key_set_without_a_signing_key_is_rejected() {
    let provider = Provider::new("https://a.example", "k");
    let mut with_others = json!({"keys": [
        {"kty": "oct", "k": "c2VjcmV0", "alg": "HS256", "kid": "mac"},
        {"kty": "RSA", "use": "enc", "alg": "RSA-OAEP", "n": "AQAB", "e": "AQAB", "kid": "enc"},
        {"kty": "OKP", "crv": "X25519", "x": "AQAB"},
        {"kty": "EC", "crv": "secp256k1", "x": "AQAB", "y": "AQAB"},
        {"kty": "new"},
    ]});
    let usable = |set: &Value| usable_keys(set.to_string().as_bytes());
    for bad in [with_others.clone(), json!({"keys": []}), json!({}), json!([]), json!({"keys": {}}), json!("<html>")] {
        usable(&bad).unwrap_err();
    }
    with_others["keys"].as_array_mut().unwrap().push(provider.jwk.clone());
    let kept: Value = serde_json::from_slice(&usable(&with_others).unwrap()).unwrap();
    assert_eq!(kept["keys"].as_array().unwrap().len(), 1);
    assert_eq!((&kept["keys"][0]["kid"], kept["keys"][0].get("x5c")), (&json!("k"), None));
}

#[test]
fn a_revoked_token_is_refused_until_the_entry_ends() {
    let own = TokenKeyPair::generate().unwrap();
    let id = "7";
    let verifier = Verifier::from_keys(&[key(&own, None)], AUDIENCE_DEFAULT).unwrap();
    let revocation = |id: &str, subject: &str| wire::Revocation {
        tenant: "acme".into(),
        id: id.into(),
        subject: subject.into(),
        before: NOW,
        until: NOW + 50,
        ..Default::default()
    };
    let with = |revocation| verifier.learn(&[], &[revocation]);
    let token = signer(&own, None).mint_with_id(&claims(), id).unwrap();
    let later = signer(&own, None).mint(&Claims { iat: NOW + 1, ..claims() }).unwrap();
    let session = verifier.verify(&token, NOW).unwrap();
    for verifier in [with(revocation(id, "")), with(revocation("", "ada"))] {
        assert_eq!(verifier.verify(&token, NOW), Err(TokenError::Revoked));
        assert_eq!(verifier.check(&session, NOW), Err(TokenError::Revoked), "an established connection");
        assert!(verifier.verify(&later, NOW).is_ok());
        assert!(verifier.verify(&token, NOW + 50).is_ok());
    }
    assert!(with(wire::Revocation { tenant: "other".into(), ..revocation(id, "") }).verify(&token, NOW).is_ok());
}

#[test]
fn shield_verifies_like_its_node() {
    let provider = Provider::new("https://a.example", "k");
    let (own, node) = verifier(&provider, json!({"tenant": "acme", "jwks_url": "http://127.0.0.1:1/keys"}));
    let identity = node.identity();
    assert!(!format!("{identity:?}").contains("127.0.0.1"));
    let shield = Verifier::from_identity(identity.clone(), &[key(&own, None)]).unwrap();
    assert!(shield.verify(&provider.sign(json!({"sub": "ada"})), NOW).is_ok());
    assert!(shield.verify(&signer(&own, None).mint(&claims()).unwrap(), NOW).is_ok());
    assert_eq!(shield.identity().version, identity.version);
    assert_ne!(node.learn(&[], &[]).identity().version, identity.version);
}

#[test]
fn wrong_settings_are_named() {
    let good = json!({"issuer": "https://a.example"});
    for (key, value, named) in [
        ("issuer", json!(""), "issuer"),
        ("issuer", json!("http://a.example"), "issuer"),
        ("issuer", json!("a"), "issuer"),
        ("jwks_url", json!("http://10.0.0.1/keys"), "jwks_url"),
        ("jwks_url", json!("https://user@a.example/keys"), "jwks_url"),
        ("audience", json!(""), "audience"),
        ("tenant", json!("system"), "tenant"),
        ("tenant_prefix", json!("a b"), "tenant_prefix"),
        ("iat_backdated_seconds", json!(601), "iat_backdated_seconds"),
        ("grants", json!({"x": ["everything"]}), "grants"),
    ] {
        let mut settings = good.clone();
        settings[key] = value;
        let issuer: super::super::Issuer = serde_json::from_value(settings).unwrap();
        assert_eq!(issuer.check().unwrap_err().0, named);
    }
    for url in ["http://127.0.0.1:8080/realms/a", "http://[::1]:1", "http://localhost", "https://a.example/x?y=z"] {
        check_provider_url(url).unwrap();
    }
}
