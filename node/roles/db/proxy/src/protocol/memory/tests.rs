use super::*;

fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut message = BytesMut::new();
    put(&mut message, kind, body);
    message.to_vec()
}

/// A session in which the client says messages, and the server answers to all of them.
#[derive(Default)]
struct Story(Memory);

impl Story {
    fn tell(&mut self, said: &[(u8, &str)], answers: &[(u8, &str)]) {
        let said = said.iter().flat_map(|(kind, body)| message(*kind, body.as_bytes()));
        let said: Vec<u8> = said.collect();
        // Pieces do not matter.
        let (mut input, mut passed) = (Vec::new(), 0);
        for piece in said.chunks(3) {
            input.extend_from_slice(piece);
            let length = self.0.hear(&input).unwrap();
            passed += length;
            input.drain(..length);
        }
        assert_eq!(passed, said.len());
        for (kind, body) in answers {
            assert!(!self.0.owes_nothing());
            self.0.note(*kind, body.as_bytes());
        }
    }

    fn query(&mut self, text: &str, status: &str) {
        self.tell(&[(b'Q', &format!("{text}\0"))], &[(b'C', "x\0"), (b'Z', status)]);
    }

    /// What another server is told.
    fn again(&self) -> Vec<String> {
        assert!(self.0.may_move(), "{:?}", self.0);
        let parts = self.0.to_say(&Memory::default());
        parts.iter().map(|(said, _)| String::from_utf8_lossy(said).into_owned()).collect()
    }
}

#[test]
fn settings_are_made_again_unless_their_transaction_was_undone() {
    let mut story = Story::default();
    story.query("SET a = 1", "I");
    story.query("BEGIN", "T");
    story.query("SET b = 1", "T");
    assert!(!story.0.may_move(), "a transaction is open");
    story.query("ROLLBACK", "I");
    story.query("BEGIN; SET c = 1", "T");
    story.query("COMMIT", "I");
    story.query("SET a = 2", "I");
    let bad = &[(b'E', "C22000\0"), (b'Z', "I")];
    story.tell(&[(b'Q', "SET d = 1; SELECT 1/0\0")], bad);
    story.query("BEGIN; SET e = 1", "T");
    story.tell(&[(b'Q', "SELECT 1/0\0")], &[(b'E', "C22000\0"), (b'Z', "E")]);
    story.query("COMMIT", "I");
    assert_eq!(story.again(), ["Q\0\0\0\x1bSET c = 1;\nSET a = 2;\n\0"]);
    story.query("RESET ALL", "I");
    assert_eq!(story.again(), [""; 0]);
    story.query("BEGIN; SET a = 1; SAVEPOINT s", "T");
    story.query("ROLLBACK TO s", "T");
    story.query("COMMIT", "I");
    assert_eq!(story.0.tie(), Some(Tie::Setting), "nobody knows what it is now");
    story.query("DISCARD ALL", "I");
    assert!(story.0.may_move());
}

#[test]
fn settings_follow_every_transaction_of_a_request() {
    let mut story = Story::default();
    story.query("BEGIN; SET a = 1; COMMIT; BEGIN; RESET ALL", "T");
    story.query("ROLLBACK", "I");
    story.query("BEGIN", "T");
    story.tell(&[(b'Q', "SELECT 1/0\0")], &[(b'E', "C22000\0"), (b'Z', "E")]);
    story.query("ROLLBACK; SET ROLE b", "I");
    assert_eq!(story.again(), ["Q\0\0\0\x1cSET a = 1;\nSET ROLE b;\n\0"]);
    story.query("RESET ALL", "I");
    assert_eq!(story.again(), ["Q\0\0\0\x11SET ROLE b;\n\0"]);
    story.tell(&[(b'Q', "SET c = 1; COMMIT; SELECT 1/0\0")], &[(b'E', "C22000\0"), (b'Z', "I")]);
    assert_eq!(story.0.tie(), Some(Tie::Setting));
}

#[test]
fn the_cache_is_bypassed_while_the_state_of_the_session_is_unknown() {
    for local in ["SET LOCAL search_path = a", "SELECT set_config('app.tenant', $1, true)"] {
        let mut story = Story::default();
        story.query("BEGIN", "T");
        story.tell(&[(b'Q', &format!("{local}\0"))], &[(b'C', "SET\0"), (b'Z', "T")]);
        assert!(!story.0.may_be_told(), "{local}");
        story.query("COMMIT", "I");
        assert!(story.0.may_be_told() && story.0.may_move(), "{local}");
    }
    let long = format!("SELECT '{}'; SET a = 1", "x".repeat(MAX_TEXT));
    for text in ["SELECT set_config('search_path', 'a', false)", "CREATE TEMP TABLE t ()", &long] {
        let mut story = Story::default();
        story.query(text, "I");
        assert!(!story.0.may_be_told() && !story.0.may_move());
        story.query("DISCARD ALL", "I");
        assert!(story.0.may_be_told() && story.0.may_move());
    }
}

#[test]
fn prepared_statements_are_made_again_as_long_as_they_are_there() {
    let mut story = Story::default();
    let parse = |name: &str, text: &str| format!("{name}\0{text}\0\0\0");
    let [a, b, c] = ["a", "b", "c"].map(|name| parse(name, "SELECT 1"));
    let said = [(b'P', &a[..]), (b'P', &b), (b'P', &c), (b'S', "")];
    story.tell(&said, &[(b'1', ""), (b'1', ""), (b'E', "C42601\0"), (b'Z', "I")]);
    let again = |bodies: &[&str]| {
        let made = bodies.iter().flat_map(|body| message(b'P', body.as_bytes()));
        String::from_utf8(made.chain(message(b'S', b"")).collect()).unwrap()
    };
    assert_eq!(story.again(), [again(&[&a, &b])]);
    story.tell(&[(b'C', "Sa\0"), (b'S', "")], &[(b'3', ""), (b'Z', "I")]);
    assert_eq!(story.again(), [again(&[&b])]);
    story.query("DEALLOCATE b", "I");
    let unnamed = parse("", "SELECT 2");
    story.tell(&[(b'P', &unnamed), (b'S', "")], &[(b'1', ""), (b'Z', "I")]);
    assert_eq!(story.again(), [again(&[&unnamed])]);
    story.query("SELECT 3", "I");
    assert_eq!(story.again(), [""; 0]);
}

#[test]
fn a_prepared_setting_counts_whenever_it_is_executed() {
    let mut story = Story::default();
    for name in ["x", "y"] {
        let parse = format!("{name}\0SET search_path = {name}\0\0\0");
        story.tell(&[(b'P', &parse), (b'S', "")], &[(b'1', ""), (b'Z', "I")]);
    }
    for name in ["x", "y", "x"] {
        let bind = format!("\0{name}\0\0\0\0\0\0\0");
        let said = [(b'B', &bind[..]), (b'E', "\0\0\0\0\0"), (b'S', "")];
        story.tell(&said, &[(b'2', ""), (b'C', "SET\0"), (b'Z', "I")]);
    }
    assert!(story.again()[0].contains("SET search_path = x;\n\0"));
}

#[test]
fn what_the_server_tells_of_settings_is_told_to_the_next_one() {
    let mut story = Story::default();
    let said = [(b'Q', "SELECT set_config('TimeZone', 'Asia/Tokyo', false)\0")];
    story.tell(&said, &[(b'S', "TimeZone\0Asia/Tokyo\0"), (b'Z', "I")]);
    assert!(story.again()[0].contains("SELECT set_config('TimeZone', 'Asia/Tokyo', false);"));
    let mut new = Memory::default();
    new.note(b'S', b"TimeZone\0Asia/Tokyo\0");
    assert_eq!(story.0.to_say(&new), []);
}

#[test]
fn only_what_nobody_has_begun_to_answer_is_asked_again() {
    let mut story = Story::default();
    let query = message(b'Q', b"SELECT 1\0");
    story.tell(&[(b'Q', "SELECT 1\0")], &[]);
    assert!(story.0.may_ask_again());
    assert_eq!(story.0.move_on(), query);
    story.tell(&[(b'Q', "SELECT 1\0")], &[]);
    assert!(!story.0.may_ask_again(), "it may be what ends servers");
    story.0.note(b'T', b"");
    story.0.note(b'Z', b"I");
    story.tell(&[(b'Q', "INSERT\0")], &[(b'N', "")]);
    assert!(story.0.may_ask_again());
    story.0.note(b'C', b"INSERT 0 1\0");
    assert!(!story.0.may_ask_again());
    story.0.note(b'Z', b"I");
    assert!(!story.0.may_ask_again());
    story.query("BEGIN", "T");
    story.tell(&[(b'Q', "INSERT\0")], &[]);
    assert!(!story.0.may_ask_again(), "the transaction is lost");
    let mut story = Story::default();
    let call = "c\0CALL pay()\0\0\0";
    story.tell(&[(b'P', call), (b'S', "")], &[(b'1', ""), (b'Z', "I")]);
    story.tell(&[(b'B', "\0c\0\0\0\0\0\0\0"), (b'E', "\0\0\0\0\0"), (b'S', "")], &[]);
    assert!(!story.0.may_ask_again(), "it may have committed a part");
}

#[test]
fn a_transaction_that_has_written_is_noticed_when_it_ends() {
    let mut story = Story::default();
    let said = [(b'Q', "x\0")];
    story.tell(&said, &[(b'C', "SELECT 1\0"), (b'Z', "I")]);
    assert!(!story.0.has_written);
    story.tell(&said, &[(b'C', "INSERT 0 1\0"), (b'Z', "T")]);
    assert!(!story.0.has_written);
    story.tell(&said, &[(b'C', "COMMIT\0"), (b'Z', "I")]);
    assert!(story.0.has_written);
}

#[test]
fn a_sync_before_rows_that_are_copied_is_not_answered() {
    let mut story = Story::default();
    let said = [(b'P', "\0COPY t FROM STDIN\0\0\0"), (b'E', "\0\0\0\0\0"), (b'S', "")];
    story.tell(&said, &[(b'1', ""), (b'G', "\0\0\0")]);
    assert!(!story.0.owes_nothing());
    story.tell(&[(b'd', "1\n"), (b'c', ""), (b'S', "")], &[(b'C', "COPY 1\0"), (b'Z', "I")]);
    assert!(story.0.may_move());
}

#[test]
fn a_long_statement_ties_its_session_only_while_it_is_prepared() {
    let mut story = Story::default();
    let long = format!("l\0SELECT '{}'\0\0\0", "x".repeat(MAX_READ));
    story.tell(&[(b'P', &long), (b'S', "")], &[(b'1', ""), (b'Z', "I")]);
    assert_eq!(story.0.tie(), Some(Tie::Statement));
    story.tell(&[(b'C', "Sl\0"), (b'S', "")], &[(b'3', ""), (b'Z', "I")]);
    assert!(story.0.may_move());
}

#[test]
fn an_error_of_citus_is_withheld_if_a_shard_may_have_committed() {
    use crate::protocol::answers::{Answers, Stop};

    let lost_commit = "CXX000\0RErrorIfPostCommitFailedShardPlacements\0";
    for (query, completed, error, is_unknown) in [
        ("BEGIN; DELETE FROM t; COMMIT", "BEGIN\0", lost_commit, true),
        ("BEGIN; DELETE FROM t", "BEGIN\0", "C08006\0", false),
        ("COMMIT; DELETE FROM t", "COMMIT\0", "C08006\0", true),
        ("SET a = 1; DELETE FROM t", "SET\0", "CXX000\0RReportResultError\0", true),
        ("SET a = 1; DELETE FROM t", "SET\0", "C23503\0RReportResultError\0", false),
        ("SET a = 1; DELETE FROM t", "SET\0", "C57014\0", true),
        ("SET a = 1; SELECT FROM t", "SET\0", "C57014\0", false),
    ] {
        for is_sharded in [false, true] {
            let mut story = Story(Memory { is_sharded, ..Memory::default() });
            story.query("DELETE FROM t", "I");
            story.tell(&[(b'Q', &format!("{query}\0"))], &[(b'C', completed)]);
            let taken = Answers::default().take(&message(b'E', error.as_bytes()), &mut story.0);
            let expected = (is_sharded && is_unknown).then_some(Stop::ShardUnsure);
            assert_eq!(taken.unwrap().stop, expected, "{query}: {error}");
        }
    }
}

#[test]
fn a_rollback_restores_temporary_tables_and_channels() {
    for (create, release) in
        [("CREATE TEMP TABLE t ()", "DISCARD TEMP"), ("LISTEN a", "UNLISTEN *")]
    {
        for end in ["ROLLBACK", "ROLLBACK TO s; COMMIT", "COMMIT"] {
            let mut story = Story::default();
            story.query(create, "I");
            story.query(&format!("BEGIN; SAVEPOINT s; {release}"), "T");
            story.query(end, "I");
            assert_eq!(story.0.may_move(), end == "COMMIT", "{release}; {end}");
        }
    }
}
