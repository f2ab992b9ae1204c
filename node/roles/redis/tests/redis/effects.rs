//! Effects reproduce the primary's state, without a log in between.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rung_cache::{Config, Expiry, Key, Policy, Store};
use rung_redis::Primary;
use rung_resp::{State, WriteHook};
use rung_scram::{ScramVerifier, UserRecord, Users};
use tokio::io::DuplexStream;

use crate::client::{Client, PASSWORD};
use crate::commands;

fn follower() -> Store {
    let mut store = Store::new(Config { limit: 0, policy: Policy::NoEviction, seed: 7 }, 1 << 40);
    store.follow();
    store
}

async fn lead(store: Store) -> (Arc<Primary>, Client<DuplexStream>) {
    let primary = Arc::new(Primary::new("app", store, std::iter::empty::<&[u8]>()));
    let user = UserRecord { name: "app".to_owned(), verifier: ScramVerifier::new(PASSWORD) };
    let users = Arc::new(Users::default().replaced_by(vec![user]));
    let ((mine, theirs), serving) = (tokio::io::duplex(1 << 20), Arc::clone(&primary));
    tokio::spawn(async move {
        serving.serve(users, Default::default(), String::new(), None, theirs).await
    });
    (primary, Client::login(mine).await.unwrap())
}

fn contents(store: &Store) -> Vec<u8> {
    let mut out = Vec::new();
    assert_eq!(store.snapshot(0, usize::MAX, &mut out), None);
    out
}

#[tokio::test]
async fn effects_and_incremental_snapshots_reproduce_the_state_of_the_primary() {
    let mut random = StdRng::seed_from_u64(rung_test_support::seed());
    let (primary, mut client) = lead(follower()).await;
    // `loading` starts from nothing, and gets one key of a snapshot after each record.
    let (mut following, mut loading, mut loads) = (follower(), follower(), 0);
    for _ in 0..rung_test_support::size(2000, 50_000) {
        let commands = commands::random(&mut random, 5);
        client.pipeline(&commands).await;
        primary.access(State::tend);
        let mut piece = Vec::new();
        let mut take = |store: &mut Store| {
            (store.take_effects(), store.next_piece(1, &mut piece), contents(store))
        };
        let (effects, is_last, expected) = primary.access(|state| take(&mut state.store)).unwrap();
        following.apply(&effects, false).unwrap();
        assert!(contents(&following) == expected, "after {commands:?}");
        loading.apply(&[effects, piece].concat(), true).unwrap();
        if is_last {
            assert!(contents(&loading) == expected, "a snapshot differs after {commands:?}");
            (loading, loads) = (follower(), loads + 1);
        }
    }
    assert!(loads > 20, "{loads}");
    let mut restored = follower();
    restored.apply(&contents(&following), false).unwrap();
    for store in [following, restored] {
        assert!(lead(store).await.1.dump().await == client.dump().await);
    }
}

#[tokio::test]
async fn a_small_change_of_a_large_value_has_a_small_effect() {
    let (primary, mut client) = lead(follower()).await;
    let changes = [
        "RPUSH l $",
        "HSET h $ v",
        "SADD t $",
        "ZADD z 1 $",
        "XADD x * f $",
        "XREADGROUP GROUP g c COUNT 1 STREAMS x >",
        "APPEND s $-padding",
    ];
    client.call("XGROUP CREATE x g 0 MKSTREAM").await;
    for number in 0..1000 {
        client.pipeline(&changes.map(|it| it.replace('$', &number.to_string()))).await;
    }
    for change in changes.into_iter().chain(["LREM l 1 500", "SETBIT s 9 1", "EXPIRE z 100"]) {
        primary.access(|state| state.store.take_effects());
        client.call(change).await;
        let bytes = primary.access(|state| state.store.effect_bytes()).unwrap();
        assert!((1..100).contains(&bytes), "{change}: {bytes}");
    }
}

#[tokio::test]
async fn the_store_is_withheld_after_a_command_has_panicked() {
    let (primary, mut client) = lead(follower()).await;
    let hook: WriteHook = Box::new(|_, spec, _, _| {
        assert!(spec.name != "incr", "a bug in a command");
        Ok(())
    });
    primary.access(|state| state.before_write = Some(hook)).unwrap();
    client.pipeline(&["MULTI", "SET a 1", "INCR b"].map(str::to_owned)).await;
    assert_eq!(primary.access(|state| state.key_count()), Some(0));
    assert!(client.try_call("EXEC").await.is_err());
    // The store now has half of the transaction, which must not be committed.
    assert_eq!(primary.access(|state| state.store.take_effects()), None);
}

#[test]
fn a_snapshot_includes_keys_that_are_renamed_across_its_cursor() {
    let mut random = StdRng::seed_from_u64(rung_test_support::seed());
    let mut store = follower();
    store.lead();
    for _ in 0..300 {
        (0..12).for_each(|name| store.set(Key::new(0, &[name]), &[name], Expiry::Never));
        store.take_effects();
        let mut log = Vec::new();
        while !store.next_piece(1, &mut log) {
            for _ in 0..6 {
                let [from, to] = [(); 2].map(|()| [random.random_range(0..16_u8)]);
                if store.rename(Key::new(0, &from), Key::new(0, &to)) {
                    let writes = [(random.random_range(0..40_usize), from)];
                    store.write_text(Key::new(0, &to), &writes).unwrap();
                }
            }
            log.extend(store.take_effects());
        }
        let mut loading = follower();
        loading.apply(&log, true).unwrap();
        assert_eq!(contents(&loading), contents(&store));
    }
}

#[tokio::test]
async fn renames_and_padding_have_their_own_effects() {
    let expected = b"\x08\0\x01a\x02\x05\0\x01a\x02\x01y\x03\x07\0\x01a\0\x01b";
    let (primary, mut client) = lead(follower()).await;
    client.call("SET a x").await;
    primary.access(|state| state.store.take_effects());
    client.call("SETRANGE a 2 y").await;
    client.call("RENAME a b").await;
    assert_eq!(primary.access(|state| state.store.take_effects()).unwrap(), expected);
}

/// Later versions must read these bytes.
#[tokio::test]
async fn the_stored_format_is_stable() {
    let effects: [&[u8]; 8] = [
        b"\x06\x01\x00\x01s\x00\x01\x00\x02ab\x05\x00\x01s\x01\x02cd\x03",
        b"\x03\x00\x01s\x80\x80\x80\x80\x80\x80\x01",
        b"\x01\x00\x01h\x00\x02\x01\x01f\x01v\x01\x01g\x01w\x04\x01g\x00",
        b"\x01\x00\x01l\x00\x03\x06\x01a\x06\x01b\x05\x01c\x00\x04\x00\x01l\x07\x09\x00\x01d\x00",
        b"\x01\x00\x01t\x00\x04\x02\x01m\x00",
        b"\x01\x00\x01z\x00\x05\x03\x01m\x40\x00",
        b"\x01\x00\x01x\x00\x06\x0d\x05\x01\x0a\x01\0\0\0f\x01\0\0\0v",
        b"\x10\x01g\x05\x01\x01\x01\x13\x01g\x01c\x09\x15\x01g\x05\x01\x01c\x09\x02\x00",
    ];
    let (effects, mut store) = (effects.concat(), follower());
    store.apply(&effects, false).unwrap();
    let mut client = lead(store).await.1;
    for (command, reply) in [
        ("GET s", "acd"),
        ("PEXPIRETIME s", ":4398046511104"),
        ("HGETALL h", "*2 f v"),
        ("LRANGE l 0 -1", "*2 d b"),
        ("SMEMBERS t", "*1 m"),
        ("ZSCORE z m", "2"),
        ("XRANGE x - +", "*1 *2 5-1 *2 f v"),
        ("XPENDING x g", "*4 :1 5-1 5-1 *1 *2 c 1"),
    ] {
        assert_eq!(client.call(command).await, reply, "{command}");
    }
    // Damage is reported or applied, and never causes a panic.
    let record = [b"\x01\0\0\0\0", &effects[..]].concat();
    assert_eq!(rung_redis::apply_any(&record), Ok(()));
    for (at, byte) in (0..record.len()).flat_map(|at| [0, 1, 11, 16, 255].map(|byte| (at, byte))) {
        let _ = rung_redis::apply_any(&[&record[..at], &[byte], &record[at + 1..]].concat());
    }
}
