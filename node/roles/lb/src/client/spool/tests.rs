use std::future::poll_fn;

use rand::{Rng, SeedableRng};

use super::*;
use crate::Limits;

/// Puts `bytes` in, in pieces of other sizes than those that are read, until it is full.
async fn fill(spool: &mut Spool<'_>, bytes: &[u8], random: &mut impl Rng) -> usize {
    let mut given = 0;
    while given < bytes.len() && poll_fn(|cx| spool.poll_room(cx)).await {
        let piece = (random.next_u32() as usize % 100_000 + 1).min(bytes.len() - given);
        spool.push(&bytes[given..given + piece]);
        given += piece;
    }
    given
}

async fn read(spool: &mut Spool<'_>, most: usize, random: &mut impl Rng) -> Vec<u8> {
    let mut out = Vec::new();
    while out.len() < most {
        poll_fn(|cx| spool.poll_next(cx)).await.unwrap();
        let next = spool.next();
        if next.is_empty() {
            assert!(spool.is_drained());
            break;
        }
        let count = (random.next_u32() as usize % 200_000 + 1).min(next.len());
        out.extend_from_slice(&next[..count]);
        spool.consume(count);
    }
    out
}

fn pattern(length: usize) -> Vec<u8> {
    (0..length as u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect()
}

#[tokio::test]
async fn what_goes_in_comes_out_in_order_and_once_more_if_asked() {
    let dir = tempfile::tempdir().unwrap();
    let buffers = Buffers::new(Limits::buffer_budget(4 << 20), Some(dir.path().to_owned()));
    for seed in 0..20 {
        let random = &mut rand::rngs::StdRng::seed_from_u64(seed);
        let bytes = pattern(random.next_u32() as usize % 4_000_000);
        let mut spool = Spool::new(&buffers, Tenant(1), PIECE, u64::MAX);
        // Reading begins while more is coming.
        let (mut given, mut out) = (0, Vec::new());
        while given < bytes.len() {
            let end = (given + random.next_u32() as usize % 1_000_000 + 1).min(bytes.len());
            given += fill(&mut spool, &bytes[given..end], random).await;
            let most = random.next_u32() as usize % 1_000_000;
            out.extend(read(&mut spool, most, random).await);
        }
        out.extend(read(&mut spool, usize::MAX, random).await);
        assert!(out == bytes, "seed {seed}");
        spool.rewind();
        assert!(read(&mut spool, usize::MAX, random).await == bytes, "seed {seed}, again");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "its file has no name");
    }
}

#[tokio::test]
async fn each_bound_holds_and_nothing_is_lost_at_it() {
    let random = &mut rand::rngs::StdRng::seed_from_u64(1);
    let bytes = pattern(3 * MEMORY);
    let missing = Some(PathBuf::from("/nowhere/at/all"));
    let slack = 100_000;
    for (budget_mib, directory, most, bound) in [
        (0, None, u64::MAX, PIECE),
        (4, None, u64::MAX, MEMORY),
        (4, None, 300_000, 300_000),
        // A disk that takes nothing.
        (4, missing, u64::MAX, MEMORY + 2 * (PIECE + slack)),
    ] {
        let buffers = Buffers::new(Limits::buffer_budget(budget_mib << 20), directory);
        let mut spool = Spool::new(&buffers, Tenant(1), PIECE, most);
        let given = fill(&mut spool, &bytes, random).await;
        assert!(given >= bound.min(MEMORY) && given < bound + slack, "{given} for {bound}");
        assert!(read(&mut spool, usize::MAX, random).await == bytes[..given]);
        spool.clear();
        assert!(fill(&mut spool, &bytes, random).await > 0, "there is room again");
    }
}

#[tokio::test]
async fn spools_with_files_stay_within_the_budget_and_leave_memory_for_another_app() {
    let dir = tempfile::tempdir().unwrap();
    let budget = Limits::buffer_budget(4 << 20);
    let buffers = Buffers::new(Arc::clone(&budget), Some(dir.path().to_owned()));
    let (mut spools, bytes) = (Vec::new(), vec![0; PIECE]);
    for tenant in [1; 50].into_iter().chain([2]) {
        let mut spool = Spool::new(&buffers, Tenant(tenant), 0, MEMORY as u64);
        while poll_fn(|cx| spool.poll_room(cx)).await {
            spool.push(&bytes[..spool.free_bytes()]);
        }
        spools.push(spool);
    }
    let resident =
        |it: &Spool| it.memory.len() + it.disk.as_ref().map_or(0, |disk| disk.tail.len());
    assert!(spools.iter().map(resident).sum::<usize>() <= 4 << 20);
    assert!(spools[49].is_empty() && spools[50].disk.is_some());
    drop(spools);
    assert_eq!((budget.usage().used, buffers.disk.usage().used), (0, 0));
}
