//! The account with a CA, which is registered on demand and replaced when the CA has lost it.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use instant_acme::{Account, AccountBuilder, Error, ExternalAccountKey, NewAccount};

use crate::http::HttpsClient;
use crate::order::{self, identifier_of};
use crate::stored::StoredAccount;
use crate::{AcmeError, Authority, Certified, Hooks, RenewalWindow, Request};

/// The bounds for the CA's polling interval that RFC 9773, 4.3.2 suggests.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(60);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(86_400);

/// A client of one CA.
pub struct Client {
    authority: Authority,
    http: HttpsClient,
    account: Option<Account>,
    stored: StoredAccount,
}

impl Client {
    /// Loads the trust store, and opens the stored account. Credentials that are unreadable or
    /// belong to another CA are ignored, so the first order registers a new account.
    ///
    /// # Errors
    /// When the CA is unreachable.
    pub async fn open(authority: Authority, credentials: Option<&str>) -> Result<Self, AcmeError> {
        let http = HttpsClient::new(authority.ca.clone()).await?;
        let is_for_this_ca = |credentials: &&str| {
            let fields = serde_json::from_str::<serde_json::Value>(credentials);
            fields.is_ok_and(|fields| fields["directory"] == authority.directory.as_str())
        };
        let text = credentials.filter(is_for_this_ca).unwrap_or_default();
        let stored = serde_json::from_str(text).unwrap_or_default();
        let mut client = Self { authority, http, account: None, stored };
        if let Ok(credentials) = serde_json::from_str(text) {
            client.account = Some(client.builder().from_credentials(credentials).await?);
        }
        Ok(client)
    }

    /// Orders a certificate. If the CA no longer accepts the account, it registers a new one,
    /// and thereby agrees to the CA's terms. An order that the CA does not complete in time is
    /// stored with the account, and the next call for the same names resumes it.
    ///
    /// # Errors
    /// When the CA is unreachable, or refuses a required name.
    pub async fn certify(
        &mut self,
        request: Request<'_>,
        hooks: &impl Hooks,
    ) -> Result<Certified, AcmeError> {
        if let Some(account) = self.account.clone() {
            match Box::pin(self.order(&account, request, hooks)).await {
                Err(error) if error.is_account_lost() => self.account = None,
                result => return result,
            }
        }
        let account = self.register(hooks).await?;
        let request = Request { replaces: None, ..request };
        self.account = Some(account.clone());
        Box::pin(self.order(&account, request, hooks)).await
    }

    async fn order(
        &mut self,
        account: &Account,
        request: Request<'_>,
        hooks: &impl Hooks,
    ) -> Result<Certified, AcmeError> {
        self.update_contact(account, hooks).await?;
        if let Some(index) = self.stored.pending.iter().position(|it| it.satisfies(request)) {
            let result = order::collect(account, &self.stored.pending[index]).await;
            if result.as_ref().is_err_and(AcmeError::is_temporary) {
                return result;
            }
            self.stored.pending.remove(index);
            self.store(hooks).await?;
            if result.is_ok() {
                return result;
            }
        }
        let pending = order::place(account, request, hooks).await?;
        let result = order::collect(account, &pending).await;
        if result.as_ref().is_err_and(AcmeError::is_temporary) {
            self.stored.add(pending);
            self.store(hooks).await?;
        }
        result
    }

    /// Not every CA supports this, so a refusal does not prevent the order.
    async fn update_contact(
        &mut self,
        account: &Account,
        hooks: &impl Hooks,
    ) -> Result<(), AcmeError> {
        let contact = self.contact();
        if self.stored.email != self.authority.email
            && account.update_contacts(contact.as_deref().as_slice()).await.is_ok()
        {
            self.stored.email.clone_from(&self.authority.email);
            self.store(hooks).await?;
        }
        Ok(())
    }

    fn contact(&self) -> Option<String> {
        self.authority.email.as_ref().map(|email| format!("mailto:{email}"))
    }

    async fn store(&self, hooks: &impl Hooks) -> Result<(), AcmeError> {
        let text = serde_json::to_string(&self.stored).map_err(Error::Json)?;
        hooks.store_account(text).await.map_err(AcmeError::AccountNotStored)
    }

    /// Queries the renewal window for a PEM chain. Returns `None` if the CA offers none, or if
    /// there is no account yet.
    ///
    /// # Errors
    /// When the CA is unreachable, or does not know the certificate.
    pub async fn renewal_window(&self, chain: &str) -> Result<Option<RenewalWindow>, AcmeError> {
        let (Some(account), Some(id)) = (&self.account, identifier_of(chain)) else {
            return Ok(None);
        };
        let (info, poll_after) = match account.renewal_info(&id).await {
            Err(Error::Unsupported(_)) => return Ok(None),
            result => result?,
        };
        let ms = |seconds: i64| u64::try_from(seconds).unwrap_or_default().saturating_mul(1000);
        Ok(Some(RenewalWindow {
            start_ms: ms(info.suggested_window.start.unix_timestamp()),
            end_ms: ms(info.suggested_window.end.unix_timestamp()),
            poll_after: poll_after.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL),
        }))
    }

    async fn register(&mut self, hooks: &impl Hooks) -> Result<Account, AcmeError> {
        let contact = self.contact();
        let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
        let new = NewAccount {
            contact: &contact,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let external = self.authority.external.as_ref().map(external_key).transpose()?;
        let directory = self.authority.directory.clone();
        let (account, credentials) =
            self.builder().create(&new, directory, external.as_ref()).await?;
        self.stored = serde_json::to_value(&credentials)
            .and_then(serde_json::from_value)
            .map_err(Error::Json)?;
        self.stored.email.clone_from(&self.authority.email);
        self.store(hooks).await?;
        Ok(account)
    }

    fn builder(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.http.clone()))
    }
}

fn external_key((id, key): &(String, String)) -> Result<ExternalAccountKey, AcmeError> {
    let key = BASE64_URL_SAFE_NO_PAD.decode(key.trim_end_matches('='));
    Ok(ExternalAccountKey::new(id.clone(), &key.map_err(|_| AcmeError::ExternalKey)?))
}
