//! Parses the autoscale settings in pool requests (`autoscale.md` §1, §2).

use super::{ValidatedObject, parse_body};
use crate::api::batch::errors::{Code, Error};
use lote_core::autoscale::{Formula, SyntaxError};
use lote_core::state::pools::autoscale::{
    INTERVAL_DEFAULT_MS, INTERVAL_MAX_MS, INTERVAL_MIN_MS, ScalingChange,
};
use lote_types::spec::AutoScale;

const FORMULA: &str = "autoScaleFormula";
const INTERVAL: &str = "autoScaleEvaluationInterval";

fn invalid_settings(name: &str, reason: &str) -> Error {
    Error::property_with_code(Code::InvalidAutoScalingSettings, name, "", reason)
}

/// Reads the autoscale settings of a new pool; `None` if autoscaling is off.
pub fn settings(pool: &mut ValidatedObject) -> Result<Option<AutoScale>, Error> {
    if !pool.boolean("enableAutoScale").unwrap_or(false) {
        let stray = [FORMULA, INTERVAL].into_iter().find(|name| pool.has(name));
        return match stray {
            Some(name) => {
                Err(invalid_settings(name, "it has no effect unless enableAutoScale is true"))
            }
            None => Ok(None),
        };
    }

    for name in ["targetDedicatedNodes", "targetLowPriorityNodes"] {
        if pool.has(name) {
            return Err(invalid_settings(
                name,
                "it cannot be set when enableAutoScale is true, because the formula determines its \
                 value",
            ));
        }
    }

    let change = scaling_change(pool);
    check(&change)?;
    let Some(formula) = change.formula else {
        return Err(invalid_settings(FORMULA, "it is required when enableAutoScale is true"));
    };
    Ok(Some(AutoScale { formula, interval_ms: change.interval_ms.unwrap_or(INTERVAL_DEFAULT_MS) }))
}

/// Parses the body of `POST /pools/{id}/enableautoscale`; [`check`] validates the values.
pub fn enable(bytes: &[u8]) -> Result<ScalingChange, Error> {
    Ok(scaling_change(&mut parse_body(bytes, "BatchPoolEnableAutoScaleOptions")?))
}

fn scaling_change(object: &mut ValidatedObject) -> ScalingChange {
    // An unlimited or negative interval becomes `u64::MAX`, so it is out of range too.
    let interval_ms = object.span(INTERVAL).map(|span| span.as_limit_ms().unwrap_or(u64::MAX));
    ScalingChange { formula: object.text(FORMULA), interval_ms }
}

/// Refuses invalid or empty formulas, and intervals that are out of range.
pub fn check(change: &ScalingChange) -> Result<(), Error> {
    if let Some(text) = &change.formula {
        let formula = parse(text)?;
        formula.check().map_err(|error| syntax_error(text, &error))?;
        if formula.is_empty() {
            return Err(invalid_settings(FORMULA, "it contains no statements"));
        }
    }

    let is_allowed = |ms: u64| (INTERVAL_MIN_MS..=INTERVAL_MAX_MS).contains(&ms);
    if change.interval_ms.is_some_and(|ms| !is_allowed(ms)) {
        return Err(Error::property(
            INTERVAL,
            "",
            "it must be between 5 minutes (PT5M) and 168 hours (PT168H)",
        ));
    }
    Ok(())
}

/// Parses the body of `POST /pools/{id}/evaluateautoscale` and returns the formula's text.
pub fn evaluate(bytes: &[u8]) -> Result<String, Error> {
    let mut object = parse_body(bytes, "BatchPoolEvaluateAutoScaleOptions")?;
    object.text(FORMULA).ok_or_else(|| Error::missing(FORMULA))
}

pub fn parse(text: &str) -> Result<Formula, Error> {
    Formula::parse(text).map_err(|error| syntax_error(text, &error))
}

fn syntax_error(text: &str, error: &SyntaxError) -> Error {
    let code = match error {
        SyntaxError::TooLong(_) => Code::AutoScaleFormulaTooLong,
        SyntaxError::At { .. } => Code::AutoScalingFormulaSyntaxError,
    };
    Error::property_with_code(code, FORMULA, text, error.to_string()).because(error.to_string())
}
