//! Markers are stored as series without values, so that they last as long as the metrics.

use rung_api::Marker;

use crate::catalog::MARKER;
use crate::key;

const MAX_MESSAGE_CHARS: usize = 200;

/// The marker as it is stored, so that it equals its stored copies.
pub fn shortened(marker: &Marker) -> Marker {
    Marker { message: marker.message.chars().take(MAX_MESSAGE_CHARS).collect(), ..marker.clone() }
}

pub fn to_key(marker: &Marker) -> String {
    let Marker { at_ms, kind, app, node, message } = shortened(marker);
    let labels = [
        ("at", Some(at_ms.to_string())),
        ("kind", Some(kind)),
        ("app", app),
        ("node", node),
        ("message", Some(message)),
    ];
    key::new(MARKER, labels.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?))))
}

pub fn from_key(key: &str) -> Option<Marker> {
    let label = |name| key::label(key, name).map(str::to_owned);
    Some(Marker {
        at_ms: key::label(key, "at")?.parse().ok()?,
        kind: label("kind")?,
        app: label("app"),
        node: label("node"),
        message: label("message")?,
    })
}
