//! Passwords and TLS server names for the clients of roles.
//!
//! See `rung_control_plane::bindings` for the credentials that an app has.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::hmac;
use rung_control_plane::state::NodeRecord;
use rung_control_plane::state::sealed::ClusterKey;
use rung_transport::ServerNames;

/// Derives the password for a credential name: 43 characters that need no escaping in a URL.
pub fn password(key: &ClusterKey, credential: &str) -> String {
    let masked = credential.rsplit_once('~').and_then(|(name, mask)| mask_with(key, name, mask));
    masked.unwrap_or_else(|| fingerprint(key, credential))
}

/// What to append to a new credential name, so that it yields an earlier password. The result is
/// that password encrypted with the one-time key of the name, so it need not be secret.
pub fn suffix_for(key: &ClusterKey, credential: &str, password: &str) -> Option<String> {
    Some(format!("~{}", mask_with(key, credential, password)?))
}

fn mask_with(key: &ClusterKey, credential: &str, text: &str) -> Option<String> {
    let mut bytes = <[u8; 32]>::try_from(BASE64_URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
    bytes.iter_mut().zip(derive(key, credential).as_ref()).for_each(|(byte, mask)| *byte ^= mask);
    Some(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

/// A keyed hash of any text, as the password of a name without a suffix is.
pub fn fingerprint(key: &ClusterKey, text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(derive(key, text))
}

fn derive(key: &ClusterKey, credential: &str) -> hmac::Tag {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
    // The label is the same for all roles. Changing it would change every password.
    hmac::sign(&key, format!("database password/{credential}").as_bytes())
}

/// The names by which clients find a node: on it, and from elsewhere.
pub fn server_names(node: &NodeRecord) -> ServerNames {
    let dns = ["localhost".to_owned(), node.name.clone()].into();
    let mut addresses = server_addresses(node.mesh.ip(), node.public);
    addresses.extend(node.addresses.iter().flat_map(|it| [it.advertised, it.local]));
    ServerNames { dns, addresses }
}

pub fn server_addresses(bind: IpAddr, public: IpAddr) -> BTreeSet<IpAddr> {
    [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into(), bind, public].into()
}

/// When a certificate is to be renewed, milliseconds since 1970.
pub fn renewal_ms(signed: u64, not_after: u64, jitter: f64) -> u64 {
    let lifetime = not_after.saturating_sub(signed);
    let early = (lifetime as f64 / 10.0 * jitter) as u64;
    (signed + lifetime / 3 * 2).saturating_sub(early)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_depends_on_the_cluster_and_the_database_and_on_nothing_else() {
        let key = ClusterKey::from_bytes([1; 32]);
        assert_eq!(password(&key, "photos"), password(&key, "photos"));
        assert_ne!(password(&key, "photos"), password(&key, "notes"));
        assert_ne!(password(&key, "photos"), password(&ClusterKey::from_bytes([2; 32]), "photos"));
        assert_eq!(password(&key, "photos").len(), 43);
    }

    #[test]
    fn renewal_comes_before_two_thirds_and_after_half() {
        assert_eq!(renewal_ms(0, 900, 0.0), 600);
        assert_eq!(renewal_ms(0, 900, 1.0), 510);
        assert_eq!(renewal_ms(1000, 1000, 0.5), 1000);
    }
}
