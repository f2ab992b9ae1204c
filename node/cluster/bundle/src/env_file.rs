//! Files of variables (`.env`), as the libraries named dotenv read them.
//!
//! ```text
//! # a comment
//! export NAME=value          # the rest of the line is a comment
//! QUOTED="a \"b\"\n$HOME"    \n, \t, \r, \", \\ and \$ mean what they mean elsewhere
//! LITERAL='as it stands'     also over several lines, like every quoted value
//! ```
//!
//! Nothing is expanded. What those libraries read differently is refused and not guessed
//! at: these are passwords.

/// Why a file of variables is not understood. It never repeats what the line says.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct EnvFileError {
    /// One-based.
    pub line: usize,
    pub why: String,
}

/// One variable, and the line that it begins on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Variable {
    pub line: usize,
    pub name: String,
    pub value: String,
}

/// Reads all variables, in their order. Names are as they stand.
///
/// # Errors
/// Names the line that is not understood.
pub fn parse(text: &str) -> Result<Vec<Variable>, EnvFileError> {
    let mut variables = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start();
        let line = 1 + text[..text.len() - rest.len()].matches('\n').count();
        if rest.is_empty() {
            return Ok(variables);
        }
        let (this, after) = rest.split_once('\n').unwrap_or((rest, ""));
        if this.starts_with('#') {
            rest = after;
            continue;
        }
        let error = |why: &str| EnvFileError { line, why: why.to_owned() };
        let (name, value) = this.split_once('=').ok_or_else(|| error("expected NAME=VALUE"))?;
        let begins = name.len() + 1;
        let name = match name.split_once([' ', '\t']) {
            Some(("export", name)) => name,
            _ => name,
        };
        let quoted = value.trim_start_matches([' ', '\t']);
        let value = match quoted.chars().next() {
            Some(quote @ ('"' | '\'' | '`')) => {
                let at = begins + value.len() - quoted.len() + 1;
                let (value, after_quote) = read_quoted(&rest[at..], quote).map_err(error)?;
                let (behind, after) = after_quote.split_once('\n').unwrap_or((after_quote, ""));
                if !(behind.trim().is_empty() || behind.trim_start().starts_with('#')) {
                    return Err(error("unexpected characters after the closing quote"));
                }
                rest = after;
                value
            }
            _ => {
                rest = after;
                read_plain(value).map_err(error)?
            }
        };
        variables.push(Variable { line, name: name.trim().to_owned(), value });
    }
}

const REFERENCE: &str =
    "${...} is not expanded; write the value itself, or use single quotes for a literal string";

/// A value without quotes ends where a comment begins.
fn read_plain(value: &str) -> Result<String, &'static str> {
    let comment = value.match_indices('#').find(|(at, _)| value[..*at].ends_with([' ', '\t']));
    let value = comment.map_or(value, |(at, _)| &value[..at]).trim();
    if value.contains("${") { Err(REFERENCE) } else { Ok(value.to_owned()) }
}

/// Reads up to the closing quote, and gives what follows it.
fn read_quoted(text: &str, quote: char) -> Result<(String, &str), &'static str> {
    let mut value = String::new();
    let mut letters = text.char_indices();
    while let Some((at, letter)) = letters.next() {
        match letter {
            _ if letter == quote => return Ok((value, &text[at + 1..])),
            '\\' if quote == '"' => match letters.next().map(|(_, letter)| letter) {
                Some('n') => value.push('\n'),
                Some('r') => value.push('\r'),
                Some('t') => value.push('\t'),
                Some(escaped @ ('"' | '\\' | '$' | '`')) => value.push(escaped),
                Some(other) => value.extend(['\\', other]),
                None => value.push('\\'),
            },
            '$' if quote == '"' && text[at..].starts_with("${") => return Err(REFERENCE),
            _ => value.push(letter),
        }
    }
    Err("the quote is not closed")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Vec<(String, String)> {
        parse(text).unwrap().into_iter().map(|v| (v.name, v.value)).collect()
    }

    #[test]
    fn each_value_is_what_its_writer_meant() {
        for (line, value) in [
            ("A=two words", "two words"),
            ("A=\"two words\"", "two words"),
            ("A='$5 \\n \"x\"'", "$5 \\n \"x\""),
            ("A=`it's \"x\"`", "it's \"x\""),
            ("A=pa$$w0rd", "pa$$w0rd"),
            ("export A=1", "1"),
            ("A = 1", "1"),
            ("  A=1  ", "1"),
            ("A=1 # one", "1"),
            ("A=\"1\" # one", "1"),
            ("A=1#one", "1#one"),
            ("A=#fff", "#fff"),
            ("A= # nothing", ""),
            ("A=", ""),
            ("A=''", ""),
            ("A=a=b==", "a=b=="),
            ("A=\"a\\nb \\\"c\\\" \\$HOME C:\\dir\"", "a\nb \"c\" $HOME C:\\dir"),
            ("A=it's", "it's"),
        ] {
            assert_eq!(values(line), [("A".to_owned(), value.to_owned())], "{line}");
        }
    }

    #[test]
    fn keys_take_several_lines_and_comments_none() {
        let text =
            "# ours\n\nKEY=\"-----BEGIN KEY-----\nab+/c==\n-----END KEY-----\"\n #x\nB='\n'\n";
        let read = parse(text).unwrap();
        assert_eq!(read[0].value, "-----BEGIN KEY-----\nab+/c==\n-----END KEY-----");
        assert_eq!((read[0].line, read[1].line), (3, 7));
        assert_eq!(read[1].value, "\n");
        assert_eq!(read.len(), 2);
    }

    #[test]
    fn what_could_be_read_in_two_ways_is_refused_with_its_line_and_without_its_value() {
        for (text, line) in [
            ("A=1\nsecret", 2),
            ("A=\"secret\nB=2", 1),
            ("A=1\n\nB='secret'x", 3),
            ("A='sec\\'ret'", 1),
            ("A=1\nB=secret${A}", 2),
            ("B=\"secret${A}\"", 1),
        ] {
            let error = parse(text).unwrap_err();
            assert_eq!(error.line, line, "{text}");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_value_can_be_written_in_double_quotes(value in "\\PC{0,40}", text in "\\PC{0,80}") {
            let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
            let read = values(&format!("A=\"{escaped}\"\nB=1"));
            proptest::prop_assert_eq!(read, [("A".to_owned(), value), ("B".to_owned(), "1".to_owned())]);
            let _ = parse(&text);
            let _ = parse(&text.replace(' ', "\n"));
        }
    }
}
