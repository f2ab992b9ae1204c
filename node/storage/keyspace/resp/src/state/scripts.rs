//! Scripts in Lua, which run as one command.

mod bits;
mod flags;
mod json;
mod layout;
mod msgpack;
mod sandbox;

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mlua::{Function, HookTriggers, Lua, Table, Value, Variadic, VmState};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde::{Deserialize, Serialize};

use self::flags::Flags;
use self::sandbox::Sandbox;
use crate::commands::table::{self, Own, Run, Spec};
use crate::protocol::{Args, Outcome, OwnArgs, Refusal, Reply, frames, integer, is};
use crate::state::{State, now};

/// A message on this channel makes nodes without keys empty their script caches.
pub const FLUSH_CHANNEL: &[u8] = b"__rung__:script-flush";

/// A script that runs for longer is ended, since everybody else waits for it.
const LONGEST: Duration = Duration::from_secs(5);
/// The same for a script that has written to a durable key space, whose abort is expensive.
const LONGEST_WITH_WRITES: Duration = Duration::from_secs(30);
/// After so many instructions it is looked at the clock.
const LOOK: u32 = 10_000;
/// Scripts that are remembered, and how deeply the tables may nest that they return.
const MOST: usize = 10_000;
const DEEPEST: usize = 64;

/// A change of the script cache.
#[derive(Clone, Serialize, Deserialize)]
pub enum ScriptChange {
    Loaded(Bytes),
    Flushed,
}

/// The scripts of an app.
#[derive(Default)]
pub struct Scripts {
    /// There is none before the first script.
    sandbox: Option<Sandbox>,
    /// Sources by the hash that clients call them by.
    sources: HashMap<String, Box<[u8]>>,
    compiled: HashMap<String, (Function, Option<Flags>)>,
    /// Set if the owner records them.
    pub changes: Option<Vec<ScriptChange>>,
    pub flushes: u64,
}

/// The hash of a source, in hexadecimal digits.
pub fn hash(source: &[u8]) -> String {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, source);
    hash.as_ref().iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

impl Scripts {
    pub fn source(&self, hash: &[u8]) -> Option<&[u8]> {
        let hash = String::from_utf8_lossy(hash).to_ascii_lowercase();
        self.sources.get(&hash).map(|source| &**source)
    }

    pub fn sources(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.sources.values().map(|source| &**source)
    }

    /// SCRIPT LOAD: caches a source if it compiles, and returns its hash.
    pub fn load(&mut self, source: &[u8]) -> Result<String, Refusal> {
        let hash = self.remember(source);
        self.function(&hash).map(|_| hash)
    }

    /// Keeps a source, and returns its hash.
    pub fn remember(&mut self, source: &[u8]) -> String {
        if self.sources.len() >= MOST {
            self.clear();
        }
        let hash = hash(source);
        self.sources.entry(hash.clone()).or_insert_with(|| source.into());
        hash
    }

    pub fn clear(&mut self) {
        let changes = self.changes.is_some().then(|| vec![ScriptChange::Flushed]);
        *self = Self { changes, flushes: self.flushes + 1, ..Self::default() };
    }

    /// A script that can run.
    fn function(&mut self, hash: &str) -> Result<(Sandbox, Function, Option<Flags>), Refusal> {
        let sandbox = match &self.sandbox {
            Some(sandbox) => sandbox.clone(),
            None => self.sandbox.insert(Sandbox::new().map_err(|error| failure(&error))?).clone(),
        };
        if let Some((function, flags)) = self.compiled.get(hash) {
            return Ok((sandbox, function.clone(), *flags));
        }
        // Only a source that compiles is put back.
        let source = self.sources.remove(hash).ok_or(NO_SCRIPT)?;
        let (flags, code) = flags::split(&source)?;
        let chunk = sandbox.lua.load(code).set_name("@user_script");
        let compiled = chunk.set_mode(mlua::chunk::ChunkMode::Text).into_function();
        let function = compiled.map_err(|error| {
            let text = format!("ERR Error compiling script (new function): {}", plain(&error));
            Refusal::Other(text.into())
        })?;
        if let Some(changes) = &mut self.changes {
            changes.push(ScriptChange::Loaded(source.clone().into()));
        }
        self.sources.insert(hash.to_owned(), source);
        self.compiled.insert(hash.to_owned(), (function.clone(), flags));
        Ok((sandbox, function, flags))
    }
}

const NO_SCRIPT: Refusal = Refusal::text("NOSCRIPT No matching script. Please use EVAL.");
const NON_LOCAL_KEY: &str = "ERR Script attempted to access a non local key: pass keys in KEYS \
    and give them a common {hash tag}, use one cache node, or add [redis] to rung.toml and use \
    REDIS_URL";
const NEEDS_ALL_KEYS: &str =
    "ERR Script attempted to run a command on the whole keyspace, which spans several cache nodes";

/// What EVAL and its kin were told.
struct Call<'a> {
    hash: String,
    args: Args<'a>,
    /// How many of the words are keys.
    keys: usize,
    database: u8,
    is_read_only: bool,
}

/// What a running script shares with the hook that stops it.
#[derive(Default)]
struct Watchdog {
    has_written: AtomicBool,
    /// It was stopped after a write. The script may have caught the error.
    has_interrupted_writes: AtomicBool,
}

impl Watchdog {
    fn check(&self, elapsed: Duration) -> mlua::Result<VmState> {
        let has_written = self.has_written.load(Ordering::Relaxed);
        if elapsed < if has_written { LONGEST_WITH_WRITES } else { LONGEST } {
            return Ok(VmState::Continue);
        }
        self.has_interrupted_writes.store(has_written, Ordering::Relaxed);
        Err(mlua::Error::runtime("ERR the script ran for too long and was aborted"))
    }
}

impl State {
    /// EVAL, EVALSHA and their kin: a script with its keys and other words.
    pub fn eval(&mut self, spec: &Spec, args: Args, database: u8, reply: &mut Reply) -> Outcome {
        if self.valid_effects.is_some() {
            return Err(Refusal::text("ERR the transaction was aborted"));
        }
        let by_hash = is(args.at(0), "evalsha") || is(args.at(0), "evalsha_ro");
        let keys = integer(args.at(2)).ok_or(Refusal::NotAnInteger)?;
        let keys = usize::try_from(keys)
            .map_err(|_| Refusal::text("ERR Number of keys can't be negative"))?;
        if keys > args.len() - 3 {
            let text = "ERR Number of keys can't be greater than number of args";
            return Err(Refusal::text(text));
        }
        let hash = if by_hash {
            String::from_utf8_lossy(args.at(1)).to_ascii_lowercase()
        } else {
            self.scripts.remember(args.at(1))
        };
        let (sandbox, function, flags) = self.scripts.function(&hash)?;
        flags.map_or(Ok(()), |flags| self.check_flags(spec, flags))?;
        let is_read_only = !spec.is(table::WRITES) || flags.is_some_and(|it| it.no_writes);
        let call = Call { hash, args, keys, database, is_read_only };
        let is_admitted = flags.is_some() || !self.is_out_of_memory();
        let was_admitted = std::mem::replace(&mut self.is_admitted, is_admitted);
        let watchdog = Arc::new(Watchdog::default());
        let result = self.run_script(&sandbox, &function, &call, &watchdog);
        if watchdog.has_interrupted_writes.load(Ordering::Relaxed) {
            self.abort_request("the script ran for too long");
        } else if result.as_ref().is_err_and(is_memory_error) {
            self.abort_request("the script exceeded the memory limit of Lua");
        }
        self.is_admitted = was_admitted;
        sandbox.lua.remove_hook();
        // Releases the globals of this run. The next run sets its own before it starts.
        function.set_environment(sandbox.lua.globals()).map_err(|error| failure(&error))?;
        match result {
            Ok(value) => write(&value, reply, 0).map_err(|error| failure(&error)),
            Err(error) => {
                let (text, line, hash) = (with_code(&plain(&error)), line_of(&error), call.hash);
                let text = format!("{text} script: {hash}, on @user_script:{line}.");
                Err(Refusal::Other(text.into()))
            }
        }
    }

    /// A script with flags is refused before it starts, or not at all.
    fn check_flags(&mut self, spec: &Spec, flags: Flags) -> Outcome {
        if flags.no_cluster && self.shard().is_some() {
            Err(Refusal::text("ERR Can not run script on cluster, 'no-cluster' flag is set."))
        } else if !flags.no_writes && !spec.is(table::WRITES) {
            Err(Refusal::text("ERR Can not execute a script with write flag using *_ro command."))
        } else if !flags.no_writes && !flags.allow_oom && self.is_out_of_memory() {
            Err(Refusal::NoMemory)
        } else {
            Ok(())
        }
    }

    fn run_script(
        &mut self,
        sandbox: &Sandbox,
        function: &Function,
        call: &Call,
        watchdog: &Arc<Watchdog>,
    ) -> mlua::Result<Value> {
        let (lua, globals) = (&sandbox.lua, sandbox.globals()?);
        function.set_environment(globals.clone())?;
        let words = |from: usize, count: usize| {
            let words = call.args.from(from).take(count).map(|word| lua.create_string(word));
            lua.create_sequence_from(words.collect::<mlua::Result<Vec<_>>>()?)
        };
        globals.raw_set("KEYS", words(3, call.keys)?)?;
        globals.raw_set("ARGV", words(3 + call.keys, usize::MAX)?)?;
        let (begun, hook) = (Instant::now(), Arc::clone(watchdog));
        let triggers = HookTriggers::new().every_nth_instruction(LOOK);
        lua.set_hook(triggers, move |_, _| hook.check(begun.elapsed()))?;
        // An earlier command of its transaction may have written.
        watchdog.has_written.store(self.has_written(), Ordering::Relaxed);
        let state = RefCell::new(self);
        let run = |lua: &Lua, words: Variadic<Value>, raises: bool| {
            let result = state.borrow_mut().call_from_script(lua, &words, call)?;
            watchdog.has_written.store(state.borrow().has_written(), Ordering::Relaxed);
            match &result {
                Value::Table(table) if raises => match table.raw_get::<Option<String>>("err")? {
                    Some(error) => Err(mlua::Error::runtime(error)),
                    None => Ok(result),
                },
                _ => Ok(result),
            }
        };
        let redis: Table = lua.globals().raw_get("redis")?;
        lua.scope(|scope| {
            let call = scope.create_function(|lua, words| run(lua, words, true))?;
            let pcall = scope.create_function(|lua, words| run(lua, words, false))?;
            let sha1 = |_: &Lua, text: mlua::LuaString| Ok(hash(&text.as_bytes()));
            redis.raw_set("call", call)?;
            redis.raw_set("pcall", pcall)?;
            redis.raw_set("sha1hex", scope.create_function(sha1)?)?;
            function.call(())
        })
    }

    /// Carries out a command for a script.
    fn call_from_script(&mut self, lua: &Lua, words: &[Value], call: &Call) -> mlua::Result<Value> {
        let mut args = OwnArgs::default();
        for word in words {
            match word {
                Value::String(text) => args.push(&text.as_bytes()),
                Value::Integer(number) => args.push(number.to_string().as_bytes()),
                Value::Number(number) => args.push(number_text(*number).as_bytes()),
                _ => {
                    let text = "ERR Lua redis lib command arguments must be strings or integers";
                    return refused(lua, text);
                }
            }
        }
        let args = args.args();
        let Some(spec) = args.get(0).and_then(table::find) else {
            return refused(lua, "ERR Unknown Redis command called from script");
        };
        if !spec.takes(args.len()) {
            return refused(lua, "ERR Wrong number of args calling Redis command from script");
        }
        if table::check_part(spec, args).is_err() {
            return refused(lua, "ERR Unknown Redis command called from script");
        }
        if let Some(error) = self.refusal_in_script(spec, args, call) {
            return refused(lua, error);
        }
        let mut reply = Reply::new(2);
        match spec.run {
            Run::Data(_) => {
                // Once a script has written, a lack of memory does not stop it.
                self.is_admitted =
                    self.is_admitted || spec.is(table::WRITES) && !spec.adds_data(args);
                if self.run_alone(spec, args, call.database, &mut reply).is_err() {
                    // Nobody waits in a script.
                    reply.null();
                }
            }
            Run::Own(Own::Publish) => reply.count(self.publish(args.at(1), args.at(2))),
            Run::Own(Own::Spublish) => reply.count(self.publish_sharded(args.at(1), args.at(2))),
            // The clock of the keys is stopped during a script, but TIME advances.
            Run::Own(Own::Time) => reply.time(now().max(self.store.now())),
            Run::Own(_) | Run::Script => {
                return refused(lua, "ERR This Redis command is not allowed from script");
            }
        }
        read(lua, &reply.out)
    }

    /// Why a script must not run a command here.
    fn refusal_in_script(&self, spec: &Spec, args: Args, call: &Call) -> Option<&'static str> {
        let writes =
            spec.is(table::WRITES) || matches!(spec.run, Run::Own(Own::Publish | Own::Spublish));
        if call.is_read_only && writes {
            return Some("ERR Write commands are not allowed from read-only scripts.");
        }
        let shard = self.shard().filter(|_| matches!(spec.run, Run::Data(_)))?;
        if spec.is(table::GLOBAL) {
            return Some(NEEDS_ALL_KEYS);
        }
        let mut places = table::key_places(spec, args).into_iter();
        places.any(|place| !shard.is_here(args.at(place))).then_some(NON_LOCAL_KEY)
    }
}

fn refused(lua: &Lua, text: &str) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    table.raw_set("err", text)?;
    Ok(Value::Table(table))
}

/// A number as Lua itself would write it.
fn number_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 1e17 {
        format!("{number:.0}")
    } else {
        number.to_string()
    }
}

/// A reply as a value of Lua: nothing is false, a status and an error are tables.
fn read(lua: &Lua, reply: &[u8]) -> mlua::Result<Value> {
    let line = || lua.create_string(reply[1..].trim_ascii_end());
    Ok(match reply.first() {
        Some(b':') => Value::Number(frames::integer(reply) as f64),
        Some(mark @ (b'+' | b'-')) => {
            let table = lua.create_table()?;
            table.raw_set(if *mark == b'+' { "ok" } else { "err" }, line()?)?;
            Value::Table(table)
        }
        Some(b'$') => match frames::text(reply) {
            Some(text) => Value::String(lua.create_string(text)?),
            None => Value::Boolean(false),
        },
        _ => match frames::elements(reply) {
            Some(elements) => {
                let table = lua.create_table()?;
                for (number, element) in elements.into_iter().enumerate() {
                    table.raw_set(number + 1, read(lua, element)?)?;
                }
                Value::Table(table)
            }
            None => Value::Boolean(false),
        },
    })
}

/// What a script returns, as a reply.
fn write(value: &Value, reply: &mut Reply, depth: usize) -> mlua::Result<()> {
    if depth > DEEPEST {
        return Err(mlua::Error::runtime("ERR reached lua stack limit"));
    }
    match value {
        Value::String(text) => reply.bulk(&text.as_bytes()),
        Value::Integer(number) => reply.int(*number),
        // As Redis does, what is behind the point is cut off.
        Value::Number(number) => reply.int(*number as i64),
        Value::Boolean(true) => reply.int(1),
        Value::Table(table) => {
            if let Some(error) = table.raw_get::<Option<mlua::LuaString>>("err")? {
                reply.error(&error.to_string_lossy());
            } else if let Some(status) = table.raw_get::<Option<mlua::LuaString>>("ok")? {
                reply.simple(&status.to_string_lossy().replace(['\r', '\n'], " "));
            } else {
                // It ends with the first element that is nothing.
                let elements = (1..).map(|number| table.raw_get::<Value>(number));
                let elements = elements.take_while(|it| !matches!(it, Ok(Value::Nil)));
                let elements: Vec<Value> = elements.collect::<mlua::Result<_>>()?;
                reply.array(elements.len());
                for element in &elements {
                    write(element, reply, depth + 1)?;
                }
            }
        }
        _ => reply.null(),
    }
    Ok(())
}

fn is_memory_error(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::CallbackError { cause, .. } => is_memory_error(cause),
        error => matches!(error, mlua::Error::MemoryError(_)),
    }
}

fn failure(error: &mlua::Error) -> Refusal {
    Refusal::Other(with_code(&plain(error)).into())
}

/// The first line of an error, without what Lua puts around it.
fn plain(error: &mlua::Error) -> String {
    let text = match error {
        mlua::Error::CallbackError { cause, .. } => return plain(cause),
        mlua::Error::RuntimeError(text) | mlua::Error::SyntaxError { message: text, .. } => {
            text.clone()
        }
        other => other.to_string(),
    };
    text.lines().next().unwrap_or_default().trim_start_matches("runtime error: ").to_owned()
}

/// An error begins with a word in capitals, by which clients tell errors.
fn with_code(text: &str) -> String {
    let word = text.split(' ').next().unwrap_or_default();
    let has_code = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase());
    if has_code { text.to_owned() } else { format!("ERR {text}") }
}

/// The line of the script that an error is about.
fn line_of(error: &mlua::Error) -> u32 {
    let text = error.to_string();
    let numbers = text.split("user_script:").skip(1).map(|rest| {
        let digits = rest.find(|it: char| !it.is_ascii_digit()).unwrap_or(rest.len());
        rest[..digits].parse().ok()
    });
    numbers.flatten().next().unwrap_or(1)
}
