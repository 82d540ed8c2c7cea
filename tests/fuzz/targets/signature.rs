//! Signed URLs: a signature is valid only for the resource and permissions that were signed, and
//! only during its validity period.
#![no_main]

use actix_web::http::header::HeaderMap;
use libfuzzer_sys::fuzz_target;
use lote_coordinator::auth::blob::{
    BlobAccess, BlobSignedRequest, Denied, authorise, delegation, query_pairs_literal,
};
use lote_coordinator::auth::{encode_signature, sign};
use lote_fuzz::bounded;
use lote_types::model::Timestamp;

const KEY: &[u8] = b"the key of an account";
/// 2025-01-01T12:00:00Z
const NOW: Timestamp = Timestamp(1_735_732_800_000);

fuzz_target!(|text: &str| {
    let (query, container) = text.split_once('\n').unwrap_or((text, "c"));
    let headers = HeaderMap::new();
    let ask = |query: &str, container: &str| {
        let (account, blob, peer) = ("acct", Some("in/x y"), "10.0.0.5".parse().ok());
        let container = Some(container);
        let request = BlobSignedRequest {
            method: "GET",
            path: "/",
            query,
            headers: &headers,
            account,
            container,
            blob,
            secure: false,
            peer,
        };
        bounded(text.len(), || authorise(&request, &[KEY.to_vec()], None, NOW))
    };
    // If a parameter occurs more than once, the first value counts, so prepending overrides it.
    let with = |name: &str, value: &str| {
        format!("{name}={}&{query}", value.replace('+', "%2B").replace('&', "%26"))
    };
    let pairs = query_pairs_literal(query);
    let value = |name: &str| {
        pairs.iter().find(|(found, _)| found == name).map_or("", |(_, value)| value.as_str())
    };

    let refused = ask(&with("sig", &encode_signature(&[0; 32])), container)
        .expect_err("nobody has signed this");
    let Denied::Failed(why) = refused else { return };
    let signed = why.strip_prefix("the signature does not match; the server signed `");
    let Some(signed) = signed.and_then(|text| text.strip_suffix('`')) else { return };
    let parts = ["skoid", "sktid", "skt", "ske", "sks", "skv"].map(|name| value(name).to_owned());
    let is_delegated = pairs.iter().any(|(name, _)| name == "skoid");
    let key =
        if is_delegated { delegation::derive_key(KEY, &parts).to_vec() } else { KEY.to_vec() };
    let signature = with("sig", &encode_signature(&sign(&key, signed)));
    let grant = match ask(&signature, container) {
        Err(Denied::Failed(why)) => {
            return assert!(!why.starts_with("the signature does not"), "{why}");
        }
        Err(_) => return,
        Ok(BlobAccess::Owner | BlobAccess::Container) => {
            panic!("a signature gives no more than it names")
        }
        Ok(BlobAccess::Signature(grant)) => grant,
    };
    assert_eq!(grant.permissions, value("sp"));
    assert!(Timestamp::parse(value("se")).is_some_and(|end| end > NOW));
    assert!(
        value("st").is_empty() || Timestamp::parse(value("st")).is_some_and(|start| start <= NOW)
    );
    for name in ["sp", "st", "se", "sip", "spr"] {
        let changed = format!("{name}={}1&{signature}", value(name).replace(['&', '+', '%'], "."));
        assert!(ask(&changed, container).is_err(), "{name} can be changed");
    }
    let is_of_account = !pairs.iter().any(|(name, _)| name == "sr");
    // A field that sets a header is either signed or ignored.
    match ask(
        &format!("rsct={}1&{signature}", value("rsct").replace(['&', '+', '%'], ".")),
        container,
    ) {
        Ok(access) => {
            assert_eq!(access.overrides().and_then(|all| all.content_type.as_ref()), None)
        }
        Err(_) => assert!(!is_of_account),
    }
    assert_eq!(ask(&signature, &format!("{container}x")).is_ok(), is_of_account);
});
