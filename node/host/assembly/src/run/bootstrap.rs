//! How a node gets its identity: it creates a cluster or joins one, and renews
//! its certificate.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use rung_control_plane::Command;
use rung_control_plane::state::sealed::ClusterKey;
use rung_control_plane::state::secrets::CA_PURPOSE;
use rung_control_plane::state::{ClusterRecord, NodeRecord};
use rung_host::Addresses;
use rung_host::cluster::protocol::{Contact, JoinRequest, Joiner, Welcome};
use rung_host::leader::requests::hash;
use rung_host::machine::clock::now_ms;
use rung_host::machine::data_dir::{DataDir, NodeFile, disk_failure};
use rung_host::machine::settings::{Settings, parse_pins};
use rung_proto::format::FORMAT;
use rung_proto::{ClusterId, Code, Failure, Incarnation, NodeId, encoding};
use rung_transport::{
    CertificateAuthority, IdentityError, JoinError, JoinToken, KeyPair, NodeIdentity, join_request,
};
use tokio::time::{Instant, sleep};

const IDENTITY_DIR: &str = "identity";
/// Where the contacts of earlier starts are kept.
pub(crate) const CONTACTS_FILE: &str = "control/contacts";
/// How long a seed that does not answer is asked again.
const JOIN_PATIENCE: Duration = Duration::from_secs(60);
const JOIN_DEADLINE: Duration = Duration::from_secs(20);
const JOIN_PAUSE: Duration = Duration::from_millis(300);
/// How long a seed may take to replace its certificate after its clock was corrected.
const CLOCK_GRACE: Duration = Duration::from_secs(2);

/// How a node is to be started.
#[derive(Clone, Debug)]
pub struct Start {
    pub settings: Settings,
    /// The seed by which a new node joins a cluster; without one it creates its own.
    pub join: Option<String>,
    /// A file with the token for it.
    pub token_file: Option<PathBuf>,
    /// How long certificates are valid that this node signs.
    pub certificate_lifetime: Duration,
    /// How long processes of apps stay that are not needed, where the cluster chooses their
    /// number.
    pub scale_down_after: Duration,
    /// Whether faults may be made on it on purpose.
    pub simulate_links: bool,
}

/// What a node begins with.
pub struct Beginning {
    pub node: NodeId,
    pub settings: Settings,
    pub identity: NodeIdentity,
    /// Nodes known from the welcome.
    pub contacts: Vec<Contact>,
    /// What the first node proposes when it has made the control group.
    pub creation: Option<Creation>,
}

pub struct Creation {
    pub command: Command,
    pub key: ClusterKey,
}

fn identity_failure(error: &IdentityError) -> Failure {
    Failure::new(Code::IdentityRefused, "the node's identity cannot be used").because(error)
}

/// Finds out who this node is, creating or joining a cluster if it is nobody yet.
///
/// # Errors
/// Everything that keeps a node from starting, each with what to do.
pub async fn begin(start: &Start, data: &DataDir) -> Result<Beginning, Failure> {
    let known = data.node_file()?;
    let settings = start.settings.clone();
    if let Some(file) = known.as_ref().filter(|file| file.joined) {
        let identity = load_identity(data)?;
        let renamed = NodeFile { settings: settings.clone(), ..file.clone() };
        data.write_json("node.json", &renamed)?;
        return Ok(Beginning {
            node: file.node,
            settings,
            identity,
            contacts: Vec::new(),
            creation: None,
        });
    }
    match &start.join {
        None => create(start, data, settings, known),
        Some(seed) => join(start, data, settings, seed, known).await,
    }
}

pub(super) fn load_identity(data: &DataDir) -> Result<NodeIdentity, Failure> {
    NodeIdentity::load(&data.join(IDENTITY_DIR)).map_err(|error| {
        Failure::new(Code::DataCorrupt, "the node's identity cannot be read")
            .because(error)
            .next("restore the data directory, or remove it and join as a new node")
    })
}

/// Records that the node belongs to its cluster.
///
/// # Errors
/// When the disk fails.
pub fn finish(data: &DataDir, beginning: &Beginning) -> Result<(), Failure> {
    let settings = beginning.settings.clone();
    let file = NodeFile { node: beginning.node, settings, joined: true, joining: None };
    if !beginning.contacts.is_empty() {
        // A start that fails after this one must still know whom to speak to.
        data.write_private(CONTACTS_FILE, &encoding::encode(&beginning.contacts))?;
    }
    data.write_json("node.json", &file)
}

/// Removes what an interrupted start left: it has promised nothing to anybody.
/// What has lost its `node.json` may have, and is left alone.
fn clear_interrupted(data: &DataDir, known: Option<&NodeFile>) -> Result<(), Failure> {
    const LEFTOVERS: [&str; 5] = ["wal", "groups", IDENTITY_DIR, "secrets", "control"];
    let there = LEFTOVERS.into_iter().find(|name| data.join(name).exists());
    match (known, there) {
        (None, Some(name)) => Err(Failure::new(
            Code::DataCorrupt,
            format!("node.json is missing from {}", data.path().display()),
        )
        .because(format!("the directory still contains {name}"))
        .next("restore node.json, or start with an empty directory as a new node")),
        _ => LEFTOVERS.into_iter().try_for_each(|name| remove_dir(&data.join(name))),
    }
}

fn create(
    start: &Start,
    data: &DataDir,
    settings: Settings,
    known: Option<NodeFile>,
) -> Result<Beginning, Failure> {
    if let Some(seed) = known.as_ref().and_then(|file| file.joining.as_ref()) {
        return Err(Failure::new(Code::Config, "this node has not finished joining a cluster")
            .because(format!("its seed was {seed}"))
            .next("start it again with --join and --token-file, or with an empty --data"));
    }
    clear_interrupted(data, known.as_ref())?;
    let (cluster, node) = (ClusterId::random(), NodeId::random());
    // First, or the next start would take an interrupted one for a node that has lost this file.
    data.write_json(
        "node.json",
        &NodeFile { node, settings: settings.clone(), joined: false, joining: None },
    )?;
    let failed = |error: IdentityError| identity_failure(&error);
    let authority = CertificateAuthority::create(cluster).map_err(failed)?;
    let keys = KeyPair::load_or_create(&data.make_private_dir(IDENTITY_DIR)?).map_err(failed)?;
    let now = now_ms();
    let lifetime = start.certificate_lifetime;
    let csr = keys.to_csr().map_err(failed)?;
    let certificate = authority.sign(&csr, node, &settings.dc, lifetime, now).map_err(failed)?;
    let identity = NodeIdentity::new(&keys, certificate, authority.certificate_der().to_vec())
        .map_err(failed)?;
    identity.store(&data.join(IDENTITY_DIR)).map_err(failed)?;
    let key = ClusterKey::generate();
    let addresses = Addresses::of(&settings);
    let first = NodeRecord {
        id: node,
        name: settings.name.clone(),
        dc: settings.dc.clone(),
        mesh: addresses.mesh,
        admin: addresses.admin,
        public: addresses.public,
        addresses: addresses.recorded,
        pins: parse_pins(&settings.roles)?,
        cordoned: false,
        draining: false,
        incarnation: Incarnation(0),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        joined: 0,
    };
    let command = Command::CreateCluster {
        cluster: ClusterRecord {
            name: settings.cluster.clone(),
            id: cluster,
            created_ms: now,
            ca_certificate: authority.certificate_der().to_vec(),
        },
        first: Box::new(first),
        key: hash(&keys.public_key()),
        ca_key: key.seal(CA_PURPOSE, &authority.to_secret_bytes()),
        format: FORMAT,
    };
    let creation = Some(Creation { command, key });
    Ok(Beginning { node, settings, identity, contacts: Vec::new(), creation })
}

fn remove_dir(path: &Path) -> Result<(), Failure> {
    match fs::remove_dir_all(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => {
            Err(disk_failure("removing files left by an interrupted start", path, &error))
        }
    }
}

fn read_token(start: &Start) -> Result<JoinToken, Failure> {
    let path = start
        .token_file
        .as_ref()
        .ok_or_else(|| Failure::new(Code::Usage, "a new node needs --token-file with --join"))?;
    let bytes = fs::read(path).map_err(|error| {
        Failure::new(Code::Config, "the token file cannot be read")
            .because(format!("{}: {error}", path.display()))
            .next("write the output of `ctl token create` to the file")
    })?;
    // What is no text is no token either, and is refused as such.
    String::from_utf8_lossy(&bytes).trim().parse().map_err(|error| {
        Failure::new(Code::TokenInvalid, "the token file contains no join token")
            .because(error)
            .next("write the output of `ctl token create` to the file")
    })
}

async fn join(
    start: &Start,
    data: &DataDir,
    settings: Settings,
    seed: &str,
    known: Option<NodeFile>,
) -> Result<Beginning, Failure> {
    let token = read_token(start)?;
    // The same id and key in every attempt, so that an answer that was lost is
    // given again.
    let earlier = known.as_ref().filter(|file| file.joining.is_some());
    let node = match earlier {
        Some(file) => file.node,
        None => {
            clear_interrupted(data, known.as_ref())?;
            NodeId::random()
        }
    };
    let joining = Some(seed.to_owned());
    data.write_json(
        "node.json",
        &NodeFile { node, settings: settings.clone(), joined: false, joining },
    )?;
    let keys = KeyPair::load_or_create(&data.make_private_dir(IDENTITY_DIR)?)
        .map_err(|error| identity_failure(&error))?;
    let csr = keys.to_csr().map_err(|error| identity_failure(&error))?;
    let addresses = Addresses::of(&settings);
    let joiner = Joiner {
        secret: token.secret.to_vec(),
        csr,
        node,
        name: settings.name.clone(),
        dc: settings.dc.clone(),
        mesh: addresses.mesh,
        admin: addresses.admin,
        public: addresses.public,
        addresses: addresses.recorded,
        pins: parse_pins(&settings.roles)?,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        format: FORMAT,
        now_ms: now_ms(),
    };
    let welcome = ask_seed(seed, &token, joiner).await?;
    let identity = accept(&welcome, &keys, data)?;
    Ok(Beginning {
        node: welcome.node,
        settings: Settings { cluster: welcome.cluster_name, ..settings },
        identity,
        contacts: welcome.peers,
        creation: None,
    })
}

/// Takes a signed certificate into use and stores it.
///
/// # Errors
/// When it is not for this key, or the disk fails.
pub fn accept(welcome: &Welcome, keys: &KeyPair, data: &DataDir) -> Result<NodeIdentity, Failure> {
    let identity =
        NodeIdentity::new(keys, welcome.certificate.clone(), welcome.ca_certificate.clone())
            .map_err(|error| identity_failure(&error))?;
    let stored = rung_sched::blocking(|| identity.store(&data.join(IDENTITY_DIR)));
    stored.map_err(|error| identity_failure(&error))?;
    Ok(identity)
}

async fn ask_seed(seed: &str, token: &JoinToken, mut joiner: Joiner) -> Result<Welcome, Failure> {
    let give_up = Instant::now() + JOIN_PATIENCE;
    let mut clock_deadline = None;
    let mut said = false;
    loop {
        joiner.now_ms = now_ms();
        let request = JoinRequest::Join(Box::new(joiner.clone()));
        let failure = match send(seed, token.ca_hash, &request).await {
            Ok(welcome) => return Ok(welcome),
            Err((failure, true)) if Instant::now() < give_up => failure,
            Err((failure, _))
                if failure.code == Code::ClockSkew
                    && Instant::now()
                        < *clock_deadline.get_or_insert(Instant::now() + CLOCK_GRACE) =>
            {
                failure
            }
            Err((failure, _)) => return Err(failure),
        };
        if !said {
            tracing::info!(%failure, "the seed is not responding yet");
            said = true;
        }
        sleep(JOIN_PAUSE).await;
    }
}

/// Asks a seed once. The flag says whether asking again may help.
///
/// # Errors
/// What the seed answered, or why it did not.
pub async fn send(
    seed: &str,
    ca_hash: [u8; 32],
    request: &JoinRequest,
) -> Result<Welcome, (Failure, bool)> {
    let unreachable = |why: String| {
        Failure::new(Code::Unreachable, format!("the seed {seed} cannot be reached"))
            .because(why)
            .next("check --join and that the seed node is running")
    };
    let address =
        tokio::net::lookup_host(seed).await.ok().and_then(|mut found| found.next()).ok_or_else(
            || (unreachable("the address cannot be resolved; specify HOST:PORT".to_owned()), false),
        )?;
    let body = Bytes::from(encoding::encode(request));
    let answer =
        join_request(address, ca_hash, body, JOIN_DEADLINE).await.map_err(|error| match error {
            JoinError::Refused(failure) => {
                let again = matches!(
                    failure.code,
                    Code::NoQuorum | Code::Unreachable | Code::OutcomeUnknown | Code::Overloaded
                );
                (failure, again)
            }
            JoinError::Unreachable(why) => (unreachable(why), true),
            error @ JoinError::NoAnswer(_) => (unreachable(error.to_string()), true),
            JoinError::Clock(why) => (
                Failure::new(Code::ClockSkew, "a certificate is not valid at this machine's time")
                    .because(why)
                    .next(
                        "set the clocks on this machine and the seed, for example with chrony, \
                         then join again",
                    ),
                false,
            ),
            JoinError::WrongCluster(why) => (
                Failure::new(
                    Code::WrongCluster,
                    "the seed and the token belong to different clusters",
                )
                .because(why)
                .next("use a token from that cluster, or the right seed"),
                false,
            ),
            error @ JoinError::TooLarge { .. } => (
                Failure::new(Code::Internal, "the join request is too large").because(error),
                false,
            ),
        })?;
    encoding::decode(&answer).map_err(|error| {
        let failure = Failure::new(Code::Internal, "the seed's response cannot be decoded");
        (failure.because(error), false)
    })
}

/// Whom earlier starts knew; nobody when the file is not there or damaged.
pub(crate) fn stored_contacts(data: &DataDir) -> Vec<Contact> {
    let stored = std::fs::read(data.join(CONTACTS_FILE)).ok();
    stored.and_then(|bytes| encoding::decode(&bytes).ok()).unwrap_or_default()
}
