//! The standard `OTEL_*` environment variables.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

use crate::sampler::Sampler;

/// An unusable setting. The message never includes the value, which may be a secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{setting} is invalid: expected {expected}")]
pub struct ConfigError {
    setting: String,
    expected: &'static str,
}

/// The URL of a collector.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint(pub(crate) Uri);

impl Endpoint {
    /// Parses the value of the named setting.
    ///
    /// # Errors
    /// When it is not an HTTP or HTTPS URL, or has credentials or a query.
    pub fn parse(setting: &str, url: &str) -> Result<Self, ConfigError> {
        let is_usable = |uri: &Uri| {
            let (Some("http" | "https"), Some(authority)) = (uri.scheme_str(), uri.authority())
            else {
                return false;
            };
            let has_port = authority.port_u16().is_some() || authority.as_str() == authority.host();
            has_port && !authority.host().is_empty() && !authority.as_str().contains('@')
        };
        let uri = url.parse().ok().filter(|uri| is_usable(uri) && !url.contains(['?', '#']));
        uri.map(Self).ok_or_else(|| ConfigError {
            setting: setting.to_owned(),
            expected: "a URL such as http://127.0.0.1:4318, without credentials or a query",
        })
    }
}

/// Where and how one signal is exported.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    pub endpoint: Endpoint,
    pub headers: HeaderMap,
    /// For one export, including its retries.
    pub timeout: Duration,
    pub is_gzip: bool,
    pub certificate: Option<PathBuf>,
}

/// The settings of an exporter, with at least one signal.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) traces: Option<Destination>,
    pub(crate) metrics: Option<Destination>,
    pub(crate) sampler: Sampler,
    pub(crate) resource: Vec<(String, String)>,
    pub(crate) queue_spans: usize,
    pub(crate) batch_spans: usize,
    pub(crate) batch_delay: Duration,
    pub(crate) metrics_interval: Duration,
}

impl Config {
    /// Reads the variables. `endpoint` takes the place of `OTEL_EXPORTER_OTLP_ENDPOINT`. Returns
    /// `None` if nothing is to be exported.
    ///
    /// # Errors
    /// When a variable that applies is invalid or unsupported.
    pub fn read(
        endpoint: Option<&str>,
        lookup: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, ConfigError> {
        let variables = Variables(lookup);
        if variables.get("OTEL_SDK_DISABLED").is_some_and(|it| it.keyword() == "true") {
            return Ok(None);
        }
        let base = match endpoint {
            Some(url) => Some(Variable { name: "--otlp-endpoint".into(), value: url.into() }),
            None => variables.get("OTEL_EXPORTER_OTLP_ENDPOINT"),
        };
        let traces = variables.destination("TRACES", base.as_ref())?;
        let metrics = variables.destination("METRICS", base.as_ref())?;
        if traces.is_none() && metrics.is_none() {
            return Ok(None);
        }
        let resource = variables.get("OTEL_RESOURCE_ATTRIBUTES").map(|it| it.pairs());
        let mut resource = resource.transpose()?.unwrap_or_default();
        resource
            .extend(variables.get("OTEL_SERVICE_NAME").map(|it| ("service.name".into(), it.value)));
        let count = |name, default| {
            let expected = "a number from 1 to 100000";
            variables.get(name).map_or(Ok(default), |it| it.number(1..=100_000_usize, expected))
        };
        let queue_spans = count("OTEL_BSP_MAX_QUEUE_SIZE", 2048)?;
        Ok(Some(Self {
            traces,
            metrics,
            sampler: variables.sampler()?,
            resource,
            queue_spans,
            batch_spans: count("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 512)?.min(queue_spans),
            batch_delay: millis(variables.get("OTEL_BSP_SCHEDULE_DELAY"), 5000)?,
            metrics_interval: millis(variables.get("OTEL_METRIC_EXPORT_INTERVAL"), 60_000)?,
        }))
    }
}

struct Variables<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Variables<'_> {
    /// An empty variable counts as unset.
    fn get(&self, name: &str) -> Option<Variable> {
        let value = self.0(name)?.trim().to_owned();
        (!value.is_empty()).then(|| Variable { name: name.to_owned(), value })
    }

    fn destination(
        &self,
        signal: &str,
        base: Option<&Variable>,
    ) -> Result<Option<Destination>, ConfigError> {
        let own = |setting: &str| self.get(&format!("OTEL_EXPORTER_OTLP_{signal}_{setting}"));
        let get =
            |name: &str| own(name).or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{name}")));
        let exporters = self.get(&format!("OTEL_{signal}_EXPORTER"));
        if exporters.is_some_and(|it| !it.keyword().split(',').any(|name| name.trim() == "otlp")) {
            return Ok(None);
        }
        let endpoint = match (own("ENDPOINT"), base) {
            (Some(own), _) => Endpoint::parse(&own.name, &own.value)?,
            (None, Some(base)) => {
                Endpoint::parse(&base.name, &base.value)?;
                let (url, signal) = (base.value.trim_end_matches('/'), signal.to_lowercase());
                Endpoint::parse(&base.name, &format!("{url}/v1/{signal}"))?
            }
            (None, None) => return Ok(None),
        };
        if let Some(protocol) = get("PROTOCOL").filter(|it| it.keyword() != "http/protobuf") {
            return Err(protocol.invalid("http/protobuf, which collectors accept on port 4318"));
        }
        if let Some(key) = get("CLIENT_KEY") {
            return Err(key.invalid("no value, because client certificates are not supported"));
        }
        let is_gzip = match get("COMPRESSION").filter(|it| it.keyword() != "none") {
            Some(other) if other.keyword() != "gzip" => return Err(other.invalid("gzip or none")),
            compression => compression.is_some(),
        };
        Ok(Some(Destination {
            endpoint,
            headers: get("HEADERS").map(|it| it.headers()).transpose()?.unwrap_or_default(),
            timeout: millis(get("TIMEOUT"), 10_000)?,
            is_gzip,
            certificate: get("CERTIFICATE").map(|it| it.value.into()),
        }))
    }

    fn sampler(&self) -> Result<Sampler, ConfigError> {
        let Some(variable) = self.get("OTEL_TRACES_SAMPLER") else {
            return Ok(Sampler { is_parent_based: true, ratio: 1.0 });
        };
        let name = variable.keyword();
        let root = name.strip_prefix("parentbased_");
        let ratio = match (root.unwrap_or(&name), self.get("OTEL_TRACES_SAMPLER_ARG")) {
            ("always_on", _) | ("traceidratio", None) => 1.0,
            ("always_off", _) => 0.0,
            ("traceidratio", Some(ratio)) => ratio.number(0.0..=1.0, "a number from 0 to 1")?,
            _ => {
                let names = "always_on, always_off or traceidratio, optionally after parentbased_";
                return Err(variable.invalid(names));
            }
        };
        Ok(Sampler { is_parent_based: root.is_some(), ratio })
    }
}

struct Variable {
    name: String,
    value: String,
}

impl Variable {
    fn invalid(&self, expected: &'static str) -> ConfigError {
        ConfigError { setting: self.name.clone(), expected }
    }

    fn keyword(&self) -> String {
        self.value.to_ascii_lowercase()
    }

    fn number<T: std::str::FromStr + PartialOrd>(
        &self,
        range: RangeInclusive<T>,
        expected: &'static str,
    ) -> Result<T, ConfigError> {
        let number = self.value.parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| self.invalid(expected))
    }

    /// Parses `name=value,...` with percent-encoding.
    fn pairs(&self) -> Result<Vec<(String, String)>, ConfigError> {
        let decode = |text: &str| Some(percent_decode_str(text.trim()).decode_utf8().ok()?.into());
        let parse = |pair: &str| {
            let (name, value) = pair.split_once('=').filter(|it| !it.0.trim().is_empty())?;
            Some((decode(name)?, decode(value)?))
        };
        let pairs = self.value.split(',').filter(|pair| !pair.trim().is_empty()).map(parse);
        pairs.collect::<Option<_>>().ok_or_else(|| self.invalid("name=value,name=value"))
    }

    fn headers(&self) -> Result<HeaderMap, ConfigError> {
        let mut headers = HeaderMap::new();
        for (name, value) in self.pairs()? {
            let invalid = || self.invalid("valid names and values of HTTP headers");
            let name = HeaderName::try_from(name).map_err(|_| invalid())?;
            let mut value = HeaderValue::try_from(value).map_err(|_| invalid())?;
            value.set_sensitive(true);
            headers.try_insert(name, value).map_err(|_| invalid())?;
        }
        Ok(headers)
    }
}

fn millis(variable: Option<Variable>, default: u64) -> Result<Duration, ConfigError> {
    let parse = |it: Variable| it.number(100..=3_600_000, "milliseconds, from 100 to 3600000");
    variable.map_or(Ok(default), parse).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `NAME=value` words, in which `*` stands for `OTEL_EXPORTER_OTLP_`.
    fn read(flag: Option<&str>, words: &str) -> Result<Option<Config>, ConfigError> {
        let words = words.replace('*', "OTEL_EXPORTER_OTLP_");
        let value = |name: &str, word: &str| Some(word.strip_prefix(&format!("{name}="))?.into());
        Config::read(flag, &|name| words.split(' ').find_map(|word| value(name, word)))
    }

    fn urls(flag: Option<&str>, words: &str) -> [String; 2] {
        let config = read(flag, words).unwrap().unwrap();
        let url = |it: Option<Destination>| it.map(|it| it.endpoint.0.to_string());
        [config.traces, config.metrics].map(|it| url(it).unwrap_or_default())
    }

    #[test]
    fn export_is_off_without_an_endpoint_whatever_else_is_set() {
        for words in ["", "*ENDPOINT= *PROTOCOL=grpc", "*ENDPOINT=http://c OTEL_SDK_DISABLED=TRUE"]
        {
            assert!(read(None, words).unwrap().is_none(), "{words}");
        }
    }

    #[test]
    fn a_base_url_gets_the_path_of_each_signal_and_a_specific_url_is_used_as_it_is() {
        let both = ["http://c:4318/a/v1/traces", "http://c:4318/a/v1/metrics"];
        assert_eq!(urls(None, "*ENDPOINT=http://c:4318/a/"), both);
        let mixed = urls(Some("https://[::1]"), "*ENDPOINT=http://c *METRICS_ENDPOINT=http://m/x");
        assert_eq!(mixed, ["https://[::1]/v1/traces", "http://m/x"]);
        assert_eq!(
            urls(Some("http://c"), "OTEL_TRACES_EXPORTER=none"),
            ["", "http://c/v1/metrics"]
        );
    }

    #[test]
    fn the_settings_of_a_signal_replace_the_general_ones() {
        let words = "*HEADERS=Authorization=Basic%20YQ==,b=2 *METRICS_HEADERS=c=3 \
                     OTEL_TRACES_SAMPLER=parentbased_traceidratio OTEL_TRACES_SAMPLER_ARG=0.5";
        let config = read(Some("http://c"), words).unwrap().unwrap();
        assert!(!format!("{config:?}").contains("YQ"));
        assert_eq!(config.sampler, Sampler { is_parent_based: true, ratio: 0.5 });
        assert_eq!(config.traces.unwrap().headers["authorization"], "Basic YQ==");
        assert_eq!(Vec::from_iter(config.metrics.unwrap().headers.keys()), ["c"]);
    }

    #[test]
    fn errors_name_the_setting_and_not_its_value() {
        for word in [
            "*TRACES_ENDPOINT=secret:4318",
            "*TRACES_ENDPOINT=http://user:secret@c:1",
            "*TRACES_ENDPOINT=http://secret:99999",
            "*TRACES_ENDPOINT=http://c/?secret",
            "*HEADERS=secret",
            "*HEADERS=a=secret%0d%0ab:c",
            "*PROTOCOL=grpc",
            "*COMPRESSION=zstd",
            "*TIMEOUT=10s",
            "OTEL_TRACES_SAMPLER=xray",
            "OTEL_TRACES_SAMPLER_ARG=NaN OTEL_TRACES_SAMPLER=traceidratio",
            "OTEL_BSP_MAX_QUEUE_SIZE=0",
        ] {
            let message = read(Some("http://c"), word).unwrap_err().to_string();
            let name = word.split('=').next().unwrap().replace('*', "OTEL_EXPORTER_OTLP_");
            assert!(message.starts_with(&name) && !message.contains("secret"), "{message}");
        }
    }
}
