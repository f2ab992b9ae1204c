//! One order, repeated without the optional names that make it fail.

use std::time::{Duration, SystemTime};

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType,
    Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{
    CertificateParams, CertificateSigningRequest, DistinguishedName, KeyPair,
    PKCS_ECDSA_P256_SHA256,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::error::detail;
use crate::stored::PendingOrder;
use crate::{AcmeError, Certified, Hooks, Proof, Request};

/// How long the CA may take to validate, and again to issue.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.3).timeout(Duration::from_secs(90));

/// Waits for the certificate of a finalized order.
pub(crate) async fn collect(
    account: &Account,
    pending: &PendingOrder,
) -> Result<Certified, AcmeError> {
    let chain = account.order(pending.url.clone()).await?.poll_certificate(&POLLING).await?;
    Ok(Certified { chain, key: pending.key.clone(), omitted: pending.omitted.clone() })
}

/// Creates an order, passes its challenges and finalizes it.
pub(crate) async fn place(
    account: &Account,
    request: Request<'_>,
    hooks: &impl Hooks,
) -> Result<PendingOrder, AcmeError> {
    let (mut optional, mut omitted) = (request.optional.to_vec(), Vec::new());
    loop {
        let names = [request.required, &optional].concat();
        let error = match attempt(account, &names, request.replaces, hooks).await {
            Ok((url, key)) => {
                return Ok(PendingOrder { url, key, names, omitted, finalized: SystemTime::now() });
            }
            Err(error) => error,
        };
        let suspects = suspects(&error, request.required, &optional);
        if suspects.is_empty() {
            return Err(error);
        }
        optional.retain(|name| !suspects.contains(name));
        omitted.extend(suspects.into_iter().map(|name| (name, error.to_string())));
    }
}

/// The optional names without which the order may succeed.
pub(crate) fn suspects(error: &AcmeError, required: &[String], optional: &[String]) -> Vec<String> {
    let named_in = |text: &str, names: &[String]| -> Vec<String> {
        let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"*.-_".contains(it));
        let words: Vec<&str> = words.map(|word| word.trim_end_matches('.')).collect();
        names.iter().filter(|name| words.contains(&name.as_str())).cloned().collect()
    };
    match error {
        _ if error.is_account_lost() => Vec::new(),
        AcmeError::Validation { name, .. } | AcmeError::Challenge { name, .. } => {
            named_in(name, optional)
        }
        // A limit on failed validations applies to one name. Any other limit is obeyed.
        AcmeError::RateLimited { detail, .. } if named_in(detail, required).is_empty() => {
            named_in(detail, optional)
        }
        AcmeError::Refused { detail, .. } => match named_in(detail, optional) {
            named if named.is_empty() && named_in(detail, required).is_empty() => optional.to_vec(),
            named => named,
        },
        _ => Vec::new(),
    }
}

/// Returns the order's URL and the certificate's key.
async fn attempt(
    account: &Account,
    names: &[String],
    replaces: Option<&str>,
    hooks: &impl Hooks,
) -> Result<(String, String), AcmeError> {
    let mut order = create(account, names, replaces).await?;
    start_challenges(&mut order, hooks).await?;
    let error = match order.poll_ready(&POLLING).await.map_err(AcmeError::from) {
        Ok(OrderStatus::Ready) => {
            let (key, request) = signing_request(names)
                .map_err(|error| AcmeError::Protocol(format!("cannot create a key: {error}")))?;
            order.finalize_csr(request.der()).await?;
            return Ok((order.url().to_owned(), key));
        }
        Ok(_) => AcmeError::Protocol("the order is invalid".to_owned()),
        Err(error @ (AcmeError::Refused { .. } | AcmeError::Timeout { .. }))
            if error.retry_after().is_zero() =>
        {
            error
        }
        Err(error) => return Err(error),
    };
    Err(failed_validation(&mut order, names).await.unwrap_or(error))
}

/// A new key in PEM, and its CSR. The library's default, P-384, makes TLS handshakes much slower.
fn signing_request(names: &[String]) -> Result<(String, CertificateSigningRequest), rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut parameters = CertificateParams::new(names)?;
    parameters.distinguished_name = DistinguishedName::new();
    Ok((key.serialize_pem(), parameters.serialize_request(&key)?))
}

async fn create(
    account: &Account,
    names: &[String],
    replaces: Option<&str>,
) -> Result<Order, AcmeError> {
    let names: Vec<Identifier> = names.iter().cloned().map(Identifier::Dns).collect();
    if let Some(id) = replaces.and_then(identifier_of) {
        let renewal = NewOrder::new(&names).replaces(id);
        match account.new_order(&renewal).await.map_err(AcmeError::from) {
            // The CA lacks the extension, or the certificate is another account's or was replaced.
            Err(AcmeError::Refused { .. } | AcmeError::Protocol(_)) => {}
            result => return result,
        }
    }
    Ok(account.new_order(&NewOrder::new(&names)).await?)
}

async fn start_challenges(order: &mut Order, hooks: &impl Hooks) -> Result<(), AcmeError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let (name, is_wildcard) = (authorization.identifier().to_string(), authorization.wildcard);
        let (kind, label) = match is_wildcard {
            true => (ChallengeType::Dns01, "DNS-01"),
            false => (ChallengeType::Http01, "HTTP-01"),
        };
        let Some(mut challenge) = authorization.challenge(kind) else {
            let detail = format!("it offers no {label} challenge");
            return Err(AcmeError::Validation { name, detail });
        };
        let answer = match is_wildcard {
            true => challenge.key_authorization().dns_value(),
            false => challenge.key_authorization().as_str().to_owned(),
        };
        let proof = Proof { name: name.clone(), token: challenge.token.clone(), answer };
        hooks.prove(proof).await.map_err(|cause| AcmeError::Challenge { name, cause })?;
        // A previous attempt may have started the same challenge.
        if challenge.status == ChallengeStatus::Pending {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}

/// The first of `names` that the CA rejected, or else the first that it is still validating.
async fn failed_validation(order: &mut Order, names: &[String]) -> Option<AcmeError> {
    let mut failures = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let Ok(state) = authorization.refresh().await else { continue };
        let is_pending = state.status == AuthorizationStatus::Pending;
        let problem = state.challenges.iter().find_map(|challenge| challenge.error.as_ref());
        let detail = match problem {
            _ if state.status == AuthorizationStatus::Valid => continue,
            Some(problem) => detail(problem),
            None if is_pending => "the validation timed out".to_owned(),
            None => "it reports no cause".to_owned(),
        };
        let name = state.identifier().to_string();
        let rank = (is_pending, names.iter().position(|it| *it == name));
        failures.push((rank, AcmeError::Validation { name, detail }));
    }
    failures.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, error)| error)
}

/// The identifier of a chain's first certificate (RFC 9773, 4.1).
pub(crate) fn identifier_of(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    CertificateIdentifier::try_from(&leaf).ok().map(CertificateIdentifier::into_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_has_a_p256_key() {
        let (key, _) = signing_request(&["shop.test".to_owned()]).unwrap();
        assert_eq!(KeyPair::from_pem(&key).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
    }
}
