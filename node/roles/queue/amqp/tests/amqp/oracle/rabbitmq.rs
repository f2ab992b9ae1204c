//! A private RabbitMQ server on the loopback address.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::cluster::{PASSWORD, until};

/// Debian's script without the wrapper that switches to the system's `rabbitmq` user.
const SERVER: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
const START_TIMEOUT: Duration = Duration::from_secs(300);

pub struct RabbitMq {
    pub address: SocketAddr,
    _server: Process,
    _epmd: Process,
    _dir: tempfile::TempDir,
}

/// Kills its process when dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl RabbitMq {
    pub fn start() -> Self {
        assert!(
            Path::new(SERVER).exists(),
            "this test compares Rung with RabbitMQ, but {SERVER} is missing; \
             install Debian's package rabbitmq-server"
        );
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [address, epmd_address, distribution] = listeners.map(|it| it.local_addr().unwrap());

        let epmd_port = epmd_address.port().to_string();
        let epmd = Command::new("epmd")
            .args(["-address", "127.0.0.1", "-port", &epmd_port])
            .stderr(Stdio::null())
            .spawn();
        let epmd = Process(epmd.expect("epmd is installed with rabbitmq-server"));
        until("epmd listens", || TcpStream::connect(epmd_address).is_ok());

        let config = format!(
            "listeners.tcp.1 = {address}\ndefault_user = app\ndefault_pass = {PASSWORD}\n\
             log.console = true\nlog.console.level = critical\nlog.file = false\n"
        );
        std::fs::write(path("rabbitmq.conf"), config).unwrap();
        std::fs::write(path("enabled_plugins"), "[].").unwrap();
        let output = std::fs::File::create(path("output")).unwrap();
        let erlang_arguments = "+S 1:1 +SDcpu 1:1 +sbwt none +sbwtdcpu none +sbwtdio none -noinput \
             -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}";
        let server = Command::new(SERVER)
            .current_dir(dir.path())
            .env("HOME", dir.path())
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", epmd_port)
            // Makes the script replace itself with the Erlang VM, so that killing it suffices.
            .env("RABBITMQ_ALLOW_INPUT", "true")
            .env("RABBITMQ_NODENAME", "oracle@localhost")
            .env("RABBITMQ_DIST_PORT", distribution.port().to_string())
            .env("RABBITMQ_SERVER_ERL_ARGS", erlang_arguments)
            .env("RABBITMQ_CONF_ENV_FILE", path("rabbitmq-env.conf"))
            .env("RABBITMQ_CONFIG_FILE", path("rabbitmq.conf"))
            .env("RABBITMQ_ADVANCED_CONFIG_FILE", path("advanced.config"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", path("enabled_plugins"))
            .env("RABBITMQ_MNESIA_BASE", path("data"))
            .env("RABBITMQ_LOG_BASE", path("log"))
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn();
        let mut server = Process(server.unwrap());
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect(address).is_err() {
            if server.0.try_wait().unwrap().is_some() || Instant::now() > deadline {
                let output = std::fs::read_to_string(path("output")).unwrap();
                panic!("RabbitMQ did not start:\n{output}");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Self { address, _server: server, _epmd: epmd, _dir: dir }
    }
}
