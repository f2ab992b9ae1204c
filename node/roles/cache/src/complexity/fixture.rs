//! A cache, a primary and a replica with the same keys.

use std::sync::Arc;

use rung_cache::stream::{Stream, StreamId};
use rung_cache::{
    Collection, Config, Expiry, Hash, Key, List, Object, Policy, Set, SortedSet, Store, Text,
};
use rung_resp::{Input, Login, Mailbox, OwnArgs, Reply, Step, Waiter, now, rdb, table};
use tokio::sync::oneshot;

use crate::app::App;
use crate::directory::Directory;
use crate::session::Session;

const CONFIG: Config = Config { limit: 1 << 30, policy: Policy::NoEviction, seed: 7 };
/// A scan reads one table of the index, which has about this many keys in any large database.
const BASE_KEYS: u16 = 2000;

pub struct Fixture {
    size: usize,
    cache: (Arc<App>, Session),
    /// The app provides only the lock: a primary's session has no routing.
    primary: (Arc<App>, rung_resp::Session),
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
fn add_client(
    state: &mut rung_resp::State,
    id: u64,
    mailbox: &Mailbox,
) -> oneshot::Receiver<Vec<u8>> {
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
        let [cache, primary] = [(); 2].map(|()| {
            let app = App::new("app", CONFIG, Arc::new(|_, _, _| ()), Arc::clone(&directory));
            let mut state = app.lock();
            fill(&mut state.keys.store, &members, &values);
            let clients = (2..).take(size.div_ceil(100));
            blocked.extend(clients.map(|id| add_client(&mut state.keys, id, &mailbox)));
            drop(state);
            Arc::new(app)
        });
        let mut state = primary.lock();
        state.keys.store.lead();
        state.keys.partition = None;
        state.keys.before_write = Some(Box::new(|store, _, _, _| {
            assert!(store.effect_bytes() < store.config().limit);
            Ok(())
        }));
        drop(state);
        let mut routed = Session::new(1, String::new(), directory, Some(Arc::clone(&cache)));
        let mut local = rung_resp::Session::new(1, String::new());
        for (session, app) in [(&mut routed.local, &cache), (&mut local, &primary)] {
            (session.user, session.cluster) = (None, Some(([127, 0, 0, 1], 1).into()));
            session.enter("app", &mut app.lock().keys);
        }
        let mut replica = Store::new(CONFIG, now());
        replica.follow();
        fill(&mut replica, &members, &values);
        Self { size, cache: (cache, routed), primary: (primary, local), replica, _blocked: blocked }
    }

    /// Runs a command, which must succeed, and returns the bytes that it logs.
    pub fn run(&mut self, command: &str) -> usize {
        let mut request = Reply::new(2);
        request.array(command.split(' ').count());
        command.split(' ').for_each(|word| request.bulk(&self.expand(word)));
        let logged = measured(self, &request.out);
        for session in [&mut self.cache.1.local, &mut self.primary.1] {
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

/// Runs a request to its end. `process` handles the login that its previous step has requested.
fn drive(request: &[u8], mut process: impl FnMut(&mut Input, Option<Login>) -> Step) {
    let (mut input, mut login) = (Input::default(), None);
    input.buffer.extend_from_slice(request);
    loop {
        match process(&mut input, login.take()) {
            Step::Read | Step::Close => break,
            Step::Login(attempt) => login = Some(attempt),
            Step::Again | Step::Later | Step::Subscribed => {}
            Step::Wait(_) => panic!("{} has blocked", request.escape_ascii()),
        }
    }
}

#[inline(never)]
pub fn measured(fixture: &mut Fixture, request: &[u8]) -> usize {
    let (app, session) = &mut fixture.cache;
    drive(request, |input, login| {
        if let Some(login) = login {
            session.logged_in(login, Some(Arc::clone(app)));
        }
        session.process(input)
    });
    let (app, session) = &mut fixture.primary;
    drive(request, |input, login| {
        let state = &mut app.lock().keys;
        if let Some(login) = login {
            session.logged_in(login, Some(("app", &mut *state)));
        }
        session.process(input, session.user.is_some().then_some(state))
    });
    let effects = app.lock().keys.store.take_effects();
    fixture.replica.apply(&effects, false).unwrap();
    effects.len()
}
