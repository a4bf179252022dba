//! Tests of configuration files, signatures and claim mappings.

use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};

use super::*;

const HEAD: &str = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n";
const ISSUER: &str = "issuer: {url: 'https://id.test', audiences: [mesh]}";
const BY_SUB: &str = "claimMappings: {username: {claim: sub, prefix: 'id:'}}";

fn parse(body: &str) -> Result<AuthenticationConfig, String> {
    AuthenticationConfig::parse(format!("{HEAD}{body}").as_bytes(), "https://own.test")
}

fn unsigned(header: &Value, claims: &Value) -> String {
    [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".")
}

#[test]
fn errors_name_the_field() {
    let issuer = |fields: &str| format!("jwt: [{{issuer: {{{fields}}}, {BY_SUB}}}]");
    let mapped = |fields: &str| format!("jwt: [{{{ISSUER}, claimMappings: {{{fields}}}}}]");
    let rules = |fields: &str| format!("jwt: [{{{ISSUER}, {BY_SUB}, {fields}}}]");
    let extra = |key: &str| {
        mapped(&format!("username: {{expression: claims.sub}}, extra: [{{key: {key}, valueExpression: '1'}}]"))
    };
    for (body, expect) in [
        ("jtw: []".to_owned(), "jtw: unknown field"),
        ("jwt: {}".to_owned(), "jwt: must be a list"),
        ("jwt: []\njwt: []".to_owned(), "already set"),
        ("anonymous: {conditions: [{path: /livez}]}".to_owned(), "anonymous.enabled: must be true"),
        (issuer("audiences: [a]"), "jwt[0].issuer.url: required"),
        (
            issuer("url: 'http://a.test', audiences: [a]"),
            "jwt[0].issuer.url: \"http://a.test\" must start with https://",
        ),
        (issuer("url: 'https://a.test?b', audiences: [a]"), "must not contain a query"),
        (issuer("url: 'https://own.test', audiences: [a]"), "must differ from the issuer of ServiceAccount tokens"),
        (issuer("url: 'https://a.test'"), "jwt[0].issuer.audiences: must list"),
        (issuer("url: 'https://a.test', audiences: [1.10]"), "put it in quotes"),
        (issuer("url: 'https://a.test', audiences: [a, b]"), "audienceMatchPolicy: must be MatchAny"),
        (issuer("url: 'https://a.test', audiences: [a], certificateAuthority: /ca.pem"), "not a file name"),
        (
            format!("jwt: [{{{ISSUER}, {BY_SUB}}}, {{{ISSUER}, {BY_SUB}}}]"),
            "jwt[1].issuer.url: \"https://id.test\" is listed twice",
        ),
        (mapped(""), "jwt[0].claimMappings.username: claim or expression is required"),
        (mapped("username: {claim: sub}"), "username.prefix: required"),
        (mapped("username: {expression: 'claims.'}"), "username.expression: "),
        (mapped("username: {expression: claim.sub}"), "undeclared reference to 'claim'"),
        (mapped("username: {expression: claims.email}"), "must use claims.email_verified"),
        (extra("team"), "extra[0].key: must be a lower-case path"),
        (extra("a.k8s.io/b"), "are reserved"),
        (rules("claimValidationRules: [{expression: \"'a'\"}]"), "must evaluate to bool"),
        (
            rules("claimValidationRules: [{claim: a, expression: 'true'}]"),
            "claimValidationRules[0].expression: unknown",
        ),
        (rules("userValidationRules: [{message: a}]"), "userValidationRules[0].expression: required"),
    ] {
        let error = parse(&body).map(drop).unwrap_err();
        assert!(error.contains(expect), "{body}: {error}");
    }
}

#[test]
fn accepts_files_as_people_save_them() {
    let text = format!(
        "{HEAD}anonymous:\n  enabled: \"true\"\n  conditions:\n  - path: /livez\njwt:\n- issuer:\n    url: https://id.test/\n    \
         discoveryURL:\n    audiences: [284739201847365012]\n  claimValidationRules:\n  claimMappings:\n    username:\n      \
         claim: sub\n      prefix:\n    groups:\n"
    );
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for bytes in [text.into_bytes(), windows.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        let config = AuthenticationConfig::parse(&bytes, "").unwrap();
        assert_eq!(config.anonymous, Anonymous::Only(vec!["/livez".into()]));
        assert_eq!(config.issuers[0].audiences, ["284739201847365012"]);
        assert_eq!(config.issuers[0].discovery_url, "https://id.test/.well-known/openid-configuration");
    }
    assert_eq!(parse("").unwrap().anonymous, Anonymous::Everywhere);
    assert!(!parse("anonymous: {enabled: false}").unwrap().anonymous.allows("/livez"));
}

#[test]
fn maps_and_validates_claims() {
    let user = |rules: &str, more: &Value| {
        let mut claims = json!({ "iss": "https://id.test", "aud": "mesh", "exp": 1001, "sub": "7" });
        api::patch::merge_parsed(&mut claims, more);
        let token = format!("{}.", unsigned(&json!({}), &claims));
        let config = parse(&format!("jwt: [{{{ISSUER}, {rules}}}]")).unwrap();
        let user = config.issuers[0].user(&Jwt::parse(&token).unwrap(), 1000)?;
        Ok::<_, String>(format!("{} {} {:?} {:?}", user.name, user.uid, user.groups, user.extra))
    };
    let email = "claimMappings: {username: {claim: email, prefix: ''}, groups: {claim: groups, prefix: 'g:'}, uid: {claim: sub}}";
    let cel = r#"claimValidationRules: [{claim: hd, requiredValue: a.test}, {expression: "claims.exp - 1.0 <= 2000", message: too long}],
        claimMappings: {username: {expression: "claims.sub + claims.?a__dot__b.orValue('')"}, groups: {expression: "claims.roles.split(',')"},
          extra: [{key: a.test/none, valueExpression: "''"}, {key: a.test/sub, valueExpression: claims.sub}]},
        userValidationRules: [{expression: "!user.groups.exists(g, g.startsWith('system:'))", message: reserved}]"#;
    for (rules, claims, expect) in [
        (BY_SUB, json!({}), r#"id:7  ["system:authenticated"] {}"#),
        (BY_SUB, json!({ "aud": ["other", "mesh"], "exp": "1001", "nbf": 1300 }), "id:7"),
        (BY_SUB, json!({ "jti": "x" }), r#"credential-id": ["JTI=x"]"#),
        (BY_SUB, json!({ "aud": "other" }), "Err expected an audience"),
        (BY_SUB, json!({ "aud": null }), "Err expected an audience"),
        (BY_SUB, json!({ "iss": "https://id.test/" }), "Err the token is from"),
        (BY_SUB, json!({ "exp": 1000 }), "Err the token has expired"),
        (BY_SUB, json!({ "exp": null }), "Err the token has no exp"),
        (BY_SUB, json!({ "exp": "inf" }), "Err the exp claim is not a time"),
        (BY_SUB, json!({ "nbf": 1301 }), "Err the token is not valid yet"),
        (BY_SUB, json!({ "sub": "" }), "Err the user name is empty"),
        (BY_SUB, json!({ "sub": 7 }), "Err 'sub' is missing or not a string"),
        (email, json!({ "email": "a@b", "groups": "x" }), r#"a@b 7 ["g:x", "system:authenticated"]"#),
        (email, json!({ "email": "a@b", "email_verified": true, "groups": ["x", "y"] }), r#"["g:x", "g:y", "#),
        (email, json!({ "email": "a@b", "email_verified": "true" }), "Err the email address is not verified"),
        (email, json!({ "email": "a@b", "groups": [1] }), "Err 'groups' must be a string or a list"),
        (email, json!({ "email": "a@b", "_claim_names": { "groups": "s" } }), "is a distributed claim"),
        (
            cel,
            json!({ "hd": "a.test", "roles": "x,,y", "a.b": "!" }),
            r#"7!  ["x", "y", "system:authenticated"] {"a.test/sub": ["7"]}"#,
        ),
        (cel, json!({ "roles": "x" }), "Err the claim \"hd\" must be \"a.test\""),
        (cel, json!({ "hd": "a.test", "roles": "x", "exp": 9999 }), "failed: too long"),
        (cel, json!({ "hd": "a.test", "roles": "system:masters" }), "failed: reserved"),
        (cel, json!({ "hd": "a.test" }), "no such key: roles"),
    ] {
        let result = user(rules, &claims).unwrap_or_else(|why| format!("Err {why}"));
        assert!(result.contains(expect), "{claims}: {result}");
    }
}

#[test]
fn verifies_signatures_with_the_named_key() {
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap();
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let [x, y] = [x, y].map(|part| URL_SAFE_NO_PAD.encode(part));
    let document =
        json!({ "keys": [{ "kty": "oct", "k": "YQ" }, { "kty": "EC", "crv": "P-256", "kid": "a", "x": x, "y": y }] });
    let keys = KeySet::parse(document.to_string().as_bytes()).unwrap();
    let verify = |header: Value, sent: &str| {
        let signature = key.sign(&random, unsigned(&header, &json!({ "sub": "ann" })).as_bytes()).unwrap();
        let token = format!("{}.{}", unsigned(&header, &json!({ "sub": sent })), URL_SAFE_NO_PAD.encode(signature));
        keys.verify(&Jwt::parse(&token).unwrap())
    };
    assert_eq!(verify(json!({ "alg": "ES256", "kid": "a" }), "ann"), Ok(()));
    assert_eq!(verify(json!({ "alg": "ES256" }), "ann"), Ok(()));
    assert_eq!(verify(json!({ "alg": "ES256", "kid": "a" }), "admin"), Err(SignatureError::NoKey));
    assert_eq!(verify(json!({ "alg": "ES256", "kid": "b" }), "ann"), Err(SignatureError::NoKey));
    assert_eq!(verify(json!({ "alg": "RS256", "kid": "a" }), "ann"), Err(SignatureError::NoKey));
    for name in ["none", "HS256", "ES512"] {
        assert_eq!(verify(json!({ "alg": name }), "ann"), Err(SignatureError::Algorithm(name.into())));
    }
    assert!(KeySet::parse(br#"{"keys":[{"kty":"RSA","use":"enc","n":"AQ","e":"AQ"}]}"#).is_err());
}
