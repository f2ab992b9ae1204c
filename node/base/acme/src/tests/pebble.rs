//! Real orders. `pebble-challtestsrv` resolves every name to loopback and serves the challenges.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::json;

use super::{authority, names};
use crate::{AcmeError, Authority, Cause, Certified, Client, Hooks, Proof, Request};

struct Process(Child);

impl Process {
    fn start(command: &mut Command, ports: &[u16]) -> Self {
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let process = Self(child.expect("pebble: apt-get install pebble"));
        let deadline = Instant::now() + Duration::from_secs(30);
        while !ports.iter().all(|port| TcpStream::connect(("127.0.0.1", *port)).is_ok()) {
            assert!(Instant::now() < deadline, "{command:?} does not listen");
            std::thread::sleep(Duration::from_millis(20));
        }
        process
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Pebble {
    authority: Authority,
    command: Command,
    port: u16,
    /// The port on which challenges are added.
    management: u16,
    accounts: Mutex<Vec<String>>,
    ca: Option<Process>,
    _challenges: Process,
    _directory: tempfile::TempDir,
}

impl Pebble {
    fn start() -> Self {
        let listeners = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [port, http, dns, management] = listeners.map(|it| it.local_addr().unwrap().port());
        let at = |port| format!("127.0.0.1:{port}");
        let mut challenges = Command::new("pebble-challtestsrv");
        challenges.args(["-https01=", "-tlsalpn01=", "-defaultIPv6=", "-http01", &at(http)]);
        challenges.args(["-dns01", &at(dns), "-management", &at(management)]);
        let directory = tempfile::tempdir().unwrap();
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let config = json!({ "pebble": {
            "listenAddress": at(port), "certificate": "crt", "privateKey": "key",
            "httpPort": http, "tlsPort": 1, "domainBlocklist": ["blocked.test"],
        }});
        fs::write(directory.path().join("config"), config.to_string()).unwrap();
        fs::write(directory.path().join("crt"), own.cert.pem()).unwrap();
        fs::write(directory.path().join("key"), own.signing_key.serialize_pem()).unwrap();
        let mut command = Command::new("pebble");
        command.current_dir(&directory).args(["-config", "config", "-dnsserver", &at(dns)]);
        command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
        Self {
            authority: authority(port, &own.cert.pem()),
            _challenges: Process::start(&mut challenges, &[http, dns, management]),
            ca: Some(Process::start(&mut command, &[port])),
            accounts: Mutex::default(),
            _directory: directory,
            command,
            port,
            management,
        }
    }

    /// It forgets all accounts.
    fn restart(&mut self) {
        self.ca = None;
        self.ca = Some(Process::start(&mut self.command, &[self.port]));
    }

    /// Orders with the newest stored account.
    async fn order(&self, required: &str, optional: &str) -> Result<Certified, AcmeError> {
        let credentials = self.accounts.lock().unwrap().last().cloned();
        let mut client = Client::open(self.authority.clone(), credentials.as_deref()).await?;
        let (required, optional) = (&names(required), &names(optional));
        client.certify(Request { required, optional, replaces: None }, self).await
    }
}

impl Hooks for Pebble {
    async fn prove(&self, Proof { name, token, answer }: Proof) -> Result<(), Cause> {
        let (path, body) = match name.split_once('.').unwrap() {
            ("elsewhere", _) => return Ok(()),
            ("down", _) => return Err("no server".into()),
            ("*", zone) => {
                ("set-txt", json!({ "host": format!("_acme-challenge.{zone}."), "value": answer }))
            }
            _ => ("add-http01", json!({ "token": token, "content": answer })),
        };
        let (body, mut stream) =
            (body.to_string(), TcpStream::connect(("127.0.0.1", self.management))?);
        write!(stream, "POST /{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
        stream.read_to_end(&mut Vec::new())?;
        Ok(())
    }

    async fn store_account(&self, credentials: String) -> Result<(), Cause> {
        self.accounts.lock().unwrap().push(credentials);
        Ok(())
    }
}

fn names_in(certified: &Certified) -> String {
    let keyed = rung_certificate::read(&[certified.chain.as_bytes(), certified.key.as_bytes()]);
    let mut names = keyed.unwrap().names;
    names.sort();
    names.join(" ")
}

#[tokio::test]
async fn optional_names_are_included_unless_they_fail() {
    let pebble = Pebble::start();
    let all = pebble.order("shop.test", "www.shop.test cdn.shop.test").await.unwrap();
    assert_eq!(names_in(&all), "cdn.shop.test shop.test www.shop.test");
    assert!(all.omitted.is_empty());
    assert_eq!(names_in(&pebble.order("*.shop.test", "").await.unwrap()), "*.shop.test");

    let optional = "elsewhere.shop.test www.shop.test down.shop.test blocked.test";
    let some = pebble.order("a.shop.test", optional).await.unwrap();
    assert_eq!(names_in(&some), "a.shop.test www.shop.test");
    let omitted: Vec<&str> = some.omitted.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(omitted, ["blocked.test", "down.shop.test", "elsewhere.shop.test"]);

    let error = pebble.order("elsewhere.blog.test", "www.blog.test").await.unwrap_err();
    assert!(error.to_string().contains("could not validate elsewhere.blog.test"), "{error}");
    assert_eq!(pebble.accounts.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn a_lost_account_is_replaced() {
    let mut pebble = Pebble::start();
    let first = pebble.order("shop.test", "").await.unwrap();
    pebble.restart();
    assert_eq!(
        names_in(&pebble.order("shop.test", "www.shop.test").await.unwrap()),
        "shop.test www.shop.test"
    );
    assert_eq!(pebble.accounts.lock().unwrap().len(), 2);

    // The CA knows neither the account nor the certificate that is renewed.
    let lost = pebble.accounts.lock().unwrap()[0].clone();
    let mut client = Client::open(pebble.authority.clone(), Some(&lost)).await.unwrap();
    let required = &names("shop.test");
    let request = Request { required, optional: &[], replaces: Some(&first.chain) };
    assert_eq!(names_in(&client.certify(request, &pebble).await.unwrap()), "shop.test");
    assert_eq!(pebble.accounts.lock().unwrap().len(), 3);

    pebble.accounts.lock().unwrap().push("damaged".to_owned());
    pebble.order("shop.test", "").await.unwrap();
}
