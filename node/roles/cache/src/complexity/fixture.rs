//! A cache, a primary and a replica with the same keys.

use std::sync::Arc;

use rung_cache::stream::{Stream, StreamId};
use rung_cache::{
    Collection, Config, Expiry, Hash, Key, List, Object, Policy, Set, SortedSet, Store, Text,
};
use tokio::sync::oneshot;

use crate::app::{App, State, now};
use crate::channels::Mailbox;
use crate::directory::Directory;
use crate::reply::Reply;
use crate::request::OwnArgs;
use crate::session::{Input, Session, Step};
use crate::waiters::Waiter;
use crate::{Durable, rdb, table};

const CONFIG: Config = Config { limit: 1 << 30, policy: Policy::NoEviction, seed: 7 };
/// A scan reads one table of the index, which has about this many keys in any large database.
const BASE_KEYS: u16 = 2000;

pub struct Fixture {
    size: usize,
    /// The cache and the primary.
    servers: [(Arc<App>, Session); 2],
    replica: Store,
    _blocked: Vec<oneshot::Receiver<Vec<u8>>>,
}

/// One value of each type. Member N is N in six digits, with the score N and the stream ID N-1.
fn values(members: &[String]) -> [(&'static str, Object); 6] {
    let (mut hash, mut list, mut set) = (Hash::default(), List::default(), Set::default());
    let (mut sorted, mut stream) = (SortedSet::default(), Stream::default());
    stream.add_group(b"group", StreamId::MIN, None);
    stream.edit_group(b"group", |_, group| group.touch_consumer(b"busy", 1));
    for (member, ms) in members.iter().map(String::as_bytes).zip(0_u64..) {
        hash.set(member, b"1");
        list.push_back(member);
        set.add(member);
        sorted.set(member, ms as f64);
        stream.append(StreamId { ms, seq: 1 }, [member, member].iter().copied());
        stream.edit_group(b"group", |_, it| it.assign(StreamId { ms, seq: 1 }, b"busy", 1, 1));
    }
    [
        ("string", Object::Text(Text { bytes: vec![b'x'; 64 * members.len()], flags: 0 })),
        ("hash", hash.into_object()),
        ("list", list.into_object()),
        ("set", set.into_object()),
        ("zset", sorted.into_object()),
        ("stream", stream.into_object()),
    ]
}

/// Also gives each member a key of its own.
fn fill(store: &mut Store, members: &[String], values: &[(&str, Object)]) {
    for member in members {
        store.set(Key::new(0, member.as_bytes()), b"1", Expiry::Never);
    }
    for number in 0..BASE_KEYS {
        store.set(Key::new(0, &number.to_be_bytes()), b"1", Expiry::Never);
    }
    for (name, value) in values {
        // A clone has no spare capacity. Growth is amortized, so it must precede the measurement.
        let mut value = value.clone();
        match &mut value {
            Object::Text(text) => text.bytes.reserve(1000),
            Object::List(list) => list.push_back(b"999999"),
            _ => {}
        }
        store.put_object(Key::new(0, name.as_bytes()), value, Expiry::Never);
    }
}

/// Adds a subscription to a new channel, and a client that is blocked on the list `jobs`.
fn add_client(state: &mut State, id: u64, mailbox: &Mailbox) -> oneshot::Receiver<Vec<u8>> {
    state.channels.listen(id, &id.to_le_bytes(), false, mailbox);
    let (spec, mut args) = (table::find(b"blpop").unwrap(), OwnArgs::default());
    ["BLPOP", "jobs", "0"].iter().for_each(|word| args.push(word.as_bytes()));
    let (client, (answer, reply)) = ((None, id), oneshot::channel());
    state.wait(Waiter { client, args, spec, database: 0, protocol: 2, answer, receipt: None });
    reply
}

impl Fixture {
    pub fn new(size: usize) -> Self {
        let members: Vec<_> = (0..size).map(|number| format!("{number:06}")).collect();
        let (values, directory) = (values(&members), Arc::new(Directory::alone()));
        let (mailbox, mut blocked) = (Mailbox::new().0, Vec::new());
        let servers = [false, true].map(|is_primary| {
            let app = App::new("app", CONFIG, Arc::new(|_, _, _| ()), Arc::clone(&directory));
            let mut state = app.lock();
            fill(&mut state.store, &members, &values);
            blocked.extend(
                (2..).take(size.div_ceil(100)).map(|id| add_client(&mut state, id, &mailbox)),
            );
            if is_primary {
                state.store.lead();
                state.store.set_format(rung_proto::format::FORMAT);
                state.durable = Some(Durable::default());
            }
            drop(state);
            let app = Arc::new(app);
            let mut session = Session::new(1, String::new(), Arc::clone(&directory));
            session.cluster = Some(([127, 0, 0, 1], 1).into());
            session.enter(Arc::clone(&app));
            (app, session)
        });
        let mut replica = Store::new(CONFIG, now());
        replica.follow();
        fill(&mut replica, &members, &values);
        Self { size, servers, replica, _blocked: blocked }
    }

    /// Runs a command, which must succeed, and returns the bytes that it logs.
    pub fn run(&mut self, command: &str) -> usize {
        let mut request = Reply::new(2);
        request.array(command.split(' ').count());
        command.split(' ').for_each(|word| request.bulk(&self.expand(word)));
        let logged = measured(self, &request.out);
        for (_, session) in &mut self.servers {
            let reply = std::mem::take(&mut session.reply.out);
            let is_vacuous = ["-", "$-1", "*-1"].iter().any(|it| reply.starts_with(it.as_bytes()));
            assert!(!is_vacuous, "{command}: {}", reply.escape_ascii());
        }
        let spec = command.split(' ').next().and_then(|name| table::find(name.as_bytes())).unwrap();
        let writes = spec.is(table::WRITES) && !command.ends_with("HELP");
        assert!(logged > 0 || !writes, "{command} has changed nothing");
        logged
    }

    fn expand(&mut self, word: &str) -> Vec<u8> {
        match word {
            "$half" => (self.size / 2).to_string().into(),
            "$middle" => format!("{:06}", self.size / 2).into(),
            "$dump" => rdb::dump(self.replica.get(Key::new(0, b"zset")).unwrap()),
            _ => word.into(),
        }
    }
}

#[inline(never)]
pub fn measured(fixture: &mut Fixture, request: &[u8]) -> usize {
    for (app, session) in &mut fixture.servers {
        let mut input = Input::default();
        input.buffer.extend_from_slice(request);
        loop {
            match session.process(&mut input) {
                Step::Read | Step::Close => break,
                Step::Login(login) => session.logged_in(login, Some(Arc::clone(app))),
                Step::Again | Step::Later | Step::Subscribed => {}
                _ => panic!("{} has blocked", request.escape_ascii()),
            }
        }
    }
    let effects = fixture.servers[1].0.lock().store.take_effects();
    fixture.replica.apply(&effects, false).unwrap();
    effects.len()
}
