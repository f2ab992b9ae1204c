//! Keeps private keys out of certificate chains, which are stored unencrypted.

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The certificates of a PEM text, without keys, other sections and surrounding text.
pub fn only_certificates(pem: &str) -> String {
    let section = |rest: &str| {
        let (body, after) = rest.split_at(rest.find("-----")?);
        after.starts_with(END).then(|| format!("{BEGIN}{body}{END}\n"))
    };
    pem.split(BEGIN).skip(1).filter_map(section).collect()
}

/// Whether a PEM text has a private key in any format.
pub fn has_private_key(pem: &str) -> bool {
    pem.contains("PRIVATE KEY-----")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certificates_remain_wherever_the_key_is() {
        let [leaf, ca] = ["leaf", "ca"].map(|body| format!("{BEGIN}\r\n{body}\r\n{END}\n"));
        for kind in ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "ENCRYPTED PRIVATE KEY"] {
            let key =
                format!("priv: 5e:c2\n-----BEGIN {kind}-----\nsecret\n-----END {kind}-----\n");
            let unfinished = format!("{BEGIN}\ncut off\n{key}{END}\n");
            for parts in [[&key, &leaf, &ca], [&leaf, &key, &ca], [&leaf, &ca, &unfinished]] {
                let pem = parts.map(String::as_str).concat();
                assert!(has_private_key(&pem));
                assert_eq!(only_certificates(&pem), format!("{leaf}{ca}"));
            }
        }
        assert!(!has_private_key(&leaf));
    }
}
