//! Masks known secrets in the output of apps.
//!
//! Output often has only a part of a secret: lines are truncated, keys span several lines, and
//! programs escape some characters. So every sufficiently long fragment is masked.

use std::collections::HashSet;
use std::fmt;

/// Shorter values, such as `true` or `8080`, would mask ordinary text.
const MIN_SECRET_BYTES: usize = 6;
const FRAGMENT_BYTES: usize = 12;
const REPLACEMENT: &str = "[masked]";

#[derive(Default)]
pub struct SecretMask {
    fragments: HashSet<[u8; FRAGMENT_BYTES]>,
    /// The secrets that are shorter than a fragment.
    short: HashSet<String>,
}

impl SecretMask {
    /// Adds a secret, and also its password if it is a URL.
    pub fn add(&mut self, secret: &str) {
        let login = secret.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
        let password = login.and_then(|(login, _)| login.split_once(':')).map(|(_, it)| it);
        for part in secret.lines().chain(password).map(str::trim) {
            self.fragments.extend(fragments(part));
            if (MIN_SECRET_BYTES..FRAGMENT_BYTES).contains(&part.len()) {
                self.short.insert(part.to_owned());
            }
        }
    }

    pub fn apply(&self, text: &str) -> String {
        let mut is_secret = vec![false; text.len()];
        for (at, _) in fragments(text).enumerate().filter(|(_, it)| self.fragments.contains(*it)) {
            is_secret[at..at + FRAGMENT_BYTES].fill(true);
        }
        for (at, found) in self.short.iter().flat_map(|secret| text.match_indices(secret.as_str()))
        {
            is_secret[at..at + found.len()].fill(true);
        }
        let (mut masked, mut follows_secret) = (String::with_capacity(text.len()), false);
        for (at, character) in text.char_indices() {
            if !is_secret[at] {
                masked.push(character);
            } else if !follows_secret {
                masked.push_str(REPLACEMENT);
            }
            follows_secret = is_secret[at];
        }
        masked
    }
}

fn fragments(text: &str) -> impl Iterator<Item = &[u8; FRAGMENT_BYTES]> {
    text.as_bytes().windows(FRAGMENT_BYTES).filter_map(<[u8]>::first_chunk)
}

impl fmt::Debug for SecretMask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretMask").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_and_partial_secrets_are_masked() {
        let mut mask = SecretMask::default();
        let key = "first-line-of-a-key\nlast==";
        for secret in ["sk-0123456789abcdef", "smtp://ada:pässword@mail.test", key, "true", ""] {
            mask.add(secret);
        }
        for (text, expected) in [
            ("bad key 'sk-0123456789abcdef'", "bad key '[masked]'"),
            ("truncated: sk-0123456789a", "truncated: [masked]"),
            ("é pässword é pässword", "é [masked] é [masked]"),
            (r"first-line-of-a-key\nlast==", r"[masked]\n[masked]"),
            ("true for sk-0", "true for sk-0"),
        ] {
            assert_eq!(mask.apply(text), expected);
        }
    }
}
