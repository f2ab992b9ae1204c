use std::fs::{self, OpenOptions};
use std::io::Write;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rung_api::{LogMatch, LogRecord, LogSearch};
use rung_proto::InstanceId;

use super::*;

/// A log of three files, with lines of the form `TIME TEXT`.
struct Log {
    files: LogFiles,
    _dir: tempfile::TempDir,
}

fn parse(line: &[u8]) -> Option<OutputLine> {
    let (at_ms, text) = std::str::from_utf8(line).ok()?.split_once(' ')?;
    Some(OutputLine { at_ms: at_ms.parse().ok()?, instance: None, text: text.to_owned() })
}

impl Log {
    fn new(format: Format) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let paths = (0..3).map(|number| dir.path().join(number.to_string())).collect();
        Self { files: LogFiles { node: "n1".into(), source: "s".into(), paths, format }, _dir: dir }
    }

    fn append(&self, text: &str) {
        let file = OpenOptions::new().create(true).append(true).open(&self.files.paths[0]);
        file.unwrap().write_all(text.as_bytes()).unwrap();
    }

    fn rotate(&self) {
        for pair in self.files.paths.windows(2).rev().filter(|pair| pair[0].exists()) {
            fs::rename(&pair[0], &pair[1]).unwrap();
        }
        self.append("");
    }

    fn search(&self, wanted: &LogSearch) -> (Vec<LogMatch>, Coverage, Follower) {
        let mut found = Newest::new(wanted.lines as usize, usize::MAX);
        let deadline = Instant::now() + Duration::from_secs(600);
        let filter = Filter::new(wanted).unwrap();
        let (coverage, follower) = search(&self.files, &filter, &mut found, deadline).unwrap();
        (found.into_lines(), coverage, follower)
    }
}

fn all() -> LogSearch {
    LogSearch { lines: 1000, ..LogSearch::default() }
}

fn texts(lines: &[LogMatch]) -> Vec<&str> {
    lines.iter().map(|line| line.line.as_str()).collect()
}

/// The text of all new lines, and whether any were skipped.
fn drain(follower: &mut Follower) -> (String, bool) {
    let (filter, mut text, mut has_skipped) = (Filter::new(&all()).unwrap(), String::new(), false);
    loop {
        let followed = follower.poll(&filter).unwrap();
        text.extend(texts(&followed.lines));
        has_skipped |= followed.has_skipped;
        if !followed.has_advanced {
            return (text, has_skipped);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default()
    })]

    #[test]
    fn a_search_equals_filtering_and_sorting_all_lines(
        // The step of the clock, the delay of the line, and its length.
        written in prop::collection::vec((0..3_u64, 0..3_u64, 0..9000_usize), 0..150),
        (since, span, lines) in (0..100_u64, 1..150_u64, 0..60_u32),
    ) {
        let log = Log::new(Format::Output(parse));
        let (mut now, mut expected) = (5, Vec::new());
        let range = since * 1000..(since + span) * 1000;
        for (number, (step, delay, length)) in written.into_iter().enumerate() {
            now += step;
            let (at_ms, text) = ((now - delay) * 1000, format!("{number} {}", "x".repeat(length)));
            log.append(&format!("{at_ms} {text}\n"));
            if number == 90 {
                log.rotate();
            }
            if range.contains(&at_ms) && !number.to_string().ends_with('7') {
                expected.push((at_ms, text));
            }
        }
        expected.sort_by_key(|(at_ms, _)| *at_ms);
        let expected = expected.split_off(expected.len().saturating_sub(lines as usize));
        let (since_ms, until_ms) = (Some(range.start), Some(range.end));
        let grep = Some("^[0-9]*[0-689] ".to_owned());
        let (found, coverage, _) = log.search(&LogSearch { since_ms, until_ms, lines, grep, ..all() });
        let found: Vec<_> = found.into_iter().map(|line| (line.at_ms, line.line)).collect();
        prop_assert!(found == expected);
        prop_assert_eq!(coverage, Coverage::Complete);
    }
}

#[test]
fn a_range_that_reaches_deleted_files_is_reported() {
    let log = Log::new(Format::Output(parse));
    for minute in 1..=4 {
        log.rotate();
        log.append(&format!("{} a{minute}\n", minute * 60_000));
    }
    let coverage = |wanted| log.search(&wanted).1;
    assert_eq!(texts(&log.search(&all()).0), ["a2", "a3", "a4"]);
    assert_eq!(coverage(all()), Coverage::RotatedBefore(120_000));
    let early = LogSearch { since_ms: Some(1), until_ms: Some(70_000), ..all() };
    assert_eq!(coverage(early), Coverage::RotatedBefore(120_000));
    assert_eq!(coverage(LogSearch { since_ms: Some(120_001), ..all() }), Coverage::Complete);
    assert_eq!(coverage(LogSearch { lines: 2, ..all() }), Coverage::Complete);
}

#[test]
fn a_search_stops_at_its_deadline() {
    let log = Log::new(Format::Output(parse));
    log.append("5 a\n");
    let (filter, mut found) = (Filter::new(&all()).unwrap(), Newest::new(9, usize::MAX));
    let (coverage, _) = search(&log.files, &filter, &mut found, Instant::now()).unwrap();
    assert_eq!(coverage, Coverage::TimedOutBefore(6));
}

#[test]
fn a_follower_sees_each_line_once_across_partial_writes_and_rotations() {
    let log = Log::new(Format::Output(parse));
    let (_, _, mut early) = log.search(&all());
    log.append("1 a\n2 ");
    let (found, _, mut follower) = log.search(&all());
    assert_eq!((texts(&found), drain(&mut follower)), (vec!["a"], (String::new(), false)));
    log.append("b\n");
    for line in ["3 c\n", "4 d\n"] {
        log.rotate();
        log.append(line);
    }
    assert_eq!(drain(&mut follower), ("bcd".to_owned(), false));
    assert_eq!(drain(&mut early), ("abcd".to_owned(), false));
    for line in ["5 e\n", "6 f\n", "7 g\n", "8 hhh\n"] {
        log.rotate();
        log.append(line);
    }
    assert_eq!(drain(&mut follower), ("fghhh".to_owned(), true));
    fs::write(&log.files.paths[0], "9 i\n").unwrap();
    assert_eq!(drain(&mut follower), ("i".to_owned(), false));
}

#[test]
fn damaged_regions_are_skipped() {
    let log = Log::new(Format::Output(parse));
    let (_, _, mut follower) = log.search(&all());
    log.append(&format!("1 a\n{}\n\nnonsense\n2 b\n", "\0".repeat(300_000)));
    assert_eq!(texts(&log.search(&all()).0), ["a", "b"]);
    assert_eq!(drain(&mut follower).0, "ab");
}

#[test]
fn the_size_limit_leaves_no_hole() {
    let line = |at_ms, length| LogMatch {
        at_ms,
        node: String::new(),
        source: String::new(),
        instance: None,
        line: "x".repeat(length),
        request: None,
    };
    let mut newest = Newest::new(100, 5000);
    [(3, 3000), (2, 3000), (1, 1)].into_iter().for_each(|(at, size)| newest.push(line(at, size)));
    assert_eq!(newest.dropped_ms(), Some(2));
    assert_eq!(newest.into_lines(), [line(3, 3000)]);
}

fn access_log() -> Log {
    let log = Log::new(Format::Access);
    for (status, app, path, agent) in [
        (200, "shop", "/reset?token=s3cret&page=2", "curl"),
        (502, "shop", "/cart", ""),
        (404, "blog", "/", r#"\"app\":\"shop\""#),
    ] {
        log.append(&format!(
            "{{\"ts\":\"2026-09-21T14:13:20.007Z\",\"status\":{status},\"method\":\"GET\",\
             \"host\":\"h\",\"path\":\"{path}\",\"app\":\"{app}\",\"proto\":\"h1\",\"id\":\"r\",\
             \"agent\":\"{agent}\",\"client\":\"::1\",\"us\":12345,\"in\":1,\"out\":21,\
             \"instance\":7,\"attempts\":1}}\n"
        ));
    }
    log
}

#[test]
fn requests_are_selected_by_app_and_status() {
    let (log, requests) = (access_log(), LogSearch { requests: true, ..all() });
    let found = log.search(&LogSearch { app: Some("shop".into()), ..requests.clone() }).0;
    let first = "200 GET h/reset?token=*&page=* 12.3ms 21B ::1 id=r agent=\"curl\"";
    assert_eq!(texts(&found), [first, "502 GET h/cart 12.3ms 21B ::1 id=r"]);
    assert_eq!((found[0].at_ms, found[0].instance), (1_790_000_000_007, Some(InstanceId(7))));
    let record = LogRecord::Line(found[0].clone());
    let sent = rung_proto::encoding::encode(&record);
    assert_eq!(rung_proto::encoding::decode::<LogRecord>(&sent).unwrap(), record);
    let found = log.search(&LogSearch { status: Some("5XX, 404".into()), ..requests }).0;
    let statuses: Vec<_> = found.iter().map(|it| it.request.as_ref().unwrap().status).collect();
    assert_eq!(statuses, [502, 404]);
}

#[test]
fn a_pattern_cannot_probe_masked_values() {
    let grep = Some("S3C".to_owned());
    let wanted = LogSearch { requests: true, grep, ignore_case: true, ..all() };
    assert_eq!(access_log().search(&wanted).0, []);
    assert_eq!(access_log().search(&LogSearch { show_query: true, ..wanted }).0.len(), 1);
    assert_eq!(mask_query("/a?c2VjcmV0==&&bare&k=v=w&x=?y"), "/a?*&&*&k=*&x=*");
    assert_eq!(mask_query("/a=b"), "/a=b");
}

#[test]
fn invalid_searches_are_rejected() {
    let error = |wanted| Filter::new(&wanted).unwrap_err();
    let grep = |text: &str| error(LogSearch { grep: Some(text.to_owned()), ..all() });
    assert!(matches!(grep("("), FilterError::Pattern(_)));
    assert!(matches!(grep("((a{99}){99}){99}"), FilterError::Pattern(_)));
    assert!(matches!(grep(&"a".repeat(501)), FilterError::PatternTooLong));
    for status in ["", "5", "50x", "5000", "200,", "é"] {
        let wanted = LogSearch { requests: true, status: Some(status.to_owned()), ..all() };
        assert!(matches!(error(wanted), FilterError::Status(_)), "{status}");
    }
    let reversed = LogSearch { since_ms: Some(2), until_ms: Some(1), ..all() };
    assert!(matches!(error(reversed), FilterError::EmptyRange));
    let endless = LogSearch { follow: true, until_ms: Some(1), ..all() };
    assert!(matches!(error(endless), FilterError::FollowUntil));
    assert!(matches!(error(LogSearch { show_query: true, ..all() }), FilterError::NotRequests));
}
