//! The operators and the CA of a fake cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rung_admin::{AdminServer, Answer, Limits, RemoteBackend, RemoteConfig};
use rung_api::{Grant, Operator, OperatorRole, OperatorToken};
use rung_proto::{Code, Digest, Failure, InstanceId, OperationId, Role};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::fake::{Fake, serve};

/// The only secret of every app.
pub const SECRET: &str = "hunter2";

pub struct FakeOperators {
    pub ca: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
    state: Mutex<OperatorState>,
}

#[derive(Default)]
pub struct OperatorState {
    pub operators: Vec<Operator>,
    pub audit: Vec<String>,
    /// Refuses all tokens, as a node without contact to the control group does.
    pub is_cut_off: bool,
    /// Presents a certificate like that of a SQL port.
    pub is_sql_port: bool,
    pub tunnel_target: Option<SocketAddr>,
}

fn sha256(bytes: &[u8]) -> Digest {
    Digest(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().try_into().unwrap())
}

impl FakeOperators {
    fn new() -> Arc<Self> {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.distinguished_name.push(DnType::CommonName, "CA");
        let ca = params.self_signed(&key).unwrap().der().clone();
        Arc::new(Self { ca, issuer: Issuer::new(params, key), state: Mutex::default() })
    }

    pub fn state(&self) -> MutexGuard<'_, OperatorState> {
        self.state.lock().unwrap()
    }

    pub fn add(&self, name: &str, role: OperatorRole, app: Option<&str>) -> OperatorToken {
        let token = OperatorToken::random(sha256(&self.ca));
        let apps = app.into_iter().map(str::to_owned).collect();
        self.state().operators.push(Operator {
            name: name.to_owned(),
            grant: Grant {
                role,
                apps,
                domains: [].into(),
                any_domain: false,
                logs: [].into(),
                require_sandbox: false,
            },
            token_hash: sha256(&token.secret),
            created_ms: 0,
            created_by: "root".to_owned(),
            expires_ms: None,
        });
        token
    }
}

impl RemoteBackend for FakeOperators {
    fn certificate(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let mut params = CertificateParams::new(["node".to_owned()]).unwrap();
        let is_sql_port = self.state().is_sql_port;
        params.extended_key_usages =
            if is_sql_port { vec![ServerAuth] } else { vec![ServerAuth, ClientAuth] };
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().der().clone();
        (vec![certificate, self.ca.clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
    }

    fn authenticate(&self, token_hash: Digest) -> Result<Operator, Failure> {
        let state = self.state();
        if state.is_cut_off {
            return Err(Failure::new(Code::Unreachable, "cut off"));
        }
        let found = state.operators.iter().find(|operator| operator.token_hash == token_hash);
        found.cloned().ok_or_else(|| Failure::new(Code::TokenInvalid, "unknown token"))
    }

    fn record_access(&self, _: Digest, action: String) -> Answer<'_, ()> {
        self.state().audit.push(action);
        Box::pin(async { Ok(()) })
    }

    fn cluster_name(&self) -> String {
        "shop".to_owned()
    }

    fn app_of_run(&self, _: InstanceId) -> Option<String> {
        Some("photos".to_owned())
    }

    fn is_sandboxed(&self, _: InstanceId) -> bool {
        false
    }

    fn app_of_operation(&self, _: OperationId) -> Option<String> {
        None
    }

    fn mask_secrets<'a>(&'a self, _: &'a str, output: &'a str) -> Answer<'a, String> {
        Box::pin(async move { Ok(output.replace(SECRET, "[masked]")) })
    }

    fn client_address(&self, _: Role) -> Option<SocketAddr> {
        self.state().tunnel_target
    }
}

/// A server with an operator port on a free loopback port.
pub struct RemoteNode {
    pub fake: Arc<Fake>,
    pub operators: Arc<FakeOperators>,
    pub address: SocketAddr,
    pub server: AdminServer,
}

impl RemoteNode {
    pub async fn start(directory: &Path, limits: Limits, max_failures: u32) -> Self {
        let (fake, operators) = (Fake::new(), FakeOperators::new());
        let mut server = serve(directory, &fake, limits).await;
        let config = RemoteConfig { address: "127.0.0.1:0".parse().unwrap(), max_failures };
        let address = server.listen_remote(config, operators.clone()).unwrap();
        Self { fake, operators, address, server }
    }
}
