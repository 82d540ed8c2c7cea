use super::*;
use crate::model::{HostChoice, Timestamp};
use crate::protocol::codec;
use crate::spec::JobSpec;
use crate::spec::tests::full_job;

fn job(text: &str) -> JobProperties {
    text.parse().unwrap()
}

fn pool(text: &str) -> PoolProperties {
    text.parse().unwrap()
}

#[test]
fn a_job_has_typed_facts_and_keeps_the_bytes_of_its_text() {
    let text = r#"{"share": true, "owner": "anna", "keep": false, "hosts": {"names": ["n1"]},
        "enableAt": "1970-01-01T00:00:02Z", "networkConfiguration": {"subnetId": "s"}}"#;
    let properties = job(text);

    assert_eq!(properties.owner_name().map(|name| &**name), Some("anna"));
    assert_eq!((properties.is_shared(), properties.is_kept()), (true, false));
    assert_eq!(properties.hosts().unwrap().names, ["n1"]);
    assert_eq!(properties.enable_at(), Some(Timestamp(2_000)));

    let bytes = codec::encode(1, &properties).unwrap();
    assert_eq!(bytes, codec::encode(1, &text).unwrap());
    assert_eq!(codec::decode::<JobProperties>(1, &bytes, u64::MAX).unwrap(), properties);
}

/// Releases have stored `enableAt` as the client wrote it, so these must stay readable.
#[test]
fn every_stored_spelling_of_a_time_is_read() {
    for time in [
        "1970-01-01T00:00:02Z",
        " 1970-01-01T01:00:02+01:00 ",
        "1970-01-01T00:00:02.0000000",
        "Thu, 01 Jan 1970 00:00:02 GMT",
    ] {
        let properties = job(&format!(r#"{{"enableAt":"{time}"}}"#));
        assert_eq!(properties.enable_at(), Some(Timestamp(2_000)), "{time}");
    }

    for time in ["9999-12-31T23:59:59.9999999Z".to_owned(), Timestamp(u64::MAX).to_string()] {
        assert!(job(&format!(r#"{{"enableAt":"{time}"}}"#)).enable_at().is_some(), "{time}");
    }
}

#[test]
fn absent_facts_have_their_defaults() {
    for text in ["", "{}", r#"{"owner":"","share":null,"hosts":null,"later":[1]}"#] {
        assert_eq!(job(text).facts, JobProperties::default().facts, "{text}");
    }
}

#[test]
fn a_fact_that_cannot_be_parsed_is_an_error() {
    for (text, expected) in [
        (r#"{"owner":"an"#, "not a JSON object"),
        (r#"["anna"]"#, "not a JSON object"),
        (r#"{"owner":7}"#, "`owner`"),
        (r#"{"share":"yes"}"#, "`share`"),
        (r#"{"keep":1}"#, "`keep`"),
        (r#"{"hosts":{"names":"n1"}}"#, "`hosts`"),
        (r#"{"enableAt":"soon"}"#, "`enableAt`"),
    ] {
        let error = text.parse::<JobProperties>().unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
        assert!(JobProperties::owned_by("anna").merged(&text.into()).is_err(), "{text}");
    }
    assert!(r#"{"identity":{"type":1}}"#.parse::<PoolProperties>().is_err());
}

#[test]
fn a_stored_job_with_a_damaged_owner_is_not_decoded() {
    let stored = serde_json::to_string(&full_job()).unwrap();
    let damaged = stored.replace(r#"\"anna\""#, "7");
    let decode = |text: &str| {
        codec::decode::<JobSpec>(2, &codec::encode(2, &text).unwrap(), codec::LIMIT_DEFAULT)
    };

    assert_eq!(decode(&stored).unwrap().owner().unwrap().name, "anna");
    assert!(decode(&damaged).unwrap_err().to_string().contains("`owner`"));
}

#[test]
fn each_change_updates_the_text_and_the_facts_alike() {
    let mut properties = job(r#"{"enableAt":"2030-01-01T00:00:00Z","x":1}"#);
    properties.set_owner_name(Some("anna"));
    properties.mark_shared();
    properties.mark_kept();
    properties.set_hosts(&HostChoice { names: vec!["n1".to_owned()], ..HostChoice::default() });
    properties.clear_enable_at();

    let expected = concat!(
        r#"{"hosts":{"except":[],"labels":[],"names":["n1"]},"#,
        r#""keep":true,"owner":"anna","share":true,"x":1}"#
    );
    assert_eq!(properties, job(expected));

    let change = r#"{"hosts":null,"keep":false,"share":null}"#.into();
    let mut merged = properties.merged(&change).unwrap();
    merged.set_owner_name(None);
    assert_eq!(merged, job(r#"{"keep":false,"x":1}"#));
}

#[test]
fn a_pool_knows_its_system_containers_identity_and_mounts() {
    let facts = |pool: &PoolProperties| {
        (pool.has_container_configuration(), pool.has_identity(), pool.has_mounts())
    };
    let plain = pool(r#"{"identity":{"type":"None"},"mountConfiguration":[]}"#);
    assert_eq!((plain.agent_system(), facts(&plain)), (None, (false, false, false)));

    let mut full = pool(
        r#"{"virtualMachineConfiguration":
            {"nodeAgentSKUId":"batch.node.el 9","containerConfiguration":{"type":"a"}},
        "identity":{"type":"UserAssigned"},"mountConfiguration":[{"a":{}}]}"#,
    );
    assert_eq!((full.agent_system(), facts(&full)), (Some("el 9"), (true, true, true)));

    full.redact_machine();
    assert!(!full.text().as_str().contains("containerConfiguration"));
    assert_eq!(full, pool(full.text().as_str()));
}
