//! Exports selected `tracing` spans, each as a trace of its own.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, filter_fn};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use crate::exporter::Exporter;
use crate::protobuf::Value;
use crate::span::Span;

/// The crate and name of a `tracing` span, and the name under which it is exported.
pub type SpanName = (&'static str, &'static str, &'static str);

/// A layer that exports the listed spans once `exporter` is set. It enables no other callsite.
pub fn layer<S>(
    names: &'static [SpanName],
    exporter: &'static OnceLock<Arc<Exporter>>,
) -> impl Layer<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let filter = filter_fn(move |metadata| exported_name(names, metadata).is_some());
    SpanLayer { names, exporter }.with_filter(filter.with_max_level_hint(LevelFilter::INFO))
}

fn exported_name(names: &[SpanName], metadata: &Metadata<'_>) -> Option<&'static str> {
    let of_crate = metadata.is_span().then(|| metadata.target().split("::").next())??;
    let found = names.iter().find(|it| it.1 == metadata.name() && it.0 == of_crate);
    found.map(|(_, _, exported)| *exported)
}

struct SpanLayer {
    names: &'static [SpanName],
    exporter: &'static OnceLock<Arc<Exporter>>,
}

struct Started {
    at: SystemTime,
    instant: Instant,
    fields: Vec<(String, String)>,
}

impl Visit for Started {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.fields.push((format!("rung.{}", field.name()), value.to_owned()));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for SpanLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = self.exporter.get().and_then(|_| context.span(id)) else { return };
        let mut started =
            Started { at: SystemTime::now(), instant: Instant::now(), fields: Vec::new() };
        attributes.record(&mut started);
        span.extensions_mut().insert(started);
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let (Some(exporter), Some(span)) = (self.exporter.get(), context.span(&id)) else { return };
        let started = span.extensions_mut().remove::<Started>();
        let (Some(started), Some(name)) = (started, exported_name(self.names, span.metadata()))
        else {
            return;
        };
        let fields = started.fields.iter();
        let attributes: Vec<_> =
            fields.map(|(key, value)| (&**key, Value::String(value))).collect();
        let operation = Span::operation(name, started.at, started.instant.elapsed());
        exporter.record(&Span { attributes: &attributes, ..operation });
    }
}
