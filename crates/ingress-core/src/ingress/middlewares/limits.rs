//! The Middlewares that limit the rate, concurrency and size of requests.

use api_json::Value;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::access::StrategySpec;
use super::{Pipeline, SpecError};
use crate::ingress::{Environment, values};
use crate::options::{AddressStrategy, LimitKey, Limits, Rate, Step};

const TOO_MANY_REQUESTS: u16 = 429;

/// In microseconds.
const DEFAULT_PERIOD: u64 = 1_000_000;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct CriterionSpec {
    ip_strategy: Option<StrategySpec>,
    request_header_name: String,
    request_host: bool,
}

impl CriterionSpec {
    fn translate(&self, pipeline: &mut Pipeline, environment: &Environment<'_>) -> Result<Option<LimitKey>, SpecError> {
        match (&self.ip_strategy, self.request_header_name.as_str(), self.request_host) {
            (None, "", false) => Ok(None),
            (None, "", true) => Ok(Some(LimitKey::Host)),
            (None, name, false) => Ok(Some(LimitKey::Header(values::token(name)?))),
            (Some(strategy), "", false) => Ok(Some(LimitKey::Address(strategy.translate(pipeline, environment)?))),
            _ => Err(SpecError::Expected("sourceCriterion", "a single criterion")),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RateLimitSpec {
    average: u64,
    period: Option<Value>,
    burst: u32,
    source_criterion: CriterionSpec,
    redis: Option<IgnoredAny>,
}

pub(super) fn rate_limit(
    spec: &Value,
    pipeline: &mut Pipeline,
    environment: &Environment<'_>,
) -> Result<(), SpecError> {
    let spec = RateLimitSpec::deserialize(spec)?;
    if spec.redis.is_some() {
        return Err(SpecError::Unsupported("redis".to_owned()));
    }

    let key = spec.source_criterion.translate(pipeline, environment)?;
    let period = spec.period.as_ref().map(values::microseconds).transpose()?.filter(|period| *period > 0);
    // An average of zero turns the limit off.
    let Some(interval) = period.unwrap_or(DEFAULT_PERIOD).checked_div(spec.average) else { return Ok(()) };

    let rates = vec![Rate { interval, burst: spec.burst.max(1) }];
    let limits = Limits { rates, status: TOO_MANY_REQUESTS, ..Limits::default() };
    pipeline.push(Step::Limit(key.unwrap_or(LimitKey::Address(AddressStrategy::default())), limits))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct InFlightSpec {
    amount: u32,
    source_criterion: CriterionSpec,
}

pub(super) fn in_flight(spec: &Value, pipeline: &mut Pipeline, environment: &Environment<'_>) -> Result<(), SpecError> {
    let spec = InFlightSpec::deserialize(spec)?;
    if spec.amount == 0 {
        return Err(SpecError::Expected("amount", "at least 1"));
    }

    let key = spec.source_criterion.translate(pipeline, environment)?;
    let limits = Limits { concurrent: Some(spec.amount), status: TOO_MANY_REQUESTS, ..Limits::default() };
    pipeline.push(Step::Limit(key.unwrap_or(LimitKey::Host), limits))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct BufferingSpec {
    max_request_body_bytes: u64,
    max_response_body_bytes: u64,
    retry_expression: String,
    #[serde(rename = "memRequestBodyBytes")]
    _request_buffer: IgnoredAny,
    #[serde(rename = "memResponseBodyBytes")]
    _response_buffer: IgnoredAny,
}

pub(super) fn buffering(spec: &Value, pipeline: &mut Pipeline, _: &Environment<'_>) -> Result<(), SpecError> {
    let spec = BufferingSpec::deserialize(spec)?;
    if spec.max_response_body_bytes > 0 || !spec.retry_expression.is_empty() {
        pipeline.warn("maxResponseBodyBytes and retryExpression are not supported");
    }

    pipeline.buffers_requests = true;
    match spec.max_request_body_bytes {
        0 => Ok(()),
        bytes => pipeline.push(Step::BodyLimit(bytes)),
    }
}
