//! What a container sends to the node: DNS queries, and the handshakes with its stores.
#![no_main]

use futures_util::FutureExt;
use libfuzzer_sys::fuzz_target;
use rung_bundle::manifest::project::Login;
use rung_proto::{InstanceId, Role};
use rung_web_role::login::{Credentials, translate};

// A form feed separates the client's bytes from the server's.
fuzz_target!(|bytes: &[u8]| {
    rung_isolation::answer_locally(bytes, &|_| Some([127, 255, 0, 1].into()));
    let declared = Login { user: "u".into(), password: Some("p".into()), name: "u".into() };
    let actual = Credentials { app: "app", instance: InstanceId(1), password: "secret" };
    for role in [Role::Db, Role::Redis, Role::Queue, Role::Cache] {
        let mut parts = bytes.splitn(2, |byte| *byte == 0x0c);
        let mut stream = || tokio::io::join(parts.next().unwrap_or_default(), Vec::new());
        translate(role, &mut stream(), &mut stream(), &declared, &actual).now_or_never();
    }
});
