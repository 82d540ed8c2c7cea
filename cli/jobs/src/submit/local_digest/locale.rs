//! Gives a stored job the submitter's `PATH` and locale.
//!
//! Unless the job is observed, no stamp covers the locale, because cron and ssh would otherwise run
//! a stage again. So that a stage still has the results of one locale, its new tasks get that of
//! the tasks that it keeps.

use crate::submit::options::place_options::PlaceArguments;
use lote_api::stored_jobs::local_facts::Locale;
use lote_api::stored_jobs::plan::PlanRequest;
use lote_reads::variables::is_locale;
use lote_terminal::note;
use lote_types::model::EnvironmentSetting;
use std::collections::{BTreeMap, BTreeSet};

/// Gives an observed job its earlier locale if the submitter has none, as under cron. Returns the
/// locale that the job then inherits.
pub(super) fn keep_if_missing(
    environment: &mut BTreeMap<String, String>,
    place: &PlaceArguments,
    earlier: Option<&Locale>,
) -> Option<Locale> {
    if !place.inherits_locale() {
        return None;
    }

    let own = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok().filter(|name| is_locale(name))?;
        Some((name, value.into_string().ok()?))
    });
    let own: Locale = own.collect();
    let locale = earlier.filter(|_| own.is_empty()).cloned().unwrap_or(own);
    for (name, value) in locale.clone() {
        environment.entry(name).or_insert(value);
    }
    Some(locale)
}

/// The locale that a job has inherited from its submitter.
#[derive(Debug)]
pub struct InheritedLocale {
    pub variables: Locale,
    /// The variables that the user has passed, which no locale replaces.
    passed: BTreeSet<String>,
}

impl InheritedLocale {
    /// Adds `PATH` and the locale to the variables that the user has passed. Returns `None` if the
    /// job inherits nothing.
    pub fn add_to(
        environment: &mut BTreeMap<String, String>,
        place: &PlaceArguments,
    ) -> Option<InheritedLocale> {
        if !place.inherits_path() {
            return None;
        }

        let passed = environment.keys().cloned().collect();
        let mut variables: Locale = place.implied_variables().collect();
        for (name, value) in variables.clone() {
            environment.entry(name).or_insert(value);
        }

        variables.remove("PATH");
        Some(InheritedLocale { variables, passed })
    }

    /// The same request with the locale of the stage's earlier tasks.
    pub fn replace(&self, mut request: PlanRequest, earlier: &Locale) -> PlanRequest {
        let environment = &mut request.submission.environment;
        environment.retain(|setting| {
            self.passed.contains(&setting.name) || !self.variables.contains_key(&setting.name)
        });
        for (name, value) in earlier.clone() {
            if !self.passed.contains(&name) {
                environment.push(EnvironmentSetting { name, value });
            }
        }

        request.local.locale = Some(earlier.clone());
        request
    }

    pub fn note_replacement(&self, earlier: &Locale) {
        // This variable overrides all others.
        if self.passed.contains("LC_ALL") {
            return;
        }

        let settings =
            Vec::from_iter(earlier.iter().map(|(name, value)| format!("{name}={value}")));
        let kept = if settings.is_empty() { "none".to_owned() } else { settings.join(" ") };
        note!(
            "the stage keeps the locale of its earlier tasks ({kept}), which differs from yours; \
             --env LC_ALL=… changes it, and runs all tasks again"
        );
    }
}
