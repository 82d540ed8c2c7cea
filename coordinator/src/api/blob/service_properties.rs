//! An account's service properties. They are stored and returned, but have no effect, so a request
//! that enables a guarantee which Lote cannot give is refused.

use super::body::BodyStream;
use super::containers::xml_response;
use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::xml::parse_document;
use actix_web::HttpResponse;
use lote_core::state::blobs::BlobAction;
use quick_xml::se::to_string_with_root;
use serde::{Deserialize, Serialize};

const BODY_MAX: usize = 64 * 1024;
/// Maximum size of one stored section of the properties, as XML.
const SECTION_MAX: usize = 16 * 1024;
const CORS_RULES_MAX: usize = 5;
const RETENTION_DAYS_MAX: u32 = 365;
const ROOT_ELEMENT: &str = "StorageServiceProperties";

/// The service properties in requests and responses. A part that a request omits stays unchanged.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Properties {
    logging: Option<Logging>,
    hour_metrics: Option<Metrics>,
    minute_metrics: Option<Metrics>,
    cors: Option<Cors>,
    default_service_version: Option<String>,
    delete_retention_policy: Option<Retention>,
    static_website: Option<Switch>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Logging {
    version: String,
    delete: bool,
    read: bool,
    write: bool,
    retention_policy: Retention,
}

impl Default for Logging {
    fn default() -> Logging {
        let retention_policy = Retention::default();
        Logging {
            version: "1.0".to_owned(),
            delete: false,
            read: false,
            write: false,
            retention_policy,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Metrics {
    version: String,
    enabled: bool,
    #[serde(rename = "IncludeAPIs", skip_serializing_if = "Option::is_none")]
    include_apis: Option<bool>,
    retention_policy: Retention,
}

impl Default for Metrics {
    fn default() -> Metrics {
        let retention_policy = Retention::default();
        Metrics { version: "1.0".to_owned(), enabled: false, include_apis: None, retention_policy }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Retention {
    enabled: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    days: Option<u32>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Switch {
    enabled: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Cors {
    cors_rule: Vec<CorsRule>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct CorsRule {
    allowed_origins: String,
    allowed_methods: String,
    allowed_headers: String,
    exposed_headers: String,
    max_age_in_seconds: u32,
}

fn invalid_xml(reason: impl Into<String>) -> Error {
    Error::new(Code::InvalidXmlDocument).because(reason)
}

impl Properties {
    fn check(&self) -> Result<(), Error> {
        if self.delete_retention_policy.as_ref().is_some_and(|policy| policy.enabled) {
            return Err(Error::not_implemented("soft delete (DeleteRetentionPolicy)"));
        }
        if self.static_website.as_ref().is_some_and(|website| website.enabled) {
            return Err(Error::not_implemented("static website hosting (StaticWebsite)"));
        }

        let metrics = [&self.hour_metrics, &self.minute_metrics].into_iter().flatten();
        let policies = metrics.map(|metrics| &metrics.retention_policy);
        for policy in policies.chain(self.logging.iter().map(|logging| &logging.retention_policy)) {
            if policy.enabled
                && !policy.days.is_some_and(|days| (1..=RETENTION_DAYS_MAX).contains(&days))
            {
                return Err(invalid_xml(format!(
                    "If a RetentionPolicy is enabled, its Days element must be from 1 to \
                     {RETENTION_DAYS_MAX}."
                )));
            }
        }

        match self.cors.as_ref().map_or(0, |cors| cors.cors_rule.len()) {
            rules if rules > CORS_RULES_MAX => Err(invalid_xml(format!(
                "The request has {rules} CorsRules; at most {CORS_RULES_MAX} are allowed."
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the name and the XML of each section that is present.
    fn sections(&self) -> Result<Vec<(String, String)>, Error> {
        let sections = [
            section("Logging", self.logging.as_ref()),
            section("HourMetrics", self.hour_metrics.as_ref()),
            section("MinuteMetrics", self.minute_metrics.as_ref()),
            section("Cors", self.cors.as_ref()),
            section("DefaultServiceVersion", self.default_service_version.as_ref()),
            section("DeleteRetentionPolicy", self.delete_retention_policy.as_ref()),
            section("StaticWebsite", self.static_website.as_ref()),
        ];
        sections.into_iter().flatten().collect()
    }

    /// The default properties of an account.
    fn initial() -> Properties {
        Properties {
            logging: Some(Logging::default()),
            hour_metrics: Some(Metrics::default()),
            minute_metrics: Some(Metrics::default()),
            cors: Some(Cors::default()),
            default_service_version: None,
            delete_retention_policy: Some(Retention::default()),
            static_website: Some(Switch::default()),
        }
    }
}

fn section(name: &str, value: Option<&impl Serialize>) -> Option<Result<(String, String), Error>> {
    Some(match to_string_with_root(name, value?) {
        Ok(xml) if xml.len() <= SECTION_MAX => Ok((name.to_owned(), xml)),
        Ok(_) => {
            Err(invalid_xml(format!("The element {name} is longer than {SECTION_MAX} characters.")))
        }
        Err(error) => Err(invalid_xml(error.to_string())),
    })
}

pub async fn set(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let properties = parse_document::<Properties>(&body.read(BODY_MAX).await?)?;
    properties.check()?;
    call.propose(BlobAction::Service { parts: properties.sections()? }).await?;
    Ok(HttpResponse::Accepted().finish())
}

pub async fn get(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    call.api.storage.backend.linearize().await?;
    let stored = call.api.storage.backend.read(|blobs| blobs.service(call.account.id));

    let mut sections = Properties::initial().sections()?;
    for (name, xml) in stored.ok_or(Code::InternalError)? {
        sections.retain(|(existing, _)| *existing != name);
        sections.push((name, xml));
    }

    let sections: String = sections.into_iter().map(|(_, xml)| xml).collect();
    let body = format!(
        "<?xml version=\"1.0\" encoding=\"utf-8\"?><{ROOT_ELEMENT}>{sections}</{ROOT_ELEMENT}>"
    );
    Ok(xml_response(body.into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_read_back_as_written() {
        let body = "<?xml version='1.0'?><StorageServiceProperties>\
            <Cors><CorsRule>\
            <AllowedOrigins>https://a.example</AllowedOrigins>\
            <AllowedMethods>GET</AllowedMethods>\
            <MaxAgeInSeconds>5</MaxAgeInSeconds>\
            <ExposedHeaders>x-ms-meta-&lt;</ExposedHeaders>\
            <AllowedHeaders />\
            </CorsRule></Cors>\
            <DefaultServiceVersion>2020-10-02</DefaultServiceVersion>\
            </StorageServiceProperties>";
        let given = parse_document::<Properties>(body.as_bytes()).unwrap();
        given.check().unwrap();
        let sections = given.sections().unwrap();
        let expected = [
            (
                "Cors",
                "<Cors><CorsRule>\
                 <AllowedOrigins>https://a.example</AllowedOrigins>\
                 <AllowedMethods>GET</AllowedMethods>\
                 <AllowedHeaders/>\
                 <ExposedHeaders>x-ms-meta-&lt;</ExposedHeaders>\
                 <MaxAgeInSeconds>5</MaxAgeInSeconds>\
                 </CorsRule></Cors>",
            ),
            ("DefaultServiceVersion", "<DefaultServiceVersion>2020-10-02</DefaultServiceVersion>"),
        ];
        assert_eq!(sections, expected.map(|(name, xml)| (name.to_owned(), xml.to_owned())));
    }

    #[test]
    fn promises_and_nonsense_are_refused() {
        let rules = format!("<Cors>{}</Cors>", "<CorsRule/>".repeat(6));
        for (part, reason) in [
            (
                "<DeleteRetentionPolicy>\
                 <Enabled>true</Enabled><Days>5</Days>\
                 </DeleteRetentionPolicy>",
                "soft delete",
            ),
            ("<StaticWebsite><Enabled>true</Enabled></StaticWebsite>", "static website"),
            (
                "<Logging><RetentionPolicy><Enabled>true</Enabled></RetentionPolicy></Logging>",
                "its Days element",
            ),
            (&rules, "6 CorsRules"),
        ] {
            let given = parse_document::<Properties>(
                format!("<{ROOT_ELEMENT}>{part}</{ROOT_ELEMENT}>").as_bytes(),
            )
            .unwrap();
            assert!(given.check().unwrap_err().detail.contains(reason), "{part}");
        }
        assert!(parse_document::<Properties>(b"no xml").is_err());
    }
}
