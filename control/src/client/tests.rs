//! The remote client and the commands that transfer data, against a real admin server.

#[allow(dead_code, reason = "shared with other tests")]
#[path = "../../../node/host/admin/tests/admin/fake_remote.rs"]
mod fake_remote;

use clap::Parser;
use rung_admin::Limits;
use rung_api::endpoints::GetLogin;
use rung_api::{OperatorRole, OperatorToken};
use rung_proto::{Digest, Role};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use self::fake_remote::RemoteNode;
use super::*;
use crate::args::Arguments;
use crate::fake;
use crate::output::{Exit, Format, Screen};
use crate::target::Selection;
use crate::tunnel::Tunnel;

async fn start(role: OperatorRole) -> (TempDir, RemoteNode, OperatorToken) {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10).await;
    let token =
        node.operators.add("ci", role, (role == OperatorRole::Deployer).then_some("photos"));
    (root, node, token)
}

fn select(node: &RemoteNode, token: &OperatorToken) -> Selection {
    Selection::remote(node.address.to_string(), token)
}

fn client(node: &RemoteNode, token: OperatorToken) -> Client {
    select(node, &token).client().unwrap()
}

async fn ctl(selection: &Selection, line: &str) -> Result<Exit, Code> {
    let command = Arguments::parse_from(format!("ctl {line}").split(' ')).command;
    let screen = Screen::new(Format::Name);
    let ran = crate::commands::run_with(&screen, command, selection);
    Box::pin(ran).await.map_err(|trouble| trouble.failure.code)
}

#[test]
fn a_url_has_only_a_host_and_a_port() {
    let token = OperatorToken::random(Digest([1; 32]));
    let parse = |url: &str| Endpoint::new(url, token.clone()).map(|it| it.authority());
    for (url, expected) in [
        ("https://n1.example.org:443/\r\n", "n1.example.org:443"),
        ("n1", "n1:7443"),
        ("10.0.0.1:9", "10.0.0.1:9"),
        ("https://[::1]", "[::1]:7443"),
    ] {
        assert_eq!(parse(url).as_deref(), Ok(expected));
    }
    let text = token.to_string();
    for url in ["", "http://n1", "https://n1/api", "https://a:b@n1", "n1:70000", "n1:", &text] {
        assert!(!parse(url).expect_err(url).to_string().contains(&text));
    }
}

#[tokio::test]
async fn the_token_is_sent_only_to_a_node_of_its_cluster() {
    let (_root, node, token) = start(OperatorRole::Viewer).await;
    let login = async |token| client(&node, token).fetch(GetLogin).await;
    assert_eq!(login(token.clone()).await.unwrap().operator.name, "ci");
    let foreign = OperatorToken { ca_hash: Digest([1; 32]), ..token.clone() };
    assert_eq!(login(foreign).await.unwrap_err().code, Code::WrongCluster);
    node.operators.state().is_sql_port = true;
    assert_eq!(login(token).await.unwrap_err().code, Code::IdentityRefused);
}

#[tokio::test]
async fn a_deployer_deploys_and_a_viewer_learns_why_its_upload_is_refused() {
    let (root, node, token) = start(OperatorRole::Deployer).await;
    let folder = root.path().join("app");
    std::fs::create_dir(&folder).unwrap();
    let manifest = "name = 'photos'\ndomain = 'photos.test'\n[web]\ncommand = './run'";
    std::fs::write(folder.join("rung.toml"), manifest).unwrap();
    // Incompressible, and larger than the buffers of a socket.
    let noise = (0..200_000_u32).flat_map(|number| sha256(&number.to_be_bytes()).0);
    std::fs::write(folder.join("noise"), Vec::from_iter(noise)).unwrap();
    let deploy = format!("deploy {}", folder.display());
    let viewer = select(&node, &node.operators.add("ada", OperatorRole::Viewer, None));
    assert_eq!(ctl(&viewer, &deploy).await, Err(Code::Forbidden));
    let deployer = select(&node, &token);
    for line in [&deploy, "logs photos", "rollback photos"] {
        assert_eq!(ctl(&deployer, line).await, Ok(Exit::Done), "{line}");
    }
    assert!(node.fake.state().bundle.len() > 6_000_000);
    node.operators.state().operators.clear();
    assert_eq!(ctl(&deployer, &deploy).await, Err(Code::TokenInvalid));
}

#[tokio::test]
async fn a_backup_is_downloaded_and_uploaded_and_leaves_nothing_on_the_node() {
    let (root, node, token) = start(OperatorRole::Admin).await;
    let (client, file) = (select(&node, &token), root.path().join("photos.db"));
    let backup = format!("db backup photos --to {}", file.display());
    assert_eq!(ctl(&client, &backup).await, Ok(Exit::Done));
    assert!(std::fs::read(&file).unwrap() == fake::dump());
    assert_eq!(ctl(&client, &backup).await, Err(Code::AlreadyExists));
    let restore = format!("db restore photos {} --replace", file.display());
    assert_eq!(ctl(&client, &restore).await, Ok(Exit::Done));
    std::fs::write(&file, "something else").unwrap();
    assert_eq!(ctl(&client, &restore).await, Err(Code::Usage));
    assert_eq!(std::fs::read_dir(root.path().join("uploads")).unwrap().count(), 0);
    for line in ["db restore new --archive /mnt --replace", "db archive photos --to /mnt", "ui"] {
        assert_eq!(ctl(&client, line).await, Err(Code::Forbidden), "{line}");
    }
    assert!(node.fake.state().changes.is_empty());
}

#[tokio::test]
async fn a_tunnel_forwards_bytes_until_its_token_is_revoked() {
    let (_root, node, token) = start(OperatorRole::Deployer).await;
    let database = TcpListener::bind("127.0.0.1:0").await.unwrap();
    node.operators.state().tunnel_target = Some(database.local_addr().unwrap());
    let tunnel = Tunnel::open(&client(&node, token), Role::Db, "photos", 0).await.unwrap();
    let address = tunnel.address;
    let program = async {
        let mut local = TcpStream::connect(address).await.unwrap();
        local.write_u8(1).await.unwrap();
        let (mut server, _) = database.accept().await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 1);
        server.write_u8(2).await.unwrap();
        assert_eq!(local.read_u8().await.unwrap(), 2);
        node.operators.state().operators.clear();
        assert!(local.read_u8().await.is_err() && server.read_u8().await.is_err());
        TcpStream::connect(address).await.unwrap()
    };
    let both = async { tokio::join!(tunnel.serve(), program) };
    let (failure, _) = tokio::time::timeout(CHANGE, Box::pin(both)).await.unwrap();
    assert_eq!(failure.code, Code::TokenInvalid);
}
