//! Who a client is: AUTH and HELLO.

use std::sync::Arc;

use rung_scram::Users;

use crate::protocol::{Args, Refusal, integer, is};
use crate::session::clients::{NO_NAME, is_plain};
use crate::session::{REDIS_VERSION, Session, Step};
use crate::state::State;

/// What a client says of itself.
pub struct Login {
    /// Older clients send a password alone.
    user: Option<String>,
    password: Vec<u8>,
    /// What HELLO asked for beside it.
    hello: Option<Hello>,
    /// The client wants no reply.
    pub is_muted: bool,
}

impl Login {
    pub fn new(user: &str, password: &str) -> Self {
        let (user, password) = (Some(user.to_owned()), password.into());
        Self { user, password, hello: None, is_muted: false }
    }
}

#[derive(Clone, Default)]
pub struct Hello {
    protocol: Option<u8>,
    name: Option<String>,
}

/// The name of the app whose password it is.
pub async fn find_user(users: Arc<Users>, login: &Login) -> Option<String> {
    let candidates: Vec<String> = match &login.user {
        Some(user) => vec![user.clone()],
        None => users.names().map(str::to_owned).collect(),
    };
    let known = candidates.iter().find(|name| users.remembers(name, &login.password));
    if let Some(name) = known {
        return Some(name.clone());
    }
    let password = login.password.clone();
    // It takes milliseconds, in which others are served.
    let found = tokio::task::spawn_blocking(move || {
        candidates.into_iter().find(|name| users.check(name, &password))
    });
    found.await.ok()?
}

impl Session {
    pub(crate) fn auth(&mut self, args: Args) -> Option<Step> {
        let (user, password) = match args.len() {
            2 => (None, args.at(1)),
            3 => (Some(args.at(1)), args.at(2)),
            _ => {
                self.reply.error("ERR syntax error");
                return None;
            }
        };
        Some(Step::Login(login(user, password, None)))
    }

    pub(crate) fn hello(&mut self, args: Args) -> Option<Step> {
        match parse_hello(args) {
            Err(error) => self.reply.error(&error.to_string()),
            Ok((hello, Some((user, password)))) => {
                return Some(Step::Login(login(Some(user), password, Some(hello))));
            }
            Ok((hello, None)) if self.user.is_some() => self.greet(hello),
            Ok(_) => self.reply.error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise \
                 the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the \
                 client and select the RESP protocol version at the same time",
            ),
        }
        None
    }

    /// Completes a login, with the app whose password it was, if any.
    pub fn logged_in(&mut self, login: Login, app: Option<(&str, &mut State)>) {
        let start = self.reply.out.len();
        if let Some((app, state)) = app {
            self.enter(app, state);
            match login.hello {
                Some(hello) => self.greet(hello),
                None => self.reply.ok(),
            }
            self.tell_info(state);
        } else {
            self.reply.error("WRONGPASS invalid username-password pair or user is disabled.");
        }
        if login.is_muted {
            self.reply.out.truncate(start);
        }
    }

    fn greet(&mut self, hello: Hello) {
        self.reply.protocol = hello.protocol.unwrap_or(self.reply.protocol);
        self.info.name = hello.name.unwrap_or_else(|| std::mem::take(&mut self.info.name));
        self.reply.map(7);
        self.reply.bulk(b"server");
        self.reply.bulk(b"redis");
        self.reply.bulk(b"version");
        self.reply.bulk(REDIS_VERSION.as_bytes());
        self.reply.bulk(b"proto");
        self.reply.int(self.reply.protocol.into());
        self.reply.bulk(b"id");
        self.reply.int(self.id as i64);
        self.reply.bulk(b"mode");
        self.reply.bulk(self.mode().as_bytes());
        self.reply.bulk(b"role");
        self.reply.bulk(b"master");
        self.reply.bulk(b"modules");
        self.reply.array(0);
    }
}

fn login(user: Option<&[u8]>, password: &[u8], hello: Option<Hello>) -> Login {
    // Every client that is given a password alone may call its user so.
    let user = user.filter(|user| *user != b"default");
    let user = user.map(|user| String::from_utf8_lossy(user).into_owned());
    Login { user, password: password.to_vec(), hello, is_muted: false }
}

type Credentials<'a> = (&'a [u8], &'a [u8]);

fn parse_hello(args: Args) -> Result<(Hello, Option<Credentials>), Refusal> {
    let mut hello = Hello::default();
    let mut credentials = None;
    if let Some(word) = args.get(1) {
        let not_a_number = "ERR Protocol version is not an integer or out of range";
        match integer(word).ok_or(Refusal::text(not_a_number))? {
            version @ (2 | 3) => hello.protocol = Some(version as u8),
            _ => return Err(Refusal::text("NOPROTO unsupported protocol version")),
        }
    }
    let mut at = 2;
    while let Some(word) = args.get(at) {
        if is(word, "auth") && at + 2 < args.len() {
            credentials = Some((args.at(at + 1), args.at(at + 2)));
            at += 3;
        } else if is(word, "setname") && at + 1 < args.len() {
            let name = String::from_utf8_lossy(args.at(at + 1)).into_owned();
            if !is_plain(name.as_bytes()) {
                return Err(Refusal::text(NO_NAME));
            }
            hello.name = Some(name);
            at += 2;
        } else {
            let option = String::from_utf8_lossy(word);
            return Err(Refusal::Other(
                format!("ERR Syntax error in HELLO option '{option}'").into(),
            ));
        }
    }
    Ok((hello, credentials))
}
