//! The request header `Accept-Encoding` (RFC 9110, 12.5.3).

use crate::Coding;

/// A weight of 1, in thousandths.
const FULL_WEIGHT: u16 = 1000;

/// The weights that a client gives to the known codings, in thousandths.
///
/// A coding must be listed by name. `*` selects none, because an uncompressed response is
/// readable by every client, and `*` does not say which decoders a client has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AcceptEncoding {
    codings: [Option<u16>; Coding::ALL.len()],
    identity: Option<u16>,
}

impl AcceptEncoding {
    /// Parses all `Accept-Encoding` fields among the header fields of a request.
    pub fn of<'a>(fields: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut accepted = Self::default();
        for (name, value) in fields {
            if name.eq_ignore_ascii_case(b"accept-encoding") {
                value.split(|byte| *byte == b',').for_each(|element| accepted.add(element));
            }
        }
        accepted
    }

    fn add(&mut self, element: &[u8]) {
        let mut parts = element.splitn(2, |byte| *byte == b';').map(<[u8]>::trim_ascii);
        let name = parts.next().unwrap_or_default();
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        let slot = match Coding::ALL.into_iter().find(|coding| is(coding.name())) {
            Some(coding) => &mut self.codings[coding as usize],
            None if is("identity") => &mut self.identity,
            None => return,
        };
        // An invalid weight is a refusal, and a refusal overrides a repetition of the name.
        let weight = parts.next().map_or(FULL_WEIGHT, |text| weight(text).unwrap_or(0));
        *slot = Some(slot.map_or(weight, |before| before.min(weight)));
    }

    fn weight(self, coding: Coding) -> u16 {
        self.codings[coding as usize].unwrap_or(0)
    }

    pub fn accepts(self, coding: Coding) -> bool {
        self.weight(coding) > 0
    }

    /// The offered coding with the highest weight, and the first of several with equal weights.
    /// `None` means no compression.
    pub fn choose(self, offered: impl IntoIterator<Item = Coding>) -> Option<Coding> {
        let acceptable = offered.into_iter().filter(|coding| self.accepts(*coding));
        let best = acceptable.min_by_key(|coding| FULL_WEIGHT - self.weight(*coding))?;
        (self.weight(best) >= self.identity.unwrap_or(0)).then_some(best)
    }
}

/// Parses `q=0.5`.
fn weight(parameter: &[u8]) -> Option<u16> {
    let [b'q' | b'Q', b'=', whole @ (b'0' | b'1'), rest @ ..] = parameter else { return None };
    let decimals = if rest.is_empty() { rest } else { rest.strip_prefix(b".")? };
    if decimals.len() > 3 || !decimals.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let digits = std::iter::once(whole).chain(decimals).zip([1000, 100, 10, 1]);
    let weight: u16 = digits.map(|(digit, scale)| u16::from(digit - b'0') * scale).sum();
    (weight <= FULL_WEIGHT).then_some(weight)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_weight_wins_and_the_server_breaks_ties() {
        for (header, expected) in [
            ("", None),
            ("gzip, deflate, br, zstd", Some("br")),
            ("GZIP , zstd", Some("zstd")),
            ("br;q=0.5, gzip;q=0.501", Some("gzip")),
            ("br ; Q=0, gzip;q=1.000", Some("gzip")),
            ("gzip;q=0.000", None),
            ("gzip;q=0, gzip", None),
            ("gzip;q=0.5, identity", None),
            ("gzip;q=0.001, identity;q=0", Some("gzip")),
            ("gzip;q=1.5, br;q=x, zstd;q=0.1234", None),
            ("*", None),
            ("notgzip, deflate", None),
        ] {
            let accepted = AcceptEncoding::of([(&b"Accept-Encoding"[..], header.as_bytes())]);
            assert_eq!(accepted.choose(Coding::ALL).map(Coding::name), expected, "{header}");
        }
    }
}
